//! A node is killed or shut down, and stays away.

use anyhow::Result;
use holdfast_testkit_random::Prng;

use crate::condition::Condition;
use crate::home::note;
use crate::problem::Problem;
use crate::world::World;

struct NodeAway {
    node: String,
    is_away: bool,
}

impl Condition for NodeAway {
    fn needs_remedy(&self) -> bool {
        self.is_away
    }

    fn follow(&mut self, world: &mut World, problem: &Problem) -> Result<bool> {
        let is_advised = (problem.concerns(&self.node) && problem.advises("start it"))
            || problem.advises("start the nodes that are not running");
        if !self.is_away || !is_advised {
            return Ok(false);
        }
        world.node(&self.node)?.start()?;
        self.is_away = false;
        Ok(true)
    }
}

pub fn begin(world: &mut World, random: &mut Prng) -> Result<Box<dyn Condition>> {
    let node = random.pick(&world.working_nodes()).clone();
    let signal = *random.pick(&[libc::SIGKILL, libc::SIGTERM]);
    note(&format!("  {node} ends with signal {signal}"));
    world.node(&node)?.stop(signal)?;
    Ok(Box::new(NodeAway { node, is_away: true }))
}
