//! Each flush of one, two or all disks takes long. A node restarts when its disk becomes slow or fast.

use anyhow::Result;
use holdfast_testkit_random::Prng;

use crate::condition::Condition;
use crate::home::note;
use crate::problem::Problem;
use crate::world::World;

/// Replacing a file takes about ten flushes in a row, so the longest delays add up to a stall.
const DELAYS_MS: [u32; 4] = [200, 550, 2000, 5000];

struct SlowDisks {
    nodes: Vec<String>,
}

impl Condition for SlowDisks {
    fn follow(&mut self, world: &mut World, problem: &Problem) -> Result<bool> {
        let is_advised = |node: &String| problem.concerns(node) && problem.advises("check its disk");
        let Some(index) = self.nodes.iter().position(is_advised) else { return Ok(false) };
        set_fault(world, &self.nodes.remove(index), None)?;
        Ok(true)
    }

    fn end(&mut self, world: &mut World) -> Result<()> {
        self.nodes.drain(..).try_for_each(|node| set_fault(world, &node, None))
    }
}

pub fn begin(world: &mut World, random: &mut Prng) -> Result<Box<dyn Condition>> {
    let delay_ms = random.pick(&DELAYS_MS);
    let mut nodes = world.working_nodes();
    random.shuffle(&mut nodes);
    nodes.truncate(1 + random.index(nodes.len()));
    note(&format!("  flushes take {delay_ms} ms on {}", nodes.join(", ")));
    for node in &nodes {
        set_fault(world, node, Some(format!("slow ms={delay_ms} on=flush")))?;
    }
    Ok(Box::new(SlowDisks { nodes }))
}

fn set_fault(world: &mut World, name: &str, fault: Option<String>) -> Result<()> {
    let node = world.node(name)?;
    node.device_fault = fault;
    node.maybe_restart()
}
