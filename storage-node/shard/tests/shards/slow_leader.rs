//! A leader whose own disk is slow answers a write when the two followers have it.

use std::time::Duration;

use bytes::Bytes;
use holdfast_storage_node_shard::{AdminRequest, ClientRole};
use holdfast_types::block::{Error, Operation};
use holdfast_types::log::Position;
use holdfast_wire_protocol::session::{Instance, Reply, Request, Stamp};

use crate::deposed::{CLIENT, HOST, attach, attach_request, heard};
use crate::world::{Cluster, SLOW_OPERATION};

const BLOCK: Bytes = Bytes::from_static(&[7; 4096]);
/// Long enough for messages, and too short for the slow disk.
const AT_ONCE: Duration = SLOW_OPERATION.checked_div(2).unwrap();

/// A cluster with an open session, whose leader has a slow disk.
pub struct Scene {
    pub cluster: Cluster,
    pub leader: usize,
    stamp: Stamp,
}

impl Scene {
    pub fn new() -> Scene {
        let mut cluster = Cluster::new();
        let leader = cluster.leader().unwrap();
        let epoch = attach(&mut cluster, leader, HOST, 1);
        let open = Request::OpenSession { volume: cluster.volume, epoch, instance: Instance(1) };
        let replies = heard(&mut cluster, leader, vec![open]);
        let Some(Reply::Attached { session, .. }) = replies.first().cloned() else { panic!("{replies:?}") };
        cluster.slow = Some(leader);
        Scene { cluster, leader, stamp: Stamp { epoch, session, sequence: 0, oldest: 1 } }
    }

    /// Returns the result, and how long it took.
    pub fn perform(&mut self, operation: Operation) -> (Result<Bytes, Error>, Duration) {
        let Scene { cluster, leader, stamp } = self;
        stamp.sequence += 1;
        let request = Request::Io { volume: cluster.volume, stamp: *stamp, seen: Position::default(), operation };
        let result = |cluster: &Cluster| {
            cluster.replies.iter().find_map(|(_, reply)| match reply {
                Reply::Io { sequence, result, .. } if *sequence == stamp.sequence => Some(result.clone()),
                _ => None,
            })
        };
        let started = cluster.now;
        cluster.one_message_per_turn = true;
        cluster.request_as(*leader, CLIENT, ClientRole::NodeAgent(HOST.into()), request);
        cluster.run_until("an answer", |cluster| result(cluster).is_some());
        (result(cluster).unwrap(), cluster.now.since(started))
    }
}

#[test]
fn a_write_does_not_wait_for_the_disk_of_the_leader_and_a_read_sees_it() {
    let mut scene = Scene::new();
    let (result, took) = scene.perform(Operation::Write { offset: 0, data: BLOCK });
    assert!(result.is_ok() && took < AT_ONCE, "{result:?} after {took:?}");
    assert_eq!(scene.perform(Operation::Read { offset: 0, length: 4096 }).0, Ok(BLOCK));
    scene.cluster.pass(Duration::from_secs(1));
    let answers = scene.cluster.replies.iter().filter(|(_, reply)| matches!(reply, Reply::Io { sequence: 1, .. }));
    assert_eq!(answers.count(), 1);
}

#[test]
fn a_write_waits_for_the_disk_of_the_leader_while_one_follower_is_away() {
    let mut scene = Scene::new();
    scene.cluster.cut_off = Some((scene.leader + 1) % 3);
    let (result, took) = scene.perform(Operation::Write { offset: 0, data: BLOCK });
    assert!(result.is_ok() && took >= SLOW_OPERATION, "{result:?} after {took:?}");
}

fn a_write_behind_a_takeover_is_refused() {
    let mut scene = Scene::new();
    let take_over = AdminRequest::Attach(attach_request(&scene.cluster, "other", 2));
    scene.cluster.send_requests(scene.leader, vec![take_over]);
    let (result, took) = scene.perform(Operation::Write { offset: 0, data: BLOCK });
    assert_eq!(result, Err(Error::Fenced));
    assert!(took >= SLOW_OPERATION, "refused after {took:?}, before the leader has applied the takeover");
}

#[test]
fn a_write_is_fenced_by_a_takeover_that_the_leader_has_not_applied_yet() {
    a_write_behind_a_takeover_is_refused();
}

#[cfg(debug_assertions)]
#[test]
fn a_planted_answer_before_the_fence_is_found() {
    use holdfast_storage_node_shard::bugs;
    use holdfast_testkit_planted::must_find;

    must_find(bugs::ANSWERED_BEFORE_FENCE, a_write_behind_a_takeover_is_refused);
}
