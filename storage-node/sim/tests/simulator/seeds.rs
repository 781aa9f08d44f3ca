//! A run depends on its seed only. `cargo xtask sim` checks that seeds succeed; `cargo xtask test` runs as many of them
//! as there is time for.

use holdfast_storage_node_sim::scenario::{self, Options};

#[test]
fn the_same_seed_gives_the_same_log() {
    let run = |seed| scenario::run(seed, Options::default()).expect("a seed that succeeds").log_hash;
    assert_eq!(run(2), run(2));
    assert_ne!(run(2), run(4));
}

/// A checkpoint ends after its replica has discarded the log for a state that is being transferred, and entries that
/// the checkpoint covers arrive once more. This takes a rebuild, a full log and a slow disk at the same time; this seed
/// was found to have them.
#[test]
fn a_checkpoint_may_end_after_the_log_was_given_up() {
    scenario::run(10_675, Options::default()).expect("a seed that succeeds");
}

/// The window of a rebuild is larger than the queue of its connection. If the rest is dropped, one slot arrives for each
/// repetition, and the rebuild does not end in time.
#[test]
fn a_rebuild_waits_for_a_busy_connection() {
    let report = scenario::run(1182, Options::default()).expect("a seed that succeeds");
    assert!(report.marks.contains("a rebuild waiting for its connection"));
}

/// A disk is set back to before its only replica. Its node then answers no heartbeats, so the leader stops sending to the
/// replica, which must still be reported as lost.
#[test]
fn a_set_back_disk_reports_the_loss_of_its_only_replica() {
    scenario::run(1083, Options::default()).expect("a seed that succeeds");
}

/// The only replica of a volume moves while its agent is cut off, away from a node that does not have the catalogue.
#[test]
fn an_agent_that_knows_only_a_node_without_the_catalogue_finds_its_volume() {
    scenario::run(8955, Options::default()).expect("a seed that succeeds");
}

/// The disk of a new replica is exchanged, but stays in the catalogue because another volume has no quorum without it.
#[test]
fn a_move_does_not_wait_for_a_disk_that_was_exchanged() {
    scenario::run(16_163, Options::default()).expect("a seed that succeeds");
}

/// One follower is lost with a disk that was full, and then the disk of the other one fills up: no quorum can store a write.
#[test]
fn a_leader_may_refuse_writes_if_one_follower_is_lost_and_the_other_is_full() {
    scenario::run(1696, Options::default()).expect("a seed that succeeds");
}
