//! Generates the metrics of a storage node in `docs/reference/metrics.md`, from an answer that has all of them.

use std::time::Duration;

use holdfast_storage_node_consensus::Standing;
use holdfast_storage_node_replica::rebuild::RebuildProgress;
use holdfast_storage_node_shard::{LogDamageReport, RepairReport, ReplicaReport, ScrubReport};
use holdfast_storage_node_store::chunk::Counters;
use holdfast_storage_node_store::group::Usage;
use holdfast_storage_node_store::superblock::Part;
use holdfast_types::id::{DiskId, GroupId, ReplicaId, VolumeId};
use holdfast_types::log::{LogIndex, Term};
use holdfast_wire_protocol::session::Epoch;

use super::*;
use crate::control::Place;

/// A storage node that leads the metadata plane and a volume, and has rebuilt a replica on another one.
fn report() -> ShardReport {
    let volume = VolumeId::from_bytes([1; 16]).unwrap();
    let group = GroupId::first(volume);
    let peer = ReplicaId::from_bytes([2; 16]).unwrap();
    ShardReport {
        disk: DiskId::from_bytes([3; 16]).unwrap(),
        boot_epoch: 1,
        usage: Usage::default(),
        metadata: Some(leader(group, peer)),
        catalogue: None,
        slow_flush: None,
        volumes: vec![VolumeReport {
            are_disks_full: false,
            lacks_spare: false,
            dispensable_voter: None,
            volume,
            name: "data".into(),
            description: Default::default(),
            slow: Vec::new(),
            replica: leader(group, peer),
            size_bytes: 1 << 20,
            epoch: Epoch(1),
            attachments: Vec::new(),
            lagging: Vec::new(),
            rebuilds: vec![(peer, RebuildProgress::default())],
            repair: RepairReport {
                corrupt_slots: 0,
                repaired_blocks: 0,
                mismatches: 0,
                pending_slots: 0,
                lost_slots: Vec::new(),
                lost_snapshot_slots: 0,
                last: None,
            },
            snapshots: Vec::new(),
            contents: Vec::new(),
        }],
        damaged: Vec::new(),
        counters: Counters::default(),
        log_damage: LogDamageReport { found: Vec::new(), groups: 0, following: Vec::new(), whole_ago: None },
        set_back: None,
        stall: None,
        scrub: ScrubReport {
            running: false,
            passes: 1,
            bytes: 4096,
            last: Some((Duration::from_secs(60), Duration::from_secs(1), 4096)),
        },
        peers: Vec::new(),
    }
}

fn leader(group: GroupId, peer: ReplicaId) -> ReplicaReport {
    ReplicaReport {
        group,
        replica: ReplicaId::from_bytes([4; 16]).unwrap(),
        standing: Standing::Leader,
        term: Term(1),
        leader: None,
        serving: true,
        last: LogIndex(1),
        flushed: LogIndex(1),
        committed: LogIndex(1),
        applied: LogIndex(1),
        checkpointed: LogIndex(1),
        may_vote: true,
        rebuilding: false,
        voters: 2,
        votes: true,
        members: Vec::new(),
        outgoing: Vec::new(),
        peers: vec![(peer, LogIndex(1), true)],
        stopped: None,
        outdated: None,
        doubt: None,
    }
}

fn node() -> NodeId {
    NodeId::from_bytes([6; 16]).unwrap()
}

fn view(number: u8) -> DiskView {
    let place = Place { device: number.into(), part: Part::WHOLE };
    DiskView { place, bytes: 1 << 30, state: DiskState::Empty, number, former: None, flushes: Latencies::default() }
}

#[test]
fn the_reference_describes_every_metric() {
    let report = NodeReport { disks: vec![report()] };
    let mut page = page("node-0", node(), Instant::now(), &[view(0)], Some(&report));
    pools(&mut page, &report.volumes(), 0);
    let text = page.text();
    holdfast_testkit_released::reference::check(
        "metrics.md",
        "storage node",
        &holdfast_testkit_released::reference::metrics(&text, include_str!("../metrics.rs")),
    );
}

#[test]
fn only_series_of_several_disks_name_the_disk() {
    let text = |disks: &[DiskView], reports: Vec<ShardReport>| {
        page("node-0", node(), Instant::now(), disks, Some(&NodeReport { disks: reports })).text()
    };
    let has = |text: &str, metric: &str, label: &str| {
        let mut series = text.lines().filter(|line| line.starts_with(metric));
        series.any(|line| line.contains(label))
    };
    let one = text(&[view(0)], vec![report()]);
    assert!(has(&one, "holdfast_disk_capacity_bytes", "") && !has(&one, "holdfast_disk", "disk="), "{one}");
    let other = ShardReport { disk: DiskId::from_bytes([5; 16]).unwrap(), volumes: Vec::new(), ..report() };
    let disks = [report().disk, other.disk];
    let two = text(&[view(0), view(1)], vec![report(), other]);
    for disk in disks {
        assert!(has(&two, "holdfast_disk_capacity_bytes", &format!("disk=\"{disk}\"")), "{two}");
    }
    assert!(two.lines().filter(|line| line.starts_with("holdfast_disk_")).all(|line| line.contains("disk=")), "{two}");
    assert!(has(&two, "holdfast_disk_usable", "disk=\"number 1\""), "{two}");
}
