//! Writes that wait at a leader before they are in the log: limited in size and time.

use std::assert_matches;
use std::time::Duration;

use bytes::Bytes;
use holdfast_storage_node_shard::{
    AdminError, AdminReply, AdminRequest, AttachVolume, ClientId, ClientRole, Event, WAITING_BYTES_MAX,
};
use holdfast_storage_node_volume::Access;
use holdfast_types::block::{Operation, REQUEST_BYTES_MAX};
use holdfast_types::id::{GroupId, VolumeId};
use holdfast_types::log::Position;
use holdfast_wire_protocol::session::{Epoch, Instance, Reply, Request, Session, Stamp};

use crate::snapshots::{Writer, id};
use crate::world::{Cluster, VOLUME_BYTES, node};

fn pause_writes(cluster: &mut Cluster, leader: usize, volume: VolumeId, within: Duration) -> AdminReply {
    cluster.ask(leader, AdminRequest::PauseWrites { volume, snapshot: id(1), within })
}

/// Writes of maximum size. All of them share the same data in memory.
fn writes(volume: VolumeId, client: ClientId, data: &Bytes, count: u64) -> Vec<Event> {
    let write = |sequence| {
        let stamp = Stamp { epoch: Epoch(1), session: Session(1), sequence, oldest: 1 };
        let operation = Operation::Write { offset: 0, data: data.clone() };
        let request = Request::Io { volume, stamp, seen: Position::default(), operation };
        Event::Client { client, role: ClientRole::Agent, request }
    };
    (1..=count).map(write).collect()
}

fn paused_writes_have_a_limit() {
    let mut cluster = Cluster::new();
    let first = cluster.volume;
    let leader = cluster.leader().unwrap();
    cluster.volume = VolumeId::from_bytes([43; 16]).unwrap();
    cluster.create_volume("w", VOLUME_BYTES, None);
    cluster.run_until("a leader of the second volume", |cluster| cluster.leader().is_some());
    let second = cluster.volume;
    let (holder, instance) = ("a".into(), Instance(1));
    let lead = Some(node(leader));
    let attach = AttachVolume { volume: second, holder, instance, access: Access::Exclusive, take_over: true, lead };
    cluster.ask(cluster.leader().unwrap(), AdminRequest::Attach(attach));
    cluster.run_until("both led by one node", |cluster| cluster.shards[leader].leads(GroupId::first(second)));

    let data = Bytes::from(vec![7; REQUEST_BYTES_MAX as usize]);
    let (one, other) = (ClientId(1), ClientId(2));
    for (volume, client) in [(first, one), (second, other)] {
        let held = pause_writes(&mut cluster, leader, volume, Duration::from_secs(5));
        assert_matches!(held, AdminReply::WritesPaused);
        // Two thirds of what may wait, sent twice.
        let count = WAITING_BYTES_MAX as u64 / 3 * 2 / u64::from(REQUEST_BYTES_MAX);
        for _ in 0..2 {
            cluster.step(leader, writes(volume, client, &data, count));
        }
    }
    let waiting = cluster.shards[leader].waiting_bytes();
    assert!(waiting <= WAITING_BYTES_MAX, "{waiting} bytes wait");
    assert!(waiting > WAITING_BYTES_MAX - 2 * data.len(), "{waiting} bytes wait: there was space for more");

    // A client whose writes were rejected is notified when there is space again.
    cluster.replies.clear();
    cluster.step(leader, vec![Event::ClientClosed(one)]);
    let called = |(client, reply): &(ClientId, Reply)| *client == other && matches!(reply, Reply::NotLeader { .. });
    assert!(cluster.replies.iter().any(called), "{:?}", cluster.replies);
    cluster.step(leader, vec![Event::ClientClosed(other)]);
    assert_eq!(cluster.shards[leader].waiting_bytes(), 0);
}

fn a_pause_ends_however_often_it_is_requested() {
    let mut cluster = Cluster::new();
    let mut writer = Writer::attach(&mut cluster, 1);
    let leader = cluster.leader().unwrap();
    let (volume, within, begun) = (cluster.volume, Duration::from_secs(2), cluster.now);
    let held = pause_writes(&mut cluster, leader, volume, within);
    assert_matches!(held, AdminReply::WritesPaused);
    let write = writer.write(&cluster, 0, 1);
    cluster.replies.clear();
    cluster.step(leader, vec![write]);
    let refused = loop {
        cluster.pass(Duration::from_secs(1));
        assert!(cluster.now.since(begun) < Duration::from_secs(20), "the writes wait forever");
        match pause_writes(&mut cluster, leader, volume, within) {
            AdminReply::WritesPaused => {}
            reply => break reply,
        }
    };
    assert_matches!(refused, AdminReply::Failed(AdminError::NotPaused));
    writer.wait(&mut cluster);
}

#[test]
fn paused_writes_of_all_volumes_have_one_limit() {
    paused_writes_have_a_limit();
}

#[test]
fn repeated_requests_do_not_pause_writes_forever() {
    a_pause_ends_however_often_it_is_requested();
}

#[cfg(debug_assertions)]
mod planted {
    use holdfast_storage_node_shard::bugs;
    use holdfast_testkit_planted::must_find;

    use super::{a_pause_ends_however_often_it_is_requested, paused_writes_have_a_limit};

    #[test]
    fn waiting_writes_without_a_limit_are_found() {
        must_find(bugs::WAITING_UNBOUNDED, paused_writes_have_a_limit);
    }

    #[test]
    fn a_pause_of_writes_without_an_end_must_find() {
        must_find(bugs::PAUSE_WITHOUT_LIMIT, a_pause_ends_however_often_it_is_requested);
    }
}
