//! The kinds of conditions. A new one is a module with a function `begin`, and an entry in [`ALL`].

mod full_disks;
mod greedy_neighbour;
mod node_added;
mod node_away;
mod slow_disks;
mod thin_link;
mod upgrade;
mod write_errors;

use anyhow::{Context, Result};
use holdfast_testkit_random::Prng;

use crate::condition::Condition;
use crate::world::World;

type Begin = fn(&mut World, &mut Prng) -> Result<Box<dyn Condition>>;

/// Those of an episode begin and end in this order. So each one must be able to begin under all that are before it.
const ALL: &[(&str, Begin)] = &[
    ("greedy-neighbour", greedy_neighbour::begin),
    ("full-disks", full_disks::begin),
    ("slow-disks", slow_disks::begin),
    ("thin-link", thin_link::begin),
    ("node-added", node_added::begin),
    ("write-errors", write_errors::begin),
    ("node-away", node_away::begin),
    ("upgrade", upgrade::begin),
];

pub fn names() -> Vec<&'static str> {
    ALL.iter().map(|(name, _)| *name).collect()
}

pub fn begin(name: &str, world: &mut World, random: &mut Prng) -> Result<Box<dyn Condition>> {
    let (_, begin) = ALL.iter().find(|(known, _)| *known == name).expect("the schedule has only known conditions");
    begin(world, random).with_context(|| format!("begin {name}"))
}
