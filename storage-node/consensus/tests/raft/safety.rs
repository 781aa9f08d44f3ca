//! The safety properties of Raft (Figure 3 of the paper), of leases and of reads, in random clusters under faults.
//!
//! A failure reports its seed; the same seed gives the same run.

use std::time::Duration;

use holdfast_testkit_seeds::for_each_seed;

use crate::cluster::world::World;
use crate::cluster::world::properties::Property;

/// Seeds per property.
const SEEDS: u64 = 60;

fn check_in_random_clusters(property: Property, first_seed: u64) {
    let mut elections = 0;
    let mut commands = 0;
    let mut reads = 0;
    let seed_count = for_each_seed(first_seed..=first_seed + SEEDS - 1, |seed| {
        let mut world = World::new(seed, property);
        world.run(Duration::from_secs(20));
        elections += world.elections();
        commands += world.commands_committed();
        reads += world.reads_served;
    });
    // A cluster that does nothing is safe and proves nothing.
    assert!(elections > 3 * seed_count as usize, "{elections} elections");
    assert!(commands > 100 * seed_count as usize, "{commands} commands");
    assert!(reads > 20 * seed_count, "{reads} reads");
}

#[test]
fn election_safety_at_most_one_leader_per_term() {
    check_in_random_clusters(Property::ElectionSafety, 1_000);
}

#[test]
fn leader_append_only_a_leader_never_drops_its_entries() {
    check_in_random_clusters(Property::LeaderAppendOnly, 2_000);
}

#[test]
fn log_matching_same_position_same_prefix() {
    check_in_random_clusters(Property::LogMatching, 3_000);
}

#[test]
fn leader_completeness_later_leaders_have_all_committed_entries() {
    check_in_random_clusters(Property::LeaderCompleteness, 4_000);
}

#[test]
fn state_machine_safety_no_two_replicas_apply_different_entries_at_one_index() {
    check_in_random_clusters(Property::StateMachineSafety, 5_000);
}

#[test]
fn lease_safety_no_leader_is_elected_in_anothers_lease() {
    check_in_random_clusters(Property::LeaseSafety, 6_000);
}

#[test]
fn reads_cover_every_earlier_commit() {
    check_in_random_clusters(Property::LinearizableReads, 7_000);
}

#[test]
fn after_the_faults_the_cluster_serves_and_becomes_idle() {
    for_each_seed(8_000..=8_000 + SEEDS - 1, |seed| {
        let mut world = World::new(seed, Property::StateMachineSafety);
        world.damage = false;
        world.run(Duration::from_secs(10));
        world.heal();
        world.run(Duration::from_secs(20));
        world.must_propose();
        world.run(Duration::from_secs(5));
        world.assert_idle();
    });
}

#[test]
fn the_same_seed_gives_the_same_run() {
    let run = || {
        let mut world = World::new(9_000, Property::StateMachineSafety);
        world.run(Duration::from_secs(10));
        (world.committed, world.reads_served)
    };
    assert_eq!(run(), run());
}

#[cfg(debug_assertions)]
mod planted {
    use std::panic::catch_unwind;

    use holdfast_storage_node_consensus::bugs;
    use holdfast_testkit_planted::{Bug, with};

    use super::*;

    /// One seed in some hundreds finds a bug that needs several faults at the same time. The search ends with that one.
    const SEEDS_MAX: u64 = 3000;

    fn is_found(bug: Bug, property: Property, first_seed: u64) -> bool {
        let breaks = |seed| catch_unwind(|| World::new(seed, property).run(Duration::from_secs(20))).is_err();
        with(bug, || (first_seed..first_seed + SEEDS_MAX).any(breaks))
    }

    #[test]
    fn a_commit_of_unflushed_entries_is_found() {
        assert!(is_found(bugs::SUBMITTED_COUNTS_AS_FLUSHED, Property::LeaderCompleteness, 4_000));
    }

    #[test]
    fn a_withdrawal_of_committed_entries_is_found() {
        assert!(is_found(bugs::NEW_LEADER_WITHDRAWS, Property::LeaderCompleteness, 4_000));
    }

    #[test]
    fn a_distrusted_replica_that_counts_is_found() {
        assert!(is_found(bugs::FORGETFUL_REPLICA_COUNTS, Property::StateMachineSafety, 5_000));
    }
}
