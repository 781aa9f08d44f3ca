//! Random histories of several clients, leaders and replicas, compared with a simple array of bytes.
//!
//! The simulated world has one log (consensus is not tested here), three replicas that apply it at different speeds,
//! and a leader with its admission. The oracle knows the requests as the clients made them, in bytes, and replays them
//! at their log positions. After every applied entry a replica must have the same data as the oracle, and the same
//! encoded state as the first replica that applied the entry.

mod action;
mod leader;
mod truth;
mod world;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt::Debug;

use action::{Action, history};
use holdfast_storage_node_volume::Command;
use proptest::prelude::*;
use proptest::test_runner::{Config, RngAlgorithm, TestRng, TestRunner};
use world::World;

const BLOCK: usize = 4096;
const SECTOR: usize = 512;
const BLOCKS: usize = 6;
const SECTORS: usize = BLOCKS * BLOCK / SECTOR;
const REPLICAS: usize = 3;
const CLIENTS: usize = 3;

type Check = Result<(), String>;

fn ensure(holds: bool, what: impl FnOnce() -> String) -> Check {
    if holds { Ok(()) } else { Err(what()) }
}

fn equal<T: PartialEq + Debug>(what: &str, actual: T, expected: T) -> Check {
    ensure(actual == expected, || format!("{what}: {actual:?} instead of {expected:?}"))
}

fn run(actions: Vec<Action>) -> Result<World, String> {
    let mut world = World::new();
    // Every history begins with an attached client; otherwise the first steps of most would do nothing.
    world.step(Action::Attach { client: 0, take_over: false })?;
    world.committed = 1;
    world.apply(0, false)?;
    for action in actions {
        world.step(action)?;
    }
    world.run_until_idle()?;
    Ok(world)
}

proptest! {
    // `PROPTEST_CASES` can raise the number of cases.
    #![proptest_config(ProptestConfig {
        cases: ProptestConfig::default().cases.max(400),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]
    #[test]
    fn every_history_agrees_with_the_oracle(actions in history()) {
        run(actions).map_err(TestCaseError::fail)?;
    }
}

/// The histories would prove little if they did not contain the difficult cases.
#[test]
fn histories_contain_every_outcome_and_command() {
    let config = Config { cases: 100, failure_persistence: None, ..Config::default() };
    let rng = TestRng::deterministic_rng(RngAlgorithm::ChaCha);
    let seen = RefCell::new(BTreeMap::<String, usize>::new());
    TestRunner::new_with_rng(config, rng)
        .run(&history(), |actions| {
            let world = run(actions).map_err(TestCaseError::fail)?;
            let count = |what: &str| *seen.borrow_mut().entry(what.to_owned()).or_default() += 1;
            for (entry, truth) in world.log.iter().zip(&world.oracle.truths[1..]) {
                let outcome = format!("{:?}", truth.outcome.as_ref().expect("an entry has an outcome"));
                count(outcome.split(' ').next().expect("a word"));
                match Command::decode(&entry.header).expect("ours") {
                    Command::Zero { head: Some(_), tail: Some(_), .. } => count("zero with both edges"),
                    Command::Zero { discard: true, .. } => count("discard"),
                    Command::Write { .. } => count("write"),
                    _ => {}
                }
            }
            Ok(())
        })
        .expect("the histories agree with the oracle");
    let seen = seen.into_inner();
    for what in [
        "Done",
        "Duplicate",
        "Forgotten",
        "Fenced",
        "Attached",
        "AttachedElsewhere",
        "Stale",
        "Detached",
        "zero with both edges",
        "discard",
        "write",
    ] {
        assert!(seen.get(what).copied().unwrap_or(0) >= 10, "{what}: {seen:?}");
    }
}

/// The test above must find each planted bug within the same number of cases.
#[cfg(debug_assertions)]
mod planted {
    use holdfast_storage_node_volume::bugs;
    use holdfast_testkit_planted::{Bug, with};
    use proptest::test_runner::TestError;

    use super::*;

    fn found(bug: Bug) -> bool {
        let config = Config { cases: 400, failure_persistence: None, max_shrink_iters: 0, ..Config::default() };
        let rng = TestRng::deterministic_rng(RngAlgorithm::ChaCha);
        let result = with(bug, || {
            TestRunner::new_with_rng(config, rng)
                .run(&history(), |actions| run(actions).map(drop).map_err(TestCaseError::fail))
        });
        matches!(result, Err(TestError::Fail(..)))
    }

    #[test]
    fn a_session_lost_in_a_snapshot_is_found() {
        assert!(found(bugs::SESSION_LOST_IN_SNAPSHOT));
    }

    #[test]
    fn a_fence_only_at_admission_is_found() {
        assert!(found(bugs::FENCE_ONLY_AT_ADMISSION));
    }

    #[test]
    fn a_duplicate_that_takes_effect_is_found() {
        assert!(found(bugs::DUPLICATE_APPLIED));
    }

    #[test]
    fn a_read_before_earlier_writes_are_applied_is_found() {
        assert!(found(bugs::READ_BEFORE_APPLIED));
    }

    #[test]
    fn a_write_that_overtakes_a_read_modify_write_is_found() {
        assert!(found(bugs::OVERTAKES_READ_MODIFY_WRITE));
    }
}
