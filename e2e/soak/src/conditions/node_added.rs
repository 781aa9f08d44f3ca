//! The cluster grows by a node, to which the balancer moves replicas, and shrinks again by another one.

use anyhow::{Context, Result, ensure};
use holdfast_testkit_cluster::wait_for;
use holdfast_testkit_random::Prng;

use crate::condition::Condition;
use crate::home::note;
use crate::node::{self, Node};
use crate::world::World;

struct NodeAdded {
    leaving_node: String,
    /// The removal is left to the end, or was refused because the new node has no space for what fills the disks.
    is_postponed: bool,
}

impl Condition for NodeAdded {
    fn end(&mut self, world: &mut World) -> Result<()> {
        let name = &self.leaving_node;
        if self.is_postponed {
            let counts: Vec<String> =
                world.home.list("disk list")?.iter().map(|it| it["replicas"].to_string()).collect();
            note(&format!("  before the removal, the disks have {} replicas", counts.join(", ")));
            wait_for("the removal is accepted", || world.home.holdfast(&format!("node remove {name}")))?;
        }
        wait_for(&format!("{name} is removed"), || {
            let nodes = world.home.list("node list")?;
            ensure!(nodes.iter().all(|node| node["name"] != *name || node["state"] == "removed"), "it is a member");
            Ok(())
        })?;
        world.node(name)?.discard_disk()?;
        world.nodes.retain(|node| node.name != *name);
        Ok(())
    }
}

pub fn begin(world: &mut World, random: &mut Prng) -> Result<Box<dyn Condition>> {
    // The first nodes stay, because the servers of the services were started with their addresses.
    let leaving_node = world.working_nodes().pop().context("no node works")?;
    let name = format!("node-{}", world.cluster.nodes()?.len());
    note(&format!("  {name} takes the place of {leaving_node}"));
    node::create_disk(&world.home, &name)?;
    world.home.holdfast(&format!("node add {name}"))?;
    world.nodes.push(Node::adopt(&world.home, &name)?);
    world.node(&leaving_node)?.is_leaving = true;
    // A former version has no balancer.
    if world.next_program.is_none() && random.percent(70) {
        wait_for("the balancer is set", || world.home.holdfast("balance set --mode full --delay 1s"))?;
        return Ok(Box::new(NodeAdded { leaving_node, is_postponed: true }));
    }
    let is_postponed = match world.home.holdfast(&format!("node remove {leaving_node}")) {
        Ok(_) => false,
        Err(error) if error.to_string().contains("NowhereToGo") => {
            note(&format!("  {error}"));
            true
        }
        Err(error) => return Err(error),
    };
    Ok(Box::new(NodeAdded { leaving_node, is_postponed }))
}
