//! One of two voters goes on alone.

use holdfast_storage_node_consensus::{Configuration, HardState, Standing};
use holdfast_types::log::{LogIndex, Term};

use crate::cluster::bench::{Bench, entries};
use crate::cluster::{Disk, LEASE, configuration, replica};

fn disk_of(configuration: Configuration) -> Disk {
    let mut disk = Disk::empty(configuration);
    disk.hard_state = HardState { term: Term(1), vote: None };
    disk.entries = entries(1, &[1, 1, 1]);
    disk
}

fn pair() -> Disk {
    disk_of(configuration(&[1, 2], &[]))
}

/// Returns whether the log has changed.
fn go_on_without(bench: &mut Bench, lost: u8) -> bool {
    let now = bench.now;
    let last_index = bench.node.raft.last_index();
    bench.node.call(|raft, liveness| raft.go_on_without(now, liveness, replica(lost)));
    bench.node.raft.last_index() != last_index
}

fn run_for_half_a_lease(bench: &mut Bench) {
    for _ in 0..10 {
        bench.flush();
        bench.wait(LEASE / 20);
    }
}

#[track_caller]
fn assert_leads_soon(bench: &mut Bench) {
    (0..4).for_each(|_| run_for_half_a_lease(bench));
    assert_eq!(bench.standing(), Standing::Leader);
    assert_eq!(bench.committed(), bench.node.raft.last_index().0);
}

#[test]
fn the_survivor_leads_with_its_whole_log_once_the_lease_of_the_lost_leader_has_ended() {
    let mut bench = Bench::start(disk_of(configuration(&[1, 2], &[3])));
    bench.append(1, (1, 3), 1, Vec::new());
    bench.promise(2);
    assert!(go_on_without(&mut bench, 2));
    assert!(!go_on_without(&mut bench, 2), "a repetition changes nothing");
    run_for_half_a_lease(&mut bench);
    assert_eq!(bench.standing(), Standing::Follower);
    bench.append(1, (1, 3), 3, entries(4, &[1]));
    assert_eq!(bench.vote(2, 2, (1, 4)), Some(false));
    assert_leads_soon(&mut bench);
    assert_eq!(bench.terms(), [1, 1, 1, 2, 3]);
    assert_eq!(*bench.node.raft.configuration(), configuration(&[1], &[]));
}

#[test]
fn a_survivor_that_crashes_before_or_after_its_flush_goes_on_when_it_is_asked_again() {
    for is_flushed in [false, true] {
        let mut bench = Bench::start(pair());
        go_on_without(&mut bench, 2);
        if is_flushed {
            bench.flush();
        }
        let mut bench = Bench::start(bench.node.crash(0));
        assert_eq!(go_on_without(&mut bench, 2), !is_flushed);
        assert_leads_soon(&mut bench);
    }
}

#[test]
fn a_survivor_reports_that_its_last_write_was_bad() {
    let mut disk = pair();
    disk.spoil(1);
    let mut bench = Bench::start(disk);
    go_on_without(&mut bench, 2);
    assert_leads_soon(&mut bench);
    assert_eq!(bench.node.raft.dropped_tail().map(|dropped| dropped.after), Some(LogIndex(2)));
}

fn ask_replicas_that_may_lack_committed_entries() {
    let mut damaged = pair();
    damaged.lose(LogIndex(3), LogIndex(3));
    let leaving = Configuration { outgoing: configuration(&[1, 2], &[]).members, ..configuration(&[2], &[]) };
    let joining = Configuration { outgoing: configuration(&[2], &[]).members, ..configuration(&[1, 2], &[]) };
    let others =
        [leaving, joining, configuration(&[1, 2, 3], &[]), configuration(&[2], &[1]), configuration(&[1, 3], &[2])];
    for disk in [damaged].into_iter().chain(others.map(disk_of)) {
        assert!(!go_on_without(&mut Bench::start(disk), 2));
    }
    let mut distrusted = Bench::start(pair());
    let now = distrusted.now;
    distrusted.node.call(|raft, liveness| raft.distrust(now, liveness));
    assert!(!go_on_without(&mut distrusted, 2));
    let mut installing = Bench::start(pair());
    installing.node.raft.set_installing(now, true);
    assert!(!go_on_without(&mut installing, 2));
}

#[test]
fn a_replica_that_may_lack_committed_entries_does_not_go_on() {
    ask_replicas_that_may_lack_committed_entries();
    #[cfg(debug_assertions)]
    holdfast_testkit_planted::must_find(
        holdfast_storage_node_consensus::bugs::UNFIT_SURVIVOR_GOES_ON,
        ask_replicas_that_may_lack_committed_entries,
    );
}
