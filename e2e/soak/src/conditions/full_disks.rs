//! The snapshots of another volume fill all disks.

use anyhow::{Result, bail};
use holdfast_testkit_random::Prng;

use crate::command;
use crate::condition::Condition;
use crate::home::{note, text};
use crate::node::DISK_BYTES;
use crate::problem::Problem;
use crate::world::World;

const VOLUME: &str = "filler";
const SIZE_MIB: u64 = 96;
/// The chance that a volume gets a snapshot first, after which each of its writes needs space.
const SNAPSHOT_PERCENT: u32 = 75;

struct FullDisks {
    /// Each is the name of a volume, a space, and the name of the snapshot.
    snapshots: Vec<String>,
    /// The block device of the volume that fills the disks.
    device: String,
}

impl FullDisks {
    fn fill(&mut self, world: &World) -> Result<()> {
        let command = format!("dd if=/dev/urandom of={} bs=1M count={SIZE_MIB} oflag=direct", self.device);
        for round in 0..=(DISK_BYTES >> 20) / SIZE_MIB {
            let snapshot = format!("{VOLUME} round-{}", self.snapshots.len());
            match command::run(&command).and_then(|_| take_snapshot(world, snapshot)) {
                Err(error) if ["No space left", "NoSpace"].iter().any(|mark| error.to_string().contains(mark)) => {
                    note(&format!("  the disks are full after {round} snapshots of {SIZE_MIB} MiB"));
                    return Ok(());
                }
                outcome => self.snapshots.push(outcome?),
            }
        }
        bail!("the disks have taken more than their size")
    }
}

impl Condition for FullDisks {
    fn needs_remedy(&self) -> bool {
        !self.snapshots.is_empty()
    }

    fn follow(&mut self, world: &mut World, problem: &Problem) -> Result<bool> {
        if !self.needs_remedy() || !problem.advises("delete snapshots") {
            return Ok(false);
        }
        while let Some(snapshot) = self.snapshots.last() {
            match world.home.holdfast(&format!("snapshot delete {snapshot}")) {
                // An earlier attempt may have taken effect without an answer.
                Err(error) if !error.to_string().contains("UnknownSnapshot") => return Err(error),
                _ => self.snapshots.pop(),
            };
        }
        Ok(true)
    }

    /// The users free space as they go, and so does a new node.
    fn renew(&mut self, world: &mut World) -> Result<()> {
        self.fill(world)
    }

    fn end(&mut self, world: &mut World) -> Result<()> {
        world.delete_neighbour(VOLUME)
    }
}

pub fn begin(world: &mut World, random: &mut Prng) -> Result<Box<dyn Condition>> {
    let mut snapshots = Vec::new();
    for volume in world.home.list("volume list")? {
        let name = text(&volume, "name")?;
        if random.split(name, 0).percent(SNAPSHOT_PERCENT) {
            snapshots.push(take_snapshot(world, format!("{name} before-full"))?);
        }
    }
    let device = world.create_neighbour(VOLUME, SIZE_MIB)?;
    let mut condition = FullDisks { snapshots, device };
    condition.fill(world)?;
    Ok(Box::new(condition))
}

fn take_snapshot(world: &World, snapshot: String) -> Result<String> {
    world.home.holdfast(&format!("snapshot create {snapshot}"))?;
    Ok(snapshot)
}
