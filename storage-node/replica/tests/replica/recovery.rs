//! The state of a follower after a power failure between two writes whose order the log does not determine.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use holdfast_storage_node_consensus::liveness::pairs::{PairOptions, Pairs};
use holdfast_storage_node_consensus::{Body, Configuration, Entry, Member, Message, MessageBody, Options, Role};
use holdfast_storage_node_replica::codec::LogCommand;
use holdfast_storage_node_replica::rebuild::message::RebuildMessage;
use holdfast_storage_node_replica::rebuild::{Permits, RebuildId};
use holdfast_storage_node_replica::replica::{
    Answer, Applied, Context, Output, Replica, StateMachine, checkpointed_state, initial_state,
};
use holdfast_storage_node_store::chunk::Changes;
use holdfast_storage_node_store::device::Device;
use holdfast_storage_node_store::device::memory::MemoryDevice;
use holdfast_storage_node_store::group::{Append, Footprint, PayloadAt, Record, RecoveredGroup, StoreEvent};
use holdfast_storage_node_store::ops::DeviceOp;
use holdfast_storage_node_store::store::Store;
use holdfast_storage_node_store::superblock::FormatOptions;
use holdfast_types::id::{ClusterId, DiskId, GroupId, NodeId, ReplicaId, VolumeId};
use holdfast_types::log::{LogIndex, Position, Term};
use holdfast_types::time::Timestamp;

/// A state machine whose state is the headers of all commands, one after the other.
struct Recorder(Vec<u8>);

impl StateMachine for Recorder {
    type Outcome = ();
    type Error = !;

    fn apply(&mut self, _: LogIndex, command: &LogCommand) -> Result<Applied<()>, !> {
        self.0.extend_from_slice(&command.header);
        Ok(Applied { outcome: (), mutations: Default::default(), keeping: None })
    }

    fn payload_at(_: &LogCommand) -> Option<PayloadAt> {
        None
    }

    fn footprint(_: &LogCommand) -> Footprint {
        Footprint::default()
    }

    fn version(_: &LogCommand) -> u16 {
        1
    }

    fn encode_state(&self) -> Bytes {
        self.0.clone().into()
    }

    fn snapshots(&self) -> Vec<u64> {
        Vec::new()
    }

    fn decode_state(state: &Bytes) -> Result<Recorder, String> {
        Ok(Recorder(state.to_vec()))
    }
}

fn replica(n: u8) -> ReplicaId {
    ReplicaId::from_bytes([n; 16]).unwrap()
}

fn node(n: u8) -> NodeId {
    NodeId::from_bytes([n; 16]).unwrap()
}

fn group(n: u8) -> GroupId {
    GroupId::first(VolumeId::from_bytes([n; 16]).unwrap())
}

fn position(term: u64, index: u64) -> Position {
    Position { term: Term(term), index: LogIndex(index) }
}

/// Replica 7 of a group with replicas 1 and 2, for which the test acts.
struct Follower {
    device: MemoryDevice,
    store: Store,
    pairs: Pairs,
    permits: Permits,
    replica: Replica<Recorder>,
    now: Timestamp,
    /// Writes to the log do not complete.
    log_hangs: bool,
    sent: Vec<RebuildMessage>,
}

impl Follower {
    fn new() -> Follower {
        let device = MemoryDevice::new(24 << 20);
        let cluster = ClusterId::from_bytes([9; 16]).unwrap();
        let options = FormatOptions {
            wal_segment_bytes: 1 << 20,
            wal_segments: 8,
            groups_max: 4,
            ..FormatOptions::new(cluster, node(7), DiskId::from_bytes([9; 16]).unwrap())
        };
        Store::format(&device, &options).unwrap();
        let (mut store, _) = Store::open(&device).unwrap();
        let members = [1, 2, 7].map(|n| Member { replica: replica(n), node: node(n), role: Role::Voter }).to_vec();
        let configuration = Configuration { members, outgoing: Vec::new(), min_data: 1, version: 1 };
        for n in [7, 8] {
            let state = initial_state(configuration.clone(), Bytes::new());
            store.create_group(group(n), replica(n), state).unwrap();
            write(&device, &mut store);
        }
        drop(store);
        Follower::start(device)
    }

    fn start(device: MemoryDevice) -> Follower {
        let (store, mut groups) = Store::open(&device).unwrap();
        let own = groups.iter().position(|recovered| recovered.group == group(7)).unwrap();
        Follower::restore(device, store, groups.remove(own))
    }

    fn restore(device: MemoryDevice, store: Store, recovered: RecoveredGroup) -> Follower {
        let lease = Duration::from_millis(300);
        let options = Options {
            id: replica(7),
            lease,
            drift_ppm: 500,
            election_jitter: Duration::from_millis(150),
            append_bytes_max: 1 << 20,
            inflight_bytes_max: 8 << 20,
            tail_wait_max: Duration::from_secs(300),
            seed: 1,
        };
        let pairs =
            PairOptions { node: node(7), heartbeat: Duration::from_millis(100), lease, drift_ppm: 500, boot: 1 };
        let now = Timestamp::ZERO;
        let state_machine = Recorder::decode_state(&checkpointed_state(&recovered).unwrap()).unwrap();
        let replica = Replica::restore(recovered, state_machine, options, 1, now).unwrap();
        let (pairs, permits, sent) = (Pairs::new(pairs), Permits::default(), Vec::new());
        let mut follower = Follower { device, store, pairs, permits, replica, now, log_hangs: false, sent };
        follower.process_pending();
        follower
    }

    /// Restarts the replica after a power failure: everything that was not flushed is lost.
    fn lose_power(self) -> Follower {
        self.device.crash(|_: usize, _: usize| false);
        Follower::start(self.device)
    }

    fn call<T>(&mut self, call: impl FnOnce(&mut Replica<Recorder>, &mut Context<'_>) -> T) -> T {
        let Follower { store, pairs, permits, now, .. } = self;
        let reads = &[(node(7), 1)].into();
        let (full, buffers) = (&BTreeSet::new(), &mut Default::default());
        call(
            &mut self.replica,
            &mut Context { now: *now, pairs, store, permits, reads, full, traffic_bytes: 0, buffers },
        )
    }

    fn process_pending(&mut self) {
        while self.step() {}
    }

    /// Runs one step; false if nothing is left to do.
    fn step(&mut self) -> bool {
        let mut outputs = Vec::new();
        self.call(|replica, context| replica.process_pending(context, &mut outputs));
        let idle = outputs.is_empty();
        for output in outputs {
            match output {
                Output::Stopped { reason } => panic!("stopped: {reason}"),
                Output::SendRebuild { message, .. } => self.sent.push(message),
                // No block was ever written.
                Output::Fetch { request, .. } => {
                    let none = Answer::Changes(Ok(Changes { slots: Vec::new(), next_slot: None }));
                    self.call(|replica, context| replica.on_fetched(context, request, none));
                }
                _ => {}
            }
        }
        let events = self.write();
        let idle = idle && events.is_empty();
        for event in events {
            match event {
                StoreEvent::Flushed { group: of, sequence } if of == group(7) => {
                    self.call(|replica, context| replica.on_flushed(context, sequence));
                }
                StoreEvent::CheckpointNeeded { .. } => self.replica.on_checkpoint_needed(),
                StoreEvent::CheckpointDone { index, .. } => {
                    self.call(|replica, context| replica.on_checkpoint_done(context, index));
                }
                _ => {}
            }
        }
        !idle
    }

    fn write(&mut self) -> Vec<StoreEvent> {
        loop {
            let ops = self.store.take_ops();
            if ops.is_empty() {
                return self.store.take_events();
            }
            for op in ops.into_iter().filter(|op| !(self.log_hangs && op.id().is_wal())) {
                perform(&self.device, &mut self.store, op);
            }
        }
    }

    /// Handles an append of this leader; each of its entries has a payload of `bytes` bytes.
    fn hear(
        &mut self,
        leader: u8,
        term: u64,
        previous: Position,
        commit: u64,
        entries: &[(Position, &str)],
        bytes: usize,
    ) {
        let entry = |(position, text): &(Position, &str)| {
            let command =
                LogCommand { header: Bytes::copy_from_slice(text.as_bytes()), payload: vec![0; bytes].into() };
            Entry { position: *position, body: Body::Command(command) }
        };
        let entries = entries.iter().map(entry).collect();
        let body = MessageBody::Append { previous, commit: LogIndex(commit), entries, round: 1 };
        let message = Message { term: Term(term), body };
        self.call(|follower, context| follower.on_message(context, node(leader), replica(leader), message));
        self.process_pending();
    }

    fn recorded(&self) -> &str {
        std::str::from_utf8(&self.replica.state_machine().0).unwrap()
    }
}

fn perform(device: &MemoryDevice, store: &mut Store, op: DeviceOp) {
    let id = op.id();
    let result = match op {
        DeviceOp::Read { offset, length, .. } => {
            let mut buffer = vec![0; length as usize];
            device.read_at(offset, &mut buffer).unwrap();
            Bytes::from(buffer)
        }
        DeviceOp::Write { offset, data, durable, .. } => {
            device.write_at(offset, &data).unwrap();
            if durable {
                device.flush().unwrap();
            }
            Bytes::new()
        }
        DeviceOp::Flush { .. } => {
            device.flush().unwrap();
            Bytes::new()
        }
    };
    store.on_completion(id, Ok(result));
}

fn write(device: &MemoryDevice, store: &mut Store) {
    loop {
        let ops = store.take_ops();
        if ops.is_empty() {
            return;
        }
        ops.into_iter().for_each(|op| perform(device, store, op));
    }
}

/// The commands that a follower has applied whose checkpoint became durable before the log entries behind it: after its
/// restart, and after the next append of its leader.
fn applied_after_a_checkpoint_before_the_log() -> (String, String) {
    let mut follower = Follower::new();
    let first = [(1, "a"), (2, "b"), (3, "c"), (4, "d")].map(|(index, text)| (position(2, index), text));
    follower.hear(1, 2, position(0, 0), 2, &first, 0);
    assert_eq!(follower.recorded(), "ab");
    // The next leader never had c and d, and the other replicas have committed its entries in their place.
    let second = [(3, "X"), (4, "Y")].map(|(index, text)| (position(3, index), text));
    follower.log_hangs = true;
    follower.hear(2, 3, position(2, 2), 4, &second, 0);
    assert_eq!(follower.recorded(), "ab", "the other entries are not flushed here");
    follower.replica.on_checkpoint_needed();
    follower.process_pending();
    assert_eq!(follower.replica.checkpointed(), LogIndex(2));
    let mut follower = follower.lose_power();
    let found = follower.recorded().to_owned();
    follower.hear(2, 3, position(2, 2), 4, &second, 0);
    (found, follower.recorded().to_owned())
}

#[test]
fn a_checkpoint_marks_only_flushed_entries_as_committed() {
    assert_eq!(applied_after_a_checkpoint_before_the_log(), ("ab".to_owned(), "abXY".to_owned()));
}

/// As after one copy of a header became corrupt, while the other copy dates from before the last election.
#[test]
fn an_entry_newer_than_the_hard_state_means_damage() {
    let mut follower = Follower::new();
    follower.hear(1, 4, position(0, 0), 1, &[(position(4, 1), "a")], 0);
    let older = Store::open(&follower.device.fork()).unwrap().1.remove(0).hard_state;
    follower.hear(2, 5, position(4, 1), 2, &[(position(5, 2), "b")], 0);
    let device = follower.device.fork();
    let (store, mut groups) = Store::open(&device).unwrap();
    let recovered = RecoveredGroup { hard_state: older, ..groups.remove(0) };
    assert_eq!((recovered.group, &recovered.damage), (group(7), &None));
    let follower = Follower::restore(device, store, recovered);
    let status = follower.replica.status();
    assert_eq!((status.term, status.last, status.may_vote), (Term(5), position(5, 2), false));
    // The damage is stored, so another restart does not change this.
    assert!(!follower.lose_power().replica.status().may_vote);
}

/// More steps than an install without any blocks needs.
const STEPS_MAX: usize = 100;

/// The end of a log after a power failure. Before it, a leader's state to which the log does not belong was installed,
/// and another group of the disk wrote to the shared log. The state ends with entry 2 of this term.
fn end_after_an_install(term: u64) -> Position {
    let mut follower = Follower::new();
    // Two entries fill a segment.
    let bytes = 480 << 10;
    for index in 1..=4 {
        let previous = position(if index > 1 { 2 } else { 0 }, index - 1);
        follower.hear(1, 2, previous, 1, &[(position(2, index), "a")], bytes);
    }
    follower.hear(2, 3, position(3, 9), 0, &[], 0);
    let frozen = follower.store.freeze(group(7)).unwrap();
    follower.store.thaw(group(7), frozen.id);
    let id = RebuildId { term: Term(3), number: 1 };
    let state = initial_state(follower.replica.configuration().clone(), Bytes::from_static(b"bb")).state;
    let (hash, state_bytes) = (frozen.hash.unwrap(), state.len() as u32);
    let mut answer = Some(RebuildMessage::Offer { id, position: position(term, 2), hash, state_bytes });
    for _ in 0..STEPS_MAX {
        if let Some(message) = answer.take() {
            follower.call(|follower, context| follower.on_rebuild_message(context, replica(2), message));
        }
        follower.step();
        if follower.replica.checkpointed() == LogIndex(2) {
            break;
        }
        for asked in std::mem::take(&mut follower.sent) {
            answer = match asked {
                RebuildMessage::AskChanges { above, from_slot, .. } => {
                    let changes = Changes { slots: Vec::new(), next_slot: None };
                    Some(RebuildMessage::Changes { id, above, from_slot, changes })
                }
                RebuildMessage::AskState { offset, .. } => {
                    Some(RebuildMessage::State { id, offset, bytes: state.slice(offset as usize..) })
                }
                _ => answer,
            };
        }
    }
    assert_eq!(follower.replica.checkpointed(), LogIndex(2), "it is installed");
    let records = vec![Record {
        index: 1,
        header: Bytes::from_static(b"x"),
        payload: Bytes::new(),
        at: None,
        footprint: Footprint::default(),
    }];
    let other = Append { group: group(8), sequence: 1, term: 1, hard_state: None, truncate_from: None, records };
    follower.store.append(other).unwrap();
    write(&follower.device, &mut follower.store);
    follower.lose_power().replica.status().last
}

#[test]
fn an_install_removes_a_log_that_the_state_does_not_belong_to() {
    for term in [1, 3] {
        assert_eq!(end_after_an_install(term), position(term, 2));
    }
}

/// A leader offers its state. Before that rebuild starts, another offer arrives: a snapshot older than what was applied
/// here.
#[test]
fn a_snapshot_older_than_the_own_checkpoint_is_not_installed() {
    let mut follower = Follower::new();
    let entries = [(1, "a"), (2, "b"), (3, "c"), (4, "d")].map(|(index, text)| (position(2, index), text));
    follower.hear(1, 2, position(0, 0), 4, &entries, 0);
    follower.hear(2, 3, position(3, 9), 0, &[], 0);
    assert_eq!((follower.recorded(), follower.replica.checkpointed()), ("abcd", LogIndex(0)));
    let id = |number| RebuildId { term: Term(3), number };
    for (number, index) in [(1, 9), (2, 2)] {
        let offer = RebuildMessage::Offer { id: id(number), position: position(2, index), hash: 0, state_bytes: 1 };
        follower.call(|follower, context| follower.on_rebuild_message(context, replica(2), offer));
    }
    for _ in 0..STEPS_MAX {
        follower.step();
    }
    assert_eq!(follower.replica.checkpointed(), LogIndex(4));
    assert!(follower.sent.contains(&RebuildMessage::Done { id: id(2) }), "{:?}", follower.sent);
    assert!(!follower.replica.installing());
}

#[cfg(debug_assertions)]
mod planted {
    use holdfast_storage_node_replica::bugs;
    use holdfast_testkit_planted::with;

    use super::*;

    #[test]
    fn a_checkpoint_that_marks_unflushed_entries_committed_is_found() {
        let (found, later) = with(bugs::CHECKPOINT_COMMITS_UNFLUSHED, applied_after_a_checkpoint_before_the_log);
        assert_eq!((found.as_str(), later.as_str()), ("abcd", "abcd"));
    }

    #[test]
    fn a_log_that_is_released_before_it_is_truncated_is_found() {
        assert_eq!(with(bugs::RELEASED_BEFORE_TRUNCATION, || end_after_an_install(1)), position(2, 4));
    }
}
