//! The disks of one or two nodes fail every write. The advice decides whether a disk is revived or destroyed.

use std::thread;

use anyhow::{Context, Result};
use holdfast_testkit_cluster::wait_for;
use holdfast_testkit_random::Prng;

use crate::condition::Condition;
use crate::home::{note, text};
use crate::problem::Problem;
use crate::world::World;

const REVIVE: &str = "holdfast disk revive";

struct WriteErrors {
    disks: Vec<FailingDisk>,
}

struct FailingDisk {
    node: String,
    id: String,
    /// It may be declared lost during a revival, if the other replicas have regained their quorum since the advice.
    was_revival_tried: bool,
}

impl Condition for WriteErrors {
    fn needs_remedy(&self) -> bool {
        !self.disks.is_empty()
    }

    fn follow(&mut self, world: &mut World, problem: &Problem) -> Result<bool> {
        for (index, disk) in self.disks.iter_mut().enumerate() {
            let is_subject = problem.concerns(&disk.node) || problem.concerns(&disk.id);
            let advises_new_disk = problem.action.starts_with("replace the disk")
                || disk.was_revival_tried && problem.action.starts_with("give the node a new disk");
            if problem.argument_of(REVIVE) == Some(&disk.id) {
                disk.was_revival_tried = true;
                revive(world, disk)?;
            } else if is_subject && advises_new_disk {
                world.node(&disk.node)?.replace_disk()?;
            } else {
                continue;
            }
            self.disks.remove(index);
            return Ok(true);
        }
        Ok(false)
    }
}

pub fn begin(world: &mut World, random: &mut Prng) -> Result<Box<dyn Condition>> {
    let mut nodes = world.working_nodes();
    random.shuffle(&mut nodes);
    nodes.truncate(1 + random.index(2));
    let listing = wait_for("the disks are listed", || world.home.list("disk list"))?;
    note(&format!("  writes fail on {}", nodes.join(", ")));
    let mut disks = Vec::new();
    for node in nodes {
        let disk = listing.iter().find(|disk| disk["node"] == node && disk["state"] == "active");
        let id = text(disk.context("the node must have a disk")?, "disk")?.to_owned();
        world.node(&node)?.refuse_writes(true)?;
        disks.push(FailingDisk { node, id, was_revival_tried: false });
    }
    Ok(Box::new(WriteErrors { disks }))
}

/// The command stops the node, and waits until something starts it again.
fn revive(world: &mut World, disk: &FailingDisk) -> Result<()> {
    let home = world.home.clone();
    let node = world.node(&disk.node)?;
    node.refuse_writes(false)?;
    thread::scope(|scope| {
        let command = scope.spawn(|| home.holdfast(&format!("disk revive {}", disk.id)));
        let has_stopped = wait_for("the node stops", || {
            let has_stopped = node.ensure_not_dead().is_err();
            (has_stopped || command.is_finished()).then_some(has_stopped).context("it still runs")
        })?;
        if has_stopped {
            node.start()?;
        }
        command.join().expect("running a command does not panic").map(drop)
    })
}
