//! Ends an episode as an administrator would: reads `explain`, and does what it says.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use holdfast_testkit_cluster::WAIT_TIMEOUT;

use crate::condition::Condition;
use crate::home::{Home, note, text};
use crate::node::Node;
use crate::problem;
use crate::world::World;

const POLL_INTERVAL: Duration = Duration::from_secs(2);

pub fn run(world: &mut World, conditions: &mut [Box<dyn Condition>]) -> Result<()> {
    poll(world, "the advice ends the conditions", |world| follow_advice(world, conditions))?;
    conditions.iter_mut().try_for_each(|condition| condition.end(world))?;
    conditions.iter_mut().try_for_each(|condition| condition.clean_up(world))?;
    wait_for_health(world)
}

pub fn wait_for_health(world: &mut World) -> Result<()> {
    poll(world, "the cluster is healthy", |world| ensure_health(&world.home))
}

/// Like `wait_for`, for a check that costs more. It fails at once if a node has died.
pub fn poll<T>(world: &mut World, what: &str, mut check: impl FnMut(&mut World) -> Result<T>) -> Result<T> {
    let began = Instant::now();
    loop {
        world.nodes.iter_mut().try_for_each(Node::ensure_not_dead)?;
        let outcome = check(world);
        if outcome.is_ok() || began.elapsed() >= WAIT_TIMEOUT {
            return outcome.with_context(|| format!("not within {WAIT_TIMEOUT:?}: {what}"));
        }
        thread::sleep(POLL_INTERVAL.max(began.elapsed() / 10));
    }
}

/// Follows one piece of advice, since that may outdate the others. Succeeds when nothing is left to do.
fn follow_advice(world: &mut World, conditions: &mut [Box<dyn Condition>]) -> Result<()> {
    let problems = problem::explain(&world.home, "cluster")?;
    for condition in conditions.iter_mut().rev() {
        for problem in &problems {
            match condition.follow(world, problem) {
                Ok(false) => {}
                Ok(true) => {
                    note(&format!("  followed {}: {}: {}", problem.code, problem.message, problem.action));
                    bail!("there was still advice to follow");
                }
                // It may need the remedy of the other condition first.
                Err(error) => {
                    note(&format!("  could not follow {}: {error:#}", problem.code));
                    break;
                }
            }
        }
    }
    if problems.is_empty() {
        for condition in conditions.iter_mut().filter(|condition| condition.needs_remedy()) {
            condition.renew(world)?;
        }
    }
    ensure!(!conditions.iter().any(|it| it.needs_remedy()), "no advice helps in {:?}", problem::codes(&problems));
    Ok(())
}

fn ensure_health(home: &Home) -> Result<()> {
    let problems = problem::explain(home, "cluster")?;
    ensure!(problems.is_empty(), "{problems:?}");
    for volume in home.list("volume list")? {
        let name = text(&volume, "name")?;
        let problems = problem::explain(home, &format!("volume {name}"))?;
        ensure!(volume["health"] == "healthy" && problems.is_empty(), "{name} is {}: {problems:?}", volume["health"]);
    }
    Ok(())
}
