//! What runs on the volumes: attached hosts that read and write stamped blocks, and check what they read.
//!
//! What it is: for each volume its checkers, and for each attached host (an *agent*) the product's client with its
//! outstanding requests, the nodes that it knows, and the note of its device.
//! The first blocks of a volume are written in single sectors, which makes the leader read and
//! modify; the others in whole blocks. What it is not: the driver; the world's loop passes time, connections and
//! replies.

use std::collections::BTreeMap;

use bytes::Bytes;
use holdfast_attach_client::{Client, ClientOptions, Mode};
use holdfast_attach_handover::{Inheritance, KnownNodes};
use holdfast_storage_node_shard::ClientRole;
use holdfast_testkit_oracle::checker::{Checker, Moment, PendingRead, SessionNumber};
use holdfast_testkit_oracle::stamp::{BLOCK_BYTES, SECTOR_BYTES, WriteId};
use holdfast_testkit_random::{MILLION, Prng};
use holdfast_types::block::{Completion, Error, Operation, Request, RequestId};
use holdfast_types::id::{NodeId, VolumeId};
use holdfast_types::time::Timestamp;
use holdfast_wire_protocol::session::{Epoch, Instance, Session};

/// Blocks at the start of each volume that are written in sectors.
const SECTOR_BLOCKS: u64 = 16;
const SECTORS_PER_BLOCK: u64 = (BLOCK_BYTES / SECTOR_BYTES) as u64;
/// Half of the requests go to this many blocks: only requests that overlap can be ordered wrongly.
const HOT_BLOCKS: u64 = 24;

/// Selects one of a volume's checkers, and with it the unit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Unit {
    Blocks,
    Sectors,
}

impl Unit {
    fn bytes(self) -> u64 {
        match self {
            Unit::Blocks => BLOCK_BYTES as u64,
            Unit::Sectors => SECTOR_BYTES as u64,
        }
    }
}

#[derive(Clone, Copy, Debug)]
enum Pending {
    Mutation(Unit, WriteId),
    Read(Unit, PendingRead),
    Flush,
}

/// Shares of the kinds of requests, in a million; the rest are reads.
#[derive(Clone, Copy, Debug)]
pub struct Mix {
    pub write_ppm: u32,
    pub zero_ppm: u32,
    pub flush_ppm: u32,
    pub sector_ppm: u32,
    /// The share of writes with up to a MiB.
    pub large_ppm: u32,
}

/// A moment in the histories of a volume: a snapshot that exists by then contains no later write.
#[derive(Clone, Copy, Debug)]
pub struct Late {
    block: Moment,
    sector: Moment,
}

/// One volume as all its agents see it.
pub struct Target {
    pub volume: VolumeId,
    /// The nodes that the last attach command has named. A running agent knows only its own.
    pub replicas: Vec<NodeId>,
    pub size_bytes: u64,
    blocks: Checker,
    sectors: Checker,
    /// The agent that may be attached.
    pub agent: Option<u32>,
    /// The agents that may share the volume.
    pub sharers: Vec<u32>,
    pub completed: u64,
}

impl Target {
    pub fn new(volume: VolumeId, replicas: Vec<NodeId>, size_bytes: u64, salt: u64) -> Target {
        Target {
            volume,
            replicas,
            size_bytes,
            blocks: Checker::new(volume, salt),
            sectors: Checker::of_sectors(volume, !salt),
            agent: None,
            sharers: Vec::new(),
            completed: 0,
        }
    }

    /// A volume that began with a snapshot of this one, taken before the writes of `late`.
    pub fn of_clone(&self, volume: VolumeId, replicas: Vec<NodeId>, size_bytes: u64, late: Late) -> Target {
        let (blocks, sectors) = (size_bytes / Unit::Blocks.bytes(), size_bytes / Unit::Sectors.bytes());
        let blocks = self.blocks.of_clone(volume, blocks, Moment::BEGINNING..late.block);
        let sectors = self.sectors.of_clone(volume, sectors, Moment::BEGINNING..late.sector);
        Target { volume, replicas, size_bytes, blocks, sectors, agent: None, sharers: Vec::new(), completed: 0 }
    }

    pub fn late(&self) -> Late {
        Late { block: self.blocks.now(), sector: self.sectors.now() }
    }

    pub fn bytes_verified(&self) -> u64 {
        self.blocks.statistics().blocks_read * BLOCK_BYTES as u64
            + self.sectors.statistics().blocks_read * SECTOR_BYTES as u64
    }

    fn checker(&mut self, unit: Unit) -> &mut Checker {
        match unit {
            Unit::Blocks => &mut self.blocks,
            Unit::Sectors => &mut self.sectors,
        }
    }

    /// The session is open: what earlier ones wrote has taken effect by now, or never will.
    pub fn on_attached(&mut self, session: Session) {
        self.blocks.on_opened(SessionNumber(session.0));
        self.sectors.on_opened(SessionNumber(session.0));
    }

    /// One session of a shared volume is closed.
    pub fn on_closed(&mut self, session: Session) {
        self.blocks.on_closed(SessionNumber(session.0));
        self.sectors.on_closed(SessionNumber(session.0));
    }

    /// Reads that together cover every block that a write was submitted for.
    pub fn ranges(&self) -> Vec<(u64, u32)> {
        let mut ranges: Vec<(u64, u32)> = Vec::new();
        let sectors = self.sectors.blocks().map(|sector| (Unit::Sectors, sector));
        let blocks = self.blocks.blocks().map(|block| (Unit::Blocks, block));
        for (unit, number) in sectors.chain(blocks) {
            let (offset, bytes) = (number * unit.bytes(), unit.bytes() as u32);
            match ranges.last_mut() {
                // Never across the border between the units: a read has one checker.
                Some((start, length))
                    if *start + u64::from(*length) == offset
                        && offset != SECTOR_BLOCKS * BLOCK_BYTES as u64
                        && *length < 64 << 10 =>
                {
                    *length += bytes;
                }
                _ => ranges.push((offset, bytes)),
            }
        }
        ranges
    }
}

/// What outlives an agent on its host: the record of the epoch, and the note that the keeper has with the device.
#[derive(Clone, Debug)]
pub struct Note {
    epoch: Epoch,
    nodes: Vec<NodeId>,
    /// Whether a leader has reported other nodes since the device was created.
    pub has_moved: bool,
}

/// One attached host.
pub struct Agent {
    pub target: usize,
    pub client: Client,
    /// The nodes that it connects to.
    pub nodes: KnownNodes<NodeId>,
    /// `None` until the device is created, which follows the first session of the attachment.
    pub note: Option<Note>,
    /// The nodes that a leader has reported last; only for the check of the note.
    reported: Vec<NodeId>,
    pub holder: String,
    pub session: Option<Session>,
    pub epoch: Option<Epoch>,
    pub alive: bool,
    /// Its epoch is one of several.
    pub is_shared: bool,
    /// The session of the agent before it, which its own closes.
    pub former_session: Option<Session>,
    /// Its epoch had ended before it submitted the request with this number.
    fenced_from: u64,
    pub mode: Mode,
    pending: BTreeMap<RequestId, Pending>,
    next: u64,
}

impl Agent {
    /// An agent that gets an attach command.
    pub fn new(now: Timestamp, target: usize, of: &Target, holder: String, mode: Mode, prng: &mut Prng) -> Agent {
        let options = ClientOptions::new(of.volume, of.replicas.clone(), holder, instance(prng), mode).for_agent();
        Agent::start(now, target, options, None)
    }

    /// The next agent of the same host, which knows only what this one has stored; `None` if there is no device.
    pub fn successor(&self, now: Timestamp, volume: VolumeId, prng: &mut Prng) -> Option<Agent> {
        let note = self.note.clone()?;
        let requested = Mode::Attach { take_over: false };
        let mut options =
            ClientOptions::new(volume, note.nodes.clone(), self.holder.clone(), instance(prng), requested);
        Inheritance { epoch: note.epoch, is_device: true }.resume(&mut options);
        let (is_shared, former_session) = (self.is_shared, self.session.or(self.former_session));
        Some(Agent { is_shared, former_session, ..Agent::start(now, self.target, options, Some(note)) })
    }

    fn start(now: Timestamp, target: usize, mut options: ClientOptions, note: Option<Note>) -> Agent {
        let nodes = KnownNodes::new(options.replicas);
        options.replicas = nodes.ids();
        let (holder, mode) = (options.holder.clone(), options.mode);
        Agent {
            target,
            client: Client::new(options, now),
            nodes,
            note,
            reported: Vec::new(),
            holder,
            session: None,
            epoch: None,
            alive: true,
            is_shared: false,
            former_session: None,
            fenced_from: u64::MAX,
            mode,
            pending: BTreeMap::new(),
            next: 0,
        }
    }

    /// An agent that serves an attachment which was made for its host may do nothing else.
    pub fn role(&self) -> ClientRole {
        match self.mode {
            Mode::Attach { .. } => ClientRole::Agent,
            Mode::Resume { .. } => ClientRole::NodeAgent(self.holder.as_str().into()),
        }
    }

    pub fn outstanding(&self) -> usize {
        self.pending.len()
    }

    /// Whether users of the device wait: for their requests, or for a restarted agent to serve it again.
    pub fn has_waiting_users(&self) -> bool {
        !self.pending.is_empty() || (self.note.is_some() && self.session.is_none())
    }

    /// The session is open. The first one of an attachment creates the device.
    pub fn on_attached(&mut self, epoch: Epoch, session: Session) {
        (self.session, self.epoch) = (Some(session), Some(epoch));
        self.note.get_or_insert_with(|| Note { epoch, nodes: self.nodes.noted().to_vec(), has_moved: false });
    }

    /// The control API has confirmed the end of its epoch.
    pub fn on_epoch_ended(&mut self) {
        self.fenced_from = self.fenced_from.min(self.next + 1);
    }

    /// A leader has reported other nodes than the client knew.
    pub fn on_moved(&mut self, replicas: &[(NodeId, String)]) {
        self.reported = replicas.iter().map(|(node, _)| *node).collect();
        self.note.iter_mut().for_each(|note| note.has_moved = true);
    }

    /// Stores the note if that is due. The agent may be killed at any time after this.
    ///
    /// # Errors
    /// The next agent would not know of a replica that this one knows of.
    pub fn store_note(&mut self) -> Result<(), String> {
        let is_due = self.nodes.take_note_due(self.note.is_some());
        let Some(note) = &mut self.note else { return Ok(()) };
        if is_due {
            note.nodes = self.nodes.noted().to_vec();
        }
        match self.reported.iter().find(|node| !note.nodes.contains(node)) {
            Some(node) => Err(format!("the next agent of {} would not know of the replica on {node}", self.holder)),
            None => Ok(()),
        }
    }

    /// Submits a request of the mix.
    pub fn submit(&mut self, now: Timestamp, target: &mut Target, mix: &Mix, prng: &mut Prng) {
        let session = self.session.expect("only an attached agent submits");
        let unit = if prng.chance(mix.sector_ppm) { Unit::Sectors } else { Unit::Blocks };
        let kind = prng.below(u64::from(MILLION)) as u32;
        let writes = kind < mix.write_ppm;
        let (first, count) = range(unit, target.size_bytes, writes, mix, prng);
        let (offset, bytes) = (first * unit.bytes(), count * unit.bytes());
        let session = SessionNumber(session.0);
        let (operation, pending) = if writes {
            let (write, data) = target.checker(unit).begin_write(session, first, count);
            (Operation::Write { offset, data }, Pending::Mutation(unit, write))
        } else if kind < mix.write_ppm + mix.zero_ppm {
            let write = target.checker(unit).begin_zeroes(session, first, count);
            let operation = if prng.chance(MILLION / 2) {
                Operation::Discard { offset, length: bytes }
            } else {
                Operation::WriteZeroes { offset, length: bytes }
            };
            (operation, Pending::Mutation(unit, write))
        } else if kind < mix.write_ppm + mix.zero_ppm + mix.flush_ppm {
            (Operation::Flush, Pending::Flush)
        } else {
            return self.read(now, target, offset, bytes as u32);
        };
        self.put(now, operation, pending);
    }

    /// Submits a read of whole units of one kind.
    pub fn read(&mut self, now: Timestamp, target: &mut Target, offset: u64, length: u32) {
        let unit = if offset < SECTOR_BLOCKS * BLOCK_BYTES as u64 { Unit::Sectors } else { Unit::Blocks };
        let read = target.checker(unit).begin_read(offset / unit.bytes(), u64::from(length) / unit.bytes());
        self.put(now, Operation::Read { offset, length }, Pending::Read(unit, read));
    }

    fn put(&mut self, now: Timestamp, operation: Operation, pending: Pending) {
        self.next += 1;
        let id = RequestId(self.next);
        self.pending.insert(id, pending);
        self.client.submit(now, Request { id, operation });
    }

    /// # Errors
    /// An answer that no correct cluster gives.
    pub fn on_complete(&mut self, target: &mut Target, completion: Completion) -> Result<Option<Error>, String> {
        let Completion { id, result } = completion;
        let pending = self.pending.remove(&id).ok_or_else(|| format!("{id:?} is completed twice"))?;
        let data: Bytes = match result {
            Ok(data) => data,
            Err(error) => return Ok(Some(error)),
        };
        if id.0 >= self.fenced_from {
            return Err(format!("{id:?} of {} succeeds, although its epoch had ended before", self.holder));
        }
        target.completed += 1;
        match pending {
            Pending::Mutation(unit, write) => target.checker(unit).end_mutation(write),
            Pending::Read(unit, read) => {
                target
                    .checker(unit)
                    .end_read(read, &data)
                    .map_err(|v| format!("{unit:?} of {}: {v}", target.volume))?;
            }
            Pending::Flush => {}
        }
        Ok(None)
    }
}

fn instance(prng: &mut Prng) -> Instance {
    Instance(u128::from(prng.next_u64()) << 64 | u128::from(prng.next_u64()))
}

/// First unit and number of units.
fn range(unit: Unit, size_bytes: u64, writes: bool, mix: &Mix, prng: &mut Prng) -> (u64, u64) {
    let (start, end) = match unit {
        Unit::Sectors => (0, SECTOR_BLOCKS * SECTORS_PER_BLOCK),
        Unit::Blocks => (SECTOR_BLOCKS, size_bytes / BLOCK_BYTES as u64),
    };
    let count_max = match unit {
        Unit::Blocks if writes && prng.chance(mix.large_ppm) => 256,
        Unit::Blocks => 8,
        Unit::Sectors => 20,
    };
    let count = prng.between(1, count_max.min(end - start));
    let hot = prng.chance(MILLION / 2);
    let last = end - count;
    let last = if hot { last.min(start + HOT_BLOCKS) } else { last };
    (prng.between(start, last), count)
}
