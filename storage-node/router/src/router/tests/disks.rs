//! Storage nodes with several disks: their side connections, and their shared heartbeats.

use std::time::Duration;

use holdfast_types::id::DiskId;
use holdfast_wire_protocol::peer::DiskLife;

use super::*;

const MAIN: u32 = 10;
const SIDE: u32 = 11;
const DISK: NonZeroU8 = NonZeroU8::new(2).unwrap();

/// Takes every message at once.
#[derive(Default)]
struct Record {
    sent: Vec<(u32, Encoded)>,
    requested_sides: Vec<NonZeroU8>,
    closed: Vec<u32>,
}

impl Network for Record {
    type Connection = u32;

    fn knows(&self, node: NodeId) -> bool {
        node == PEER
    }

    fn address(&self, _: NodeId) -> Option<String> {
        None
    }

    fn metadata_leader(&self) -> Option<NodeId> {
        None
    }

    fn queued_bytes(&self, _: u32, _: Class) -> Option<usize> {
        Some(0)
    }

    fn send(&mut self, connection: u32, _: Class, message: Encoded) -> Result<(), SendError> {
        self.sent.push((connection, message));
        Ok(())
    }

    fn open_side(&mut self, _: NodeId, side: NonZeroU8) {
        self.requested_sides.push(side);
    }

    fn close(&mut self, connection: u32, _: CloseCause) {
        self.closed.push(connection);
    }
}

struct Node {
    router: Router<u32>,
    record: Record,
}

impl Node {
    fn with_peer(version: u16) -> Node {
        let mut router = Router::new(OWN, ClusterId::from_bytes([3; 16]).unwrap(), Disks::of(0..3), SOCKET_BYTES);
        router.on_node_connected(&mut Record::default(), MAIN, PEER, version);
        router.take_deliveries().for_each(drop);
        Node { router, record: Record::default() }
    }

    /// Returns the connections that got a frame.
    fn send(&mut self, disk: u8, message: PeerMessage) -> Vec<u32> {
        self.record.sent.clear();
        self.router.on_effects(
            &mut self.record,
            disk,
            &mut Effects { peers: vec![(PEER, message)], ..Effects::default() },
        );
        self.record.sent.iter().map(|(connection, _)| *connection).collect()
    }
}

fn heartbeat() -> PeerMessage {
    PeerMessage::Heartbeat { sequence: 1, boot: 1, disk_stalled: false, disk_full: false, disk: None }
}

#[test]
fn a_busy_disk_gets_a_side_connection_for_its_raft_messages() {
    let mut sender = Node::with_peer(PROTOCOL_VERSION);
    let mut receiver = Node::with_peer(PROTOCOL_VERSION);
    for (disk, bytes) in [(0, MIB), (1, 4096), (DISK.get(), MIB)].repeat(10) {
        assert_eq!(sender.send(disk, raft_message(1, bytes)), [MAIN]);
        receiver.router.on_frame(&mut receiver.record, Timestamp::ZERO, MAIN, sender.record.sent[0].1.clone());
    }
    assert_eq!(sender.record.requested_sides, [DISK]);
    assert_eq!(receiver.record.requested_sides, [DISK]);
    sender.router.on_side_connected(&mut sender.record, SIDE, PEER, DISK);
    assert_eq!(sender.send(DISK.get(), raft_message(1, 0)), [MAIN], "a restored host gets no confirmation");
    receiver.router.on_side_connected(&mut receiver.record, SIDE, PEER, DISK);
    let (connection, confirmation) = receiver.record.sent.pop().unwrap();
    assert_eq!(connection, MAIN);
    sender.router.on_frame(&mut sender.record, Timestamp::ZERO, MAIN, confirmation);
    let life = DiskLife { disk: DiskId::from_bytes([5; 16]).unwrap(), life: 1, boot: 1, flushed: 1 };
    assert_eq!(sender.send(DISK.get(), PeerMessage::DiskLife { life, heard: true }), [SIDE]);
    assert_eq!(sender.send(DISK.get(), raft_message(1, 0)), [SIDE]);
    assert_eq!(sender.send(1, raft_message(1, 0)), [MAIN]);
    assert_eq!(sender.send(DISK.get(), PeerMessage::DiskRemembered { life: None }), [MAIN]);
}

#[test]
fn the_connections_to_a_node_end_together() {
    for (ended, other) in [(MAIN, SIDE), (SIDE, MAIN)] {
        let Node { mut router, mut record } = Node::with_peer(PROTOCOL_VERSION);
        router.on_side_connected(&mut record, SIDE, PEER, DISK);
        router.on_frame(&mut record, Timestamp::ZERO, MAIN, SideOpened(DISK.get()).encode());
        router.on_closed(&mut record, ended);
        router.on_frame(&mut record, Timestamp::ZERO, other, raft_message(1, 0).encode());
        let are_closes: Vec<bool> =
            router.take_deliveries().map(|it| matches!(it.event, Event::PeerClosed(PEER))).collect();
        assert_eq!(are_closes, [true; 3]);
        router.on_side_connected(&mut record, 12, PEER, DISK);
        assert_eq!(record.closed, [other, 12]);
    }
    let Node { mut router, mut record } = Node::with_peer(PROTOCOL_VERSION);
    router.on_side_connected(&mut record, SIDE, PEER, DISK);
    router.on_node_connected(&mut record, 12, PEER, PROTOCOL_VERSION);
    assert_eq!(record.closed, [MAIN, SIDE]);
}

/// The peer refuses one that comes from another address than the main connection, as behind a pool of NAT addresses.
#[test]
fn a_side_connection_that_the_peer_refuses_ends_alone() {
    let mut node = Node::with_peer(PROTOCOL_VERSION);
    node.router.on_side_connected(&mut node.record, SIDE, PEER, DISK);
    node.router.on_closed(&mut node.record, SIDE);
    assert_eq!(node.record.closed, [0; 0]);
    assert_eq!(node.router.take_deliveries().count(), 0);
    // A confirmation that was under way changes nothing.
    node.router.on_frame(&mut node.record, Timestamp::ZERO, MAIN, SideOpened(DISK.get()).encode());
    assert_eq!(node.send(DISK.get(), raft_message(1, 0)), [MAIN]);
}

#[test]
fn held_heartbeats_keep_their_order_and_end_with_their_connection() {
    let mut node = Node::with_peer(PROTOCOL_VERSION);
    (0..3).for_each(|disk| assert_eq!(node.send(disk, heartbeat()), [0; 0]));
    assert_eq!(node.send(0, PeerMessage::DiskRemembered { life: None }), [MAIN, MAIN]);
    assert_eq!(node.record.sent[0].1.kind, kind::HEARTBEATS);
    node.send(0, heartbeat());
    assert!(!node.router.fill_connections(&mut node.record, Timestamp::ZERO));
    assert_eq!(node.router.deadline(), Some(Timestamp::ZERO + Duration::from_millis(3)));
    node.router.on_node_connected(&mut node.record, 12, PEER, PROTOCOL_VERSION);
    assert_eq!(node.router.deadline(), None);
}

#[test]
fn a_peer_of_an_earlier_version_gets_single_heartbeats_and_no_side_connection() {
    let mut node = Node::with_peer(10);
    assert_eq!(node.send(1, heartbeat()), [MAIN]);
    (0..10).for_each(|_| assert_eq!(node.send(1, raft_message(1, MIB)), [MAIN]));
    assert_eq!(node.record.requested_sides, []);
}
