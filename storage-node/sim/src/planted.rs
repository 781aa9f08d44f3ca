//! Whether a seed finds a planted bug.
//!
//! Compiled in only with debug assertions: a simulator that does not find planted bugs proves nothing when it finds
//! none.

use std::panic::{AssertUnwindSafe, catch_unwind};

use holdfast_testkit_planted::{Bug, with};

use crate::scenario::{self, Options};
use crate::world::Failure;

/// The bugs of all crates that the simulator runs.
pub fn simulated_bugs() -> impl Iterator<Item = Bug> {
    let lists = [
        holdfast_attach_handover::bugs::ALL,
        holdfast_storage_node_consensus::bugs::ALL,
        holdfast_storage_node_metadata::bugs::ALL,
        holdfast_storage_node_replica::bugs::ALL,
        holdfast_storage_node_router::bugs::ALL,
        holdfast_storage_node_shard::bugs::ALL,
        holdfast_storage_node_store::bugs::ALL,
        holdfast_storage_node_volume::bugs::ALL,
        crate::bugs::ALL,
    ];
    lists.into_iter().flatten().copied()
}

/// How the seed fails with the bug, if it does, and succeeds without it.
pub fn found_by(bug: Bug, seed: u64, options: Options) -> Option<Failure> {
    // A panic of the code under test is a failure like any other.
    let run = || catch_unwind(AssertUnwindSafe(|| scenario::run(seed, options)));
    let failure = match with(bug, run) {
        Ok(Ok(_)) => return None,
        Ok(Err(failure)) => failure,
        Err(_) => Failure::Incorrect("it panicked".to_owned()),
    };
    matches!(run(), Ok(Ok(_))).then_some(failure)
}
