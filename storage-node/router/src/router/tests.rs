mod disks;

use std::collections::VecDeque;

use bytes::Bytes;
use holdfast_storage_node_shard::{Effects, ReplicaNodes};
use holdfast_types::id::ReplicaId;
use holdfast_types::log::Term;
use holdfast_wire_protocol::session::Reply;

use super::*;
use crate::network::SendError;

const OWN: NodeId = NodeId::from_bytes([1; 16]).unwrap();
const PEER: NodeId = NodeId::from_bytes([2; 16]).unwrap();
const MIB: usize = 1 << 20;

/// One connection, from which nothing leaves until the test takes it.
#[derive(Default)]
struct Queues {
    by_class: [VecDeque<Encoded>; 3],
    port: u16,
}

impl Network for Queues {
    type Connection = ();

    fn knows(&self, node: NodeId) -> bool {
        node == PEER
    }

    fn address(&self, _: NodeId) -> Option<String> {
        Some(format!("node:{}", self.port))
    }

    fn metadata_leader(&self) -> Option<NodeId> {
        None
    }

    fn queued_bytes(&self, (): (), class: Class) -> Option<usize> {
        Some(self.by_class[class as usize].iter().map(|message| 16 + message.meta.len() + message.payload.len()).sum())
    }

    fn send(&mut self, (): (), class: Class, message: Encoded) -> Result<(), SendError> {
        self.by_class[class as usize].push_back(message);
        Ok(())
    }

    fn open_side(&mut self, _: NodeId, _: NonZeroU8) {
        panic!("both nodes have one disk");
    }

    fn close(&mut self, (): (), cause: CloseCause) {
        panic!("{cause}");
    }
}

fn raft_message(group: u128, bytes: usize) -> PeerMessage {
    let group = GroupId::first(VolumeId::from_bytes(group.to_be_bytes()).unwrap());
    let to = ReplicaId::from_bytes([4; 16]).unwrap();
    PeerMessage::Raft { group, from: to, to, meta: Bytes::new(), payload: vec![0; bytes].into() }
}

struct Bench {
    router: Router<()>,
    queues: Queues,
}

impl Bench {
    fn new() -> Bench {
        let router = Router::new(OWN, ClusterId::from_bytes([3; 16]).unwrap(), Disks::default(), SOCKET_BYTES);
        Bench { router, queues: Queues::default() }
    }

    fn with_peer() -> Bench {
        let mut bench = Bench::new();
        bench.router.on_node_connected(&mut bench.queues, (), PEER, PROTOCOL_VERSION);
        bench
    }

    /// Sends a Raft message, which the length of its payload identifies.
    fn send(&mut self, group: u128, bytes: usize) {
        let mut effects = Effects { peers: vec![(PEER, raft_message(group, bytes))], ..Effects::default() };
        self.router.on_effects(&mut self.queues, 0, &mut effects);
    }

    fn take(&mut self, count: usize) -> Vec<usize> {
        let next = || {
            let message = self.queues.by_class.iter_mut().find_map(VecDeque::pop_front)?;
            self.router.fill_connections(&mut self.queues, Timestamp::ZERO);
            Some(message.payload.len())
        };
        std::iter::from_fn(next).take(count).collect()
    }
}

#[test]
fn a_short_message_overtakes_the_data_of_other_groups_but_not_of_its_own() {
    let mut bench = Bench::with_peer();
    (1..=6).for_each(|group| bench.send(group, MIB));
    assert_eq!(bench.take(2), [MIB, MIB]);
    // The data of group 1 has left, that of 3 is in the connection, and that of 6 is in the router.
    for group in [3, 6, 1, 7] {
        bench.send(group, group as usize);
    }
    assert_eq!(bench.take(9), [1, 7, MIB, MIB, MIB, MIB, 3, 6]);
    bench.send(1, MIB);
    bench.send(1, 1);
    bench.send(2, 2);
    assert_eq!(bench.take(9), [2, MIB, 1]);
}

#[test]
fn the_votes_of_many_groups_leave_the_control_class_to_heartbeats() {
    let mut bench = Bench::with_peer();
    bench.send(1, MIB);
    (2..2000).for_each(|group| bench.send(group, 0));
    assert_eq!(bench.queues.queued_bytes((), Class::Control).unwrap() >> 10, 16);
    bench.queues.by_class[Class::Control as usize].clear();
    bench.send(1, 1);
    assert_eq!(bench.take(1), [MIB], "the first group is not forgotten among so many");
}

#[test]
fn a_client_gets_the_new_address_of_a_node_that_was_reported_to_it() {
    let Bench { mut router, mut queues } = Bench::new();
    router.on_client_connected((), ClientRole::Agent);
    let volume = VolumeId::from_bytes([5; 16]).unwrap();
    let replicas = vec![(ClientId(1), ReplicaNodes { volume, term: Term(3), nodes: vec![PEER] })];
    router.on_effects(&mut queues, 0, &mut Effects { replicas, ..Effects::default() });
    queues = Queues { port: 9, ..Queues::default() };
    router.on_node_moved(&mut queues, OWN);
    router.on_node_moved(&mut queues, PEER);
    let expected = Reply::Replicas { volume, term: Term(0), replicas: vec![(PEER, "node:9".into())] };
    assert_eq!(queues.by_class[Class::Data as usize], [expected.encode()]);
}
