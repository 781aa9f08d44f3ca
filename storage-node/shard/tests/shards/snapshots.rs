//! Snapshots of a volume during writes: equal blocks on every replica, also after restarts, lost disks and rebuilds.

use std::assert_matches;
use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use holdfast_storage_node_shard::{AdminError, AdminReply, AdminRequest, ClientId, ClientRole, Event, SnapshotReport};
use holdfast_types::block::{Error, Operation};
use holdfast_types::id::SnapshotId;
use holdfast_types::log::Position;
use holdfast_wire_protocol::session::{Epoch, Instance, Reply, Request, Session, Stamp};

use crate::world::Cluster;

const CLIENT: ClientId = ClientId(9);

pub struct Writer {
    epoch: Epoch,
    session: Session,
    sequence: u64,
}

pub fn id(number: u8) -> SnapshotId {
    SnapshotId::from_bytes([number; 16]).unwrap()
}

pub fn take(cluster: &Cluster, number: u8, name: &str) -> AdminRequest {
    AdminRequest::TakeSnapshot { volume: cluster.volume, snapshot: id(number), name: name.into(), held: false }
}

impl Writer {
    pub fn attach(cluster: &mut Cluster, instance: u128) -> Writer {
        cluster.run_until("a leader", |cluster| cluster.leader().is_some());
        let leader = cluster.leader().unwrap();
        let (volume, instance) = (cluster.volume, Instance(instance));
        let attach = Request::Attach { volume, holder: "a".into(), instance, take_over: true };
        cluster.request(leader, CLIENT, attach);
        let found = |replies: &[(ClientId, Reply)]| {
            replies.iter().find_map(|(_, reply)| match reply {
                Reply::Attached { epoch, session, instance: of, .. } if *of == instance => Some((*epoch, *session)),
                _ => None,
            })
        };
        cluster.run_until("the attachment", |cluster| found(&cluster.replies).is_some());
        let (epoch, session) = found(&cluster.replies).unwrap();
        Writer { epoch, session, sequence: 0 }
    }

    /// Attaches again, after a time in which other nodes may have led.
    pub fn reattach(self, cluster: &mut Cluster, instance: u128) -> Writer {
        cluster.replies.clear();
        Writer::attach(cluster, instance)
    }

    pub fn write(&mut self, cluster: &Cluster, block: u64, fill: u8) -> Event {
        self.ask(cluster, Operation::Write { offset: block * 4096, data: Bytes::from(vec![fill; 4096]) })
    }

    /// Writes a block as soon as the volume has a leader, and waits for the acknowledgement.
    pub fn write_and_wait(&mut self, cluster: &mut Cluster, block: u64, fill: u8) {
        cluster.run_until("a leader", |cluster| cluster.leader().is_some());
        let write = self.write(cluster, block, fill);
        cluster.step(cluster.leader().unwrap(), vec![write]);
        self.wait(cluster);
    }

    pub fn start_read(&mut self, cluster: &Cluster, blocks: u32) -> Event {
        self.ask(cluster, Operation::Read { offset: 0, length: blocks * 4096 })
    }

    /// Returns the first byte of each of the first `blocks` blocks.
    pub fn read(&mut self, cluster: &mut Cluster, blocks: u32) -> Vec<u8> {
        // Replies of former sessions may have the same sequence numbers.
        cluster.replies.clear();
        let read = self.start_read(cluster, blocks);
        cluster.step(cluster.leader().unwrap(), vec![read]);
        self.wait(cluster);
        let (volume, last) = (cluster.volume, self.sequence);
        let data = cluster.replies.iter().find_map(|(_, reply)| match reply {
            Reply::Io { volume: of, sequence, result: Ok(data), .. } if (*of, *sequence) == (volume, last) => {
                Some(data)
            }
            _ => None,
        });
        data.unwrap().iter().step_by(4096).copied().collect()
    }

    pub fn ask(&mut self, cluster: &Cluster, operation: Operation) -> Event {
        self.sequence += 1;
        let stamp = Stamp { epoch: self.epoch, session: self.session, sequence: self.sequence, oldest: 1 };
        let request = Request::Io { volume: cluster.volume, stamp, seen: Position::default(), operation };
        Event::Client { client: CLIENT, role: ClientRole::Agent, request }
    }

    /// Sends a request to the leader, and waits for its result.
    pub fn perform(&mut self, cluster: &mut Cluster, operation: Operation) -> Result<(), Error> {
        cluster.replies.clear();
        let request = self.ask(cluster, operation);
        cluster.step(cluster.leader().unwrap(), vec![request]);
        let result = |cluster: &Cluster| {
            cluster.replies.iter().find_map(|(_, reply)| match reply {
                Reply::Io { result, .. } => Some(result.clone().map(drop)),
                _ => None,
            })
        };
        cluster.run_until("the answer", |cluster| result(cluster).is_some());
        result(cluster).unwrap()
    }

    pub fn wait(&self, cluster: &mut Cluster) {
        let (at, last) = (cluster.volume, self.sequence);
        let done = |reply: &Reply| matches!(reply, Reply::Io { volume, sequence, result: Ok(_), .. } if (*volume, *sequence) == (at, last));
        cluster.run_until("the write", |cluster| cluster.replies.iter().any(|(_, reply)| done(reply)));
    }
}

fn snapshots(cluster: &Cluster, number: usize) -> Vec<SnapshotReport> {
    let volumes = cluster.shards[number].report().volumes;
    volumes.into_iter().next().map_or(Vec::new(), |volume| volume.snapshots)
}

/// Whether every replica has `count` snapshots on its disk, all of them equal.
pub fn agree(cluster: &Cluster, count: usize) -> bool {
    let first = snapshots(cluster, 0);
    let whole =
        first.len() == count && first.iter().all(|snapshot| snapshot.held.is_some_and(|held| held.hash.is_some()));
    whole && (1..cluster.shards.len()).all(|number| snapshots(cluster, number) == first)
}

/// Takes snapshots between writes that are proposed together, so that replicas apply them in one batch.
fn write_and_snapshot(cluster: &mut Cluster, writer: &mut Writer, numbers: std::ops::Range<u8>) {
    let leader = cluster.leader().unwrap();
    let mut events = Vec::new();
    for number in numbers.clone() {
        for block in 0..4 {
            events.push(writer.write(cluster, u64::from(number) * 3 + block, number));
        }
        let request = take(cluster, number, &number.to_string());
        events.push(Event::Admin { token: u64::from(number) << 32, request });
    }
    events.push(writer.write(cluster, 0, 0xff));
    cluster.step(leader, events);
    writer.wait(cluster);
    for number in numbers {
        let reply = cluster.answer(u64::from(number) << 32);
        assert_matches!(reply, AdminReply::SnapshotTaken { .. });
    }
}

#[test]
fn writes_are_paused_for_a_group_snapshot_no_longer_than_allowed() {
    let mut cluster = Cluster::new();
    let mut writer = Writer::attach(&mut cluster, 1);
    let leader = cluster.leader().unwrap();
    let (volume, within, begun) = (cluster.volume, Duration::from_secs(2), cluster.now);
    let held = cluster.ask(leader, AdminRequest::PauseWrites { volume, snapshot: id(1), within });
    assert_matches!(held, AdminReply::WritesPaused);
    let write = writer.write(&cluster, 0, 1);
    cluster.step(leader, vec![write]);
    writer.wait(&mut cluster);
    assert!(cluster.now.since(begun) >= within, "the write was not paused");
    let late = AdminRequest::TakeSnapshot { volume, snapshot: id(1), name: "late".into(), held: true };
    let late = cluster.ask(leader, late);
    assert_matches!(late, AdminReply::Failed(AdminError::NotPaused));
}

fn snapshots_are_the_same_everywhere() {
    let mut cluster = Cluster::new();
    let mut writer = Writer::attach(&mut cluster, 1);
    write_and_snapshot(&mut cluster, &mut writer, 1..6);
    cluster.run_until("five snapshots everywhere", |cluster| agree(cluster, 5));
    let held = snapshots(&cluster, 0);
    let hashes: BTreeSet<u128> = held.iter().filter_map(|snapshot| snapshot.held?.hash).collect();
    assert_eq!(hashes.len(), 5, "each snapshot has another state");

    let again = take(&cluster, 3, "3");
    let leader = cluster.leader().unwrap();
    let reply = cluster.ask(leader, again);
    assert_matches!(reply, AdminReply::SnapshotTaken { index } if index == held[2].index);
    let other = take(&cluster, 77, "3");
    let reply = cluster.ask(leader, other);
    assert_matches!(reply, AdminReply::Failed(AdminError::SnapshotConflict { .. }));

    for number in [2, 4] {
        let delete = AdminRequest::DeleteSnapshot { volume: cluster.volume, snapshot: id(number) };
        let leader = cluster.leader().unwrap();
        assert_matches!(cluster.ask(leader, delete), AdminReply::SnapshotDeleted);
    }
    cluster.run_until("three snapshots everywhere", |cluster| agree(cluster, 3));
    cluster.restart();
    cluster.run_until("three snapshots after a restart", |cluster| agree(cluster, 3));
    let left: Vec<SnapshotReport> = held.into_iter().filter(|held| !["2", "4"].contains(&held.name.as_str())).collect();
    assert_eq!(snapshots(&cluster, 0), left, "the remaining snapshots are unchanged");
}

#[test]
fn snapshots_between_writes_are_the_same_on_every_replica() {
    snapshots_are_the_same_everywhere();
}

#[cfg(debug_assertions)]
#[test]
fn planted_snapshots_at_different_indexes_are_found() {
    use holdfast_testkit_planted::must_find;

    must_find(holdfast_storage_node_replica::bugs::SNAPSHOT_AFTER_BATCH, snapshots_are_the_same_everywhere);
}

#[test]
fn only_the_leader_takes_a_snapshot() {
    let mut cluster = Cluster::new();
    let leader = cluster.leader().unwrap();
    for number in (0..cluster.shards.len()).filter(|number| *number != leader) {
        let request = take(&cluster, 1, "a");
        let reply = cluster.ask(number, request);
        assert_matches!(reply, AdminReply::Failed(AdminError::NotLeader { .. }));
    }
    let nameless = take(&cluster, 1, "");
    let reply = cluster.ask(leader, nameless);
    assert_matches!(reply, AdminReply::Failed(AdminError::SnapshotName { .. }));
    cluster.pass(Duration::from_millis(10));
}
