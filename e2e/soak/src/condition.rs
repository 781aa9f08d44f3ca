//! [`Condition`]: something that has happened to the cluster, and stays.

use anyhow::Result;

use crate::problem::Problem;
use crate::world::World;

pub trait Condition {
    /// Whether it still waits for advice. Nothing else ends it then, so the run fails if `explain` gives none.
    fn needs_remedy(&self) -> bool {
        false
    }

    /// Does what the advice says, if that is about this condition. Returns whether it has done anything.
    fn follow(&mut self, _world: &mut World, _problem: &Problem) -> Result<bool> {
        Ok(false)
    }

    /// Brings it about again. It may have passed by itself if it needs a remedy and `explain` names no problem.
    fn renew(&mut self, _world: &mut World) -> Result<()> {
        Ok(())
    }

    /// Removes what is left of it, once no condition of the episode needs a remedy.
    fn end(&mut self, _world: &mut World) -> Result<()> {
        Ok(())
    }

    /// Does what must wait until all conditions of the episode have ended.
    fn clean_up(&mut self, _world: &mut World) -> Result<()> {
        Ok(())
    }
}
