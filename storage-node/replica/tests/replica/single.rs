//! One node with a replica that can lead alone, and its store on a disk in memory.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use holdfast_storage_node_consensus::liveness::pairs::{PairOptions, Pairs};
use holdfast_storage_node_consensus::{Configuration, Member, Message, Options, Refusal, Role};
use holdfast_storage_node_replica::codec::LogCommand;
use holdfast_storage_node_replica::rebuild::Permits;
use holdfast_storage_node_replica::rebuild::message::RebuildMessage;
use holdfast_storage_node_replica::replica::{
    Answer, Applied, Context, Fetch, Output, Replica, StateMachine, initial_state,
};
use holdfast_storage_node_store::device::memory::MemoryDevice;
use holdfast_storage_node_store::device::{BLOCK_BYTES, Device};
use holdfast_storage_node_store::group::{Footprint, Mutation, PayloadAt, RecoveredGroup, StoreEvent};
use holdfast_storage_node_store::ops::DeviceOp;
use holdfast_storage_node_store::store::Store;
use holdfast_storage_node_store::superblock::FormatOptions;
use holdfast_types::change::Checksums;
use holdfast_types::id::{ClusterId, DiskId, GroupId, NodeId, ReplicaId, VolumeId};
use holdfast_types::log::LogIndex;
use holdfast_types::time::Timestamp;

/// Sixteen blocks.
pub const SLOT_BYTES: usize = 16 * BLOCK_BYTES;

/// The header is the number of a slot: a command with a payload writes the slot, one without discards it. Each further
/// byte of the header stands for a newer entry version.
pub struct Slots;

impl StateMachine for Slots {
    type Outcome = ();
    type Error = !;

    fn apply(&mut self, _: LogIndex, command: &LogCommand) -> Result<Applied<()>, !> {
        let PayloadAt { first_block, checksums } = Self::payload_at(command).unwrap();
        let data = command.payload.clone();
        let mutation = if data.is_empty() {
            Mutation::Zero { first_block, count: 16, discard: true }
        } else {
            Mutation::Write { first_block, data, checksums }
        };
        Ok(Applied { outcome: (), mutations: [mutation].into(), keeping: None })
    }

    fn payload_at(command: &LogCommand) -> Option<PayloadAt> {
        let first_block = 16 * u64::from_le_bytes(command.header[..8].try_into().unwrap());
        let checksums: Checksums = command.payload.chunks(BLOCK_BYTES).map(holdfast_types::block::checksum).collect();
        Some(PayloadAt { first_block, checksums })
    }

    fn footprint(command: &LogCommand) -> Footprint {
        if command.payload.is_empty() { Footprint::Zeroes { blocks: 16 } } else { Footprint::Payload }
    }

    fn version(command: &LogCommand) -> u16 {
        command.header.len() as u16 - 7
    }

    fn encode_state(&self) -> Bytes {
        Bytes::new()
    }

    fn snapshots(&self) -> Vec<u64> {
        Vec::new()
    }

    fn decode_state(_: &Bytes) -> Result<Slots, String> {
        Ok(Slots)
    }
}

/// Replica 7 of a group.
pub struct Single {
    pub device: MemoryDevice,
    pub store: Store,
    pub pairs: Pairs,
    pub permits: Permits,
    pub replica: Replica<Slots>,
    pub now: Timestamp,
    /// The newest entry version that each node reads.
    pub reads: BTreeMap<NodeId, u16>,
    pub stopped: Option<String>,
    pub sent: Vec<Message<LogCommand>>,
    pub sent_rebuild: Vec<RebuildMessage>,
}

pub fn id<T>(from: impl Fn([u8; 16]) -> Option<T>) -> T {
    from([7; 16]).expect("not zero")
}

impl Single {
    pub fn options() -> Options {
        Options {
            id: id(ReplicaId::from_bytes),
            lease: Duration::from_millis(300),
            drift_ppm: 500,
            election_jitter: Duration::from_millis(150),
            append_bytes_max: 1 << 20,
            inflight_bytes_max: 8 << 20,
            tail_wait_max: Duration::from_secs(300),
            seed: 1,
        }
    }

    pub fn lead() -> Single {
        let own = id(ReplicaId::from_bytes);
        let mut single = Single::begin(&[own]);
        while single.replica.leader() != Some(own) {
            single.expire_deadline();
        }
        single
    }

    pub fn begin(voters: &[ReplicaId]) -> Single {
        let device = MemoryDevice::new(24 << 20);
        let options = FormatOptions {
            wal_segment_bytes: 1 << 20,
            wal_segments: 8,
            groups_max: 4,
            ..FormatOptions::new(id(ClusterId::from_bytes), id(NodeId::from_bytes), id(DiskId::from_bytes))
        };
        Store::format(&device, &options).unwrap();
        let (store, _) = Store::open(&device).unwrap();
        let (group, own) = (GroupId::first(id(VolumeId::from_bytes)), id(ReplicaId::from_bytes));
        let voter = |replica: &ReplicaId| {
            let node = NodeId::from_bytes(replica.to_bytes()).expect("not zero");
            Member { replica: *replica, node, role: Role::Voter }
        };
        let members = voters.iter().map(voter).collect();
        let configuration = Configuration { members, outgoing: Vec::new(), min_data: 1, version: 1 };
        let state = initial_state(configuration, Bytes::new());
        let recovered = RecoveredGroup::created(group, own, 0, state.clone());
        let mut single = Single::restore(device, store, recovered, 2);
        single.store.create_group(group, own, state).unwrap();
        single.process_pending();
        single
    }

    pub fn restore(device: MemoryDevice, store: Store, recovered: RecoveredGroup, reads: u16) -> Single {
        let options = Single::options();
        let lease = options.lease;
        let node = id(NodeId::from_bytes);
        let pairs = PairOptions { node, heartbeat: Duration::from_millis(100), lease, drift_ppm: 500, boot: 1 };
        let now = Timestamp::ZERO;
        let replica = Replica::restore(recovered, Slots, options, reads, now).unwrap();
        let (pairs, permits) = (Pairs::new(pairs), Permits::default());
        let (reads, sent, sent_rebuild) = ([(node, reads)].into(), Vec::new(), Vec::new());
        Single { device, store, pairs, permits, replica, now, reads, stopped: None, sent, sent_rebuild }
    }

    pub fn expire_deadline(&mut self) {
        self.now = self.replica.deadline().expect("the replica will stand for election");
        self.call(|replica, context| replica.on_deadline(context));
        self.process_pending();
    }

    pub fn call<T>(&mut self, call: impl FnOnce(&mut Replica<Slots>, &mut Context<'_>) -> T) -> T {
        let Single { store, pairs, permits, now, reads, .. } = self;
        let (full, buffers) = (&BTreeSet::new(), &mut Default::default());
        call(
            &mut self.replica,
            &mut Context { now: *now, pairs, store, permits, reads, full, traffic_bytes: 0, buffers },
        )
    }

    /// Runs the replica and its store until both are idle.
    pub fn process_pending(&mut self) {
        while self.run_step() {}
    }

    /// Runs one step; returns whether anything happened.
    pub fn run_step(&mut self) -> bool {
        let mut outputs = Vec::new();
        self.call(|replica, context| replica.process_pending(context, &mut outputs));
        let had_outputs = !outputs.is_empty();
        for output in outputs {
            match output {
                Output::Stopped { reason } => self.stopped = Some(reason),
                Output::Send { message, .. } => self.sent.push(message),
                Output::SendRebuild { message, .. } => self.sent_rebuild.push(message),
                Output::Fetch { request, fetch: Fetch::Slot { .. } } => {
                    let zeroes = Answer::Slot(Ok(vec![0; SLOT_BYTES].into()));
                    self.call(|replica, context| replica.on_fetched(context, request, zeroes));
                }
                _ => {}
            }
        }
        let (ops, events) = (self.store.take_ops(), self.store.take_events());
        let is_idle = ops.is_empty() && events.is_empty() && !had_outputs;
        for op in ops {
            self.perform(op);
        }
        for event in events {
            match event {
                StoreEvent::Flushed { sequence, .. } => self.call(|r, context| r.on_flushed(context, sequence)),
                StoreEvent::CheckpointNeeded { .. } => self.replica.on_checkpoint_needed(),
                StoreEvent::CheckpointDone { index, .. } => {
                    self.call(|r, context| r.on_checkpoint_done(context, index))
                }
                _ => {}
            }
        }
        !is_idle
    }

    fn perform(&mut self, op: DeviceOp) {
        let id = op.id();
        let result = match op {
            DeviceOp::Read { offset, length, .. } => {
                let mut buffer = vec![0; length as usize];
                self.device.read_at(offset, &mut buffer).unwrap();
                Bytes::from(buffer)
            }
            DeviceOp::Write { offset, data, .. } => {
                self.device.write_at(offset, &data).unwrap();
                Bytes::new()
            }
            DeviceOp::Flush { .. } => Bytes::new(),
        };
        self.store.on_completion(id, Ok(result));
    }

    pub fn propose(&mut self, slot: u64, data: usize) -> Result<(), Refusal> {
        self.propose_as(&slot.to_le_bytes(), vec![slot as u8; data])
    }

    pub fn propose_as(&mut self, header: &[u8], payload: Vec<u8>) -> Result<(), Refusal> {
        let command = LogCommand { header: Bytes::copy_from_slice(header), payload: payload.into() };
        loop {
            let proposed = self.call(|replica, context| replica.propose(context, command.clone())).map(|_| ());
            self.process_pending();
            assert_eq!(self.stopped, None);
            if proposed != Err(Refusal::Busy) {
                return proposed;
            }
        }
    }
}
