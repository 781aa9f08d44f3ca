//! One simulated host: a clock, a disk and the event loop of its [`Shard`]. A storage node with several disks is several
//! hosts with the same end of connections, which start and stop together.
//!
//! What it is: what `holdfast-storage-node` does around its shard, with simulated parts: it collects events, reads the clock
//! after the last of them, steps the shard once for all of them, and takes time for that. What it is not: the part that
//! carries out the effects; that is the world's loop, which also decides what breaks.

mod damage;
mod doubles;
mod memory;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use holdfast_storage_node_router::Backlog;
use holdfast_storage_node_shard::{Effects, Event, ReplicaReport, Shard, ShardOptions};
use holdfast_storage_node_store::device::{BLOCK_BYTES, Device};
use holdfast_storage_node_store::ops::{DeviceError, DeviceOp, OpId};
use holdfast_storage_node_store::store::Store;
use holdfast_storage_node_store::superblock::FormatOptions;
use holdfast_testkit_random::Prng;
use holdfast_types::id::{ClusterId, DiskId, GroupId, NodeId, ReplicaId};
use holdfast_types::time::Timestamp;
use holdfast_wire_protocol::peer::DiskLife;
use holdfast_wire_protocol::{PROTOCOL_VERSION, PROTOCOL_VERSION_MIN};

use crate::bugs;
use crate::clock::Clock;
use crate::connections::End;
use crate::disk::{CrashMode, CutDisk, DiskOptions, Image, SectorFault, SimDisk};
use crate::host::damage::{LOG_WRITES_KEPT, Spoiling};
use crate::host::memory::{Call, Inputs, Memory};

/// How long a step takes, at least and at most; events that arrive meanwhile wait for the next one.
const STEP_MIN: Duration = Duration::from_micros(1);
const STEP_MAX: Duration = Duration::from_micros(15);
/// When power returns, the boot clock shows any time below this: the firmware needed some.
const BOOT_SHOWN_MAX: u64 = 30_000_000_000;
/// Most steps in one second of simulated time that only the shard's own deadline caused. A node of a few groups has a
/// few tens of them; thousands are a loop that keeps a core busy.
const IDLE_STEPS_MAX: u32 = 3_000;
const SECTOR_BYTES: u64 = 512;
/// More starts than a run has time for: the distance between the boot epochs of one formatted disk and the next.
const BOOTS_MAX: u64 = 1 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Power {
    /// The process runs, or is stopped.
    On,
    /// The process has ended, the host is running.
    Killed,
    /// The host has no power.
    Off,
}

/// Whether a disk was rolled back to an older state, and whether its node has noticed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SetBack {
    Never,
    Unnoticed,
    Noticed,
}

/// The state of a disk at some time.
pub struct Kept {
    pub image: Image,
    pub life: DiskLife,
    pub replicas: BTreeSet<ReplicaId>,
    pub memory: Option<Memory>,
}

pub struct Host {
    pub end: End,
    pub node: NodeId,
    /// Distinguishes the disk from the others of its node.
    pub disk_number: u8,
    pub disk_id: DiskId,
    pub disk: SimDisk,
    /// How its disks are formatted, and how large they are.
    format: FormatOptions,
    /// How often the host got an empty disk.
    wipes: u64,
    pub clock: Clock,
    pub power: Power,
    pub stopped: bool,
    pub stopped_at: Timestamp,
    /// If the host resumes at this time or later, its clock is ahead by this much: what it promised has expired by
    /// every clock.
    pub jump: Option<(Timestamp, Duration)>,
    /// A fault was injected that may make the disk fail.
    pub may_fail: bool,
    /// The disk completes nothing until it is replaced.
    pub hangs_for_ever: bool,
    /// The inputs of its shard are recorded, so that its memory can be copied.
    pub records_inputs: bool,
    inputs: Option<Inputs>,
    /// Other data has taken the disk's free space.
    pub disk_full: bool,
    /// An image of its disk, until the disk is rolled back to it.
    pub kept: Option<Kept>,
    pub was_set_back: SetBack,
    /// When its disk, which was full, had free space again.
    pub space_since: Option<Timestamp>,
    /// The others took its former disk for full when that was exchanged. The lost replicas never report anything else.
    pub lost_full_disk: bool,
    /// Why the disk was given up.
    pub failed: Option<String>,
    pub boots: u32,
    /// This many starts run the previous version.
    pub older_boots: u32,
    /// Pages of maps become corrupt too, and not only blocks.
    pub rots_pages: bool,
    /// Power fails in the write of a header that follows this many others.
    pub headers_left: Option<u64>,
    /// Until this time the messages of groups from its node to other nodes are lost.
    pub drops_messages_until: Timestamp,
    /// Power fails during the next start, in the write that follows this many others.
    pub start_writes_left: Option<u64>,
    /// Groups whose replica on this disk was made useless.
    lost: BTreeSet<GroupId>,
    /// A start found a part of the log unreadable.
    pub found_damage: bool,
    pub shard: Option<Shard>,
    options: ShardOptions,
    prng: Prng,
    log_region: Range<u64>,
    /// Where the headers of groups are.
    table: Range<u64>,
    /// Offsets and lengths of the newest writes to the log.
    log_writes: VecDeque<(u64, u64)>,
    /// Where the newest blocks of data were written.
    data_writes: VecDeque<u64>,
    /// The fault of the next write of data.
    spoiling: Option<Spoiling>,
    /// A last batch was spoiled. Peers may remember that it was flushed, and then prove that the disk has lost it.
    pub has_spoiled_batch: bool,
    /// Blocks that are damaged for a time.
    passing: Vec<u64>,
    /// How many blocks its disks damaged, by kind.
    pub damaged_blocks: BTreeMap<SectorFault, u64>,
    backlog: Backlog,
    completions: Vec<Event>,
    /// When the first event that waits arrived.
    waiting_since: Timestamp,
    busy_until: Timestamp,
    /// The number of steps without an event, in the second that began at this time.
    idle_steps: (Timestamp, u32),
}

impl Host {
    pub fn new(
        end: End,
        disk_number: u8,
        disk: SimDisk,
        format: FormatOptions,
        clock: Clock,
        options: ShardOptions,
        prng: Prng,
    ) -> Host {
        Host {
            end,
            node: format.node.of_disk(disk_number),
            disk_number,
            disk_id: format.disk,
            disk,
            format,
            wipes: 0,
            clock,
            power: Power::Killed,
            stopped: false,
            stopped_at: Timestamp::ZERO,
            jump: None,
            may_fail: false,
            hangs_for_ever: false,
            records_inputs: false,
            inputs: None,
            disk_full: false,
            kept: None,
            was_set_back: SetBack::Never,
            space_since: None,
            lost_full_disk: false,
            failed: None,
            boots: 0,
            older_boots: 0,
            rots_pages: true,
            headers_left: None,
            drops_messages_until: Timestamp::ZERO,
            start_writes_left: None,
            lost: BTreeSet::new(),
            found_damage: false,
            shard: None,
            options,
            prng,
            log_region: 0..0,
            table: 0..0,
            log_writes: VecDeque::new(),
            data_writes: VecDeque::new(),
            spoiling: None,
            has_spoiled_batch: false,
            passing: Vec::new(),
            damaged_blocks: BTreeMap::new(),
            backlog: Backlog::default(),
            completions: Vec::new(),
            waiting_since: Timestamp::ZERO,
            busy_until: Timestamp::ZERO,
            idle_steps: (Timestamp::ZERO, 0),
        }
    }

    /// The version of the protocol and of log entries that its process uses.
    pub fn version(&self) -> u16 {
        self.options.version
    }

    pub fn cluster(&self) -> ClusterId {
        self.format.cluster
    }

    /// The identifier under which its replicas are members of groups.
    pub fn shard_id(&self) -> NodeId {
        self.format.node
    }

    pub fn is_serving(&self) -> bool {
        self.shard.is_some() && !self.stopped && self.failed.is_none() && !self.hangs_for_ever
    }

    /// Whether its first disk was formatted while its clock was ahead, so that the next one has a lower boot epoch.
    pub fn had_clock_ahead(&self) -> bool {
        self.format.boot_epoch > BOOTS_MAX
    }

    fn has_events(&self) -> bool {
        !(self.backlog.is_empty() && self.completions.is_empty())
    }

    /// When the process steps next.
    pub fn next_step(&self) -> Option<Timestamp> {
        let shard = self.shard.as_ref().filter(|_| !self.stopped)?;
        let at = if self.has_events() { self.waiting_since } else { self.clock.when(shard.deadline()?) };
        Some(at.max(self.busy_until))
    }

    /// The host has power again, and its clock starts anew.
    pub fn power_on(&mut self, now: Timestamp) {
        if self.power == Power::Off {
            let shown = Timestamp(self.prng.below(BOOT_SHOWN_MAX));
            self.clock.reboot(now, shown);
            self.power = Power::Killed;
        }
    }

    /// Opens the shard. Returns false if power failed meanwhile.
    ///
    /// # Errors
    /// The disk's shard cannot be opened; the text has all causes.
    pub fn boot(&mut self, now: Timestamp) -> Result<bool, String> {
        assert!(self.shard.is_none() && self.failed.is_none(), "a process runs, or its disk has failed");
        self.boots += 1;
        self.options.version = if self.boots <= self.older_boots { PROTOCOL_VERSION_MIN } else { PROTOCOL_VERSION };
        // The upper half, so that the identifiers counted from it are never those of another host or boot.
        self.options.seed = u128::from(self.prng.next_u64()) << 64;
        let inputs =
            self.records_inputs.then(|| Inputs::new(self.options, self.disk.readable_image(), self.clock.read(now)));
        let device = CutDisk::new(&self.disk, self.start_writes_left.take().unwrap_or(u64::MAX - 1));
        let opened = Shard::open(self.options, &device, self.clock.read(now));
        let has_power = device.has_power();
        self.restore();
        if !has_power {
            return Ok(false);
        }
        let shard = opened.map_err(|error| chain(&error))?;
        self.log_region = shard.superblock().wal.start..shard.superblock().wal.end;
        let table = shard.superblock().chunks.start + BLOCK_BYTES as u64;
        self.table = table..table + 2 * BLOCK_BYTES as u64 * u64::from(self.format.groups_max);
        self.found_damage |= shard.report().log_damage.groups > 0;
        self.shard = Some(shard);
        self.inputs = inputs;
        if self.hangs_for_ever {
            self.disk.hang();
        }
        self.set_disk_full(self.disk_full);
        self.power = Power::On;
        self.busy_until = now;
        Ok(true)
    }

    /// Returns whether the image was taken.
    pub fn keep_image(&mut self, with_memory: bool) -> bool {
        let life = self.shard.as_ref().expect("only a running process knows the state of its disk").disk_life();
        let memory = if with_memory { self.copy_memory() } else { None };
        if memory.is_some() == with_memory {
            self.kept = Some(Kept { image: self.disk.image(), life, replicas: self.replicas(), memory });
        }
        self.kept.is_some()
    }

    /// The running replicas of volumes and of the catalogue.
    pub fn replica_reports(&self) -> Vec<ReplicaReport> {
        let Some(report) = self.shard.as_ref().map(Shard::report) else { return Vec::new() };
        report.volumes.into_iter().map(|volume| volume.replica).chain(report.metadata).collect()
    }

    /// From now on the disk is neither slow nor does it hang, unless it does so for ever.
    pub fn recover_disk(&mut self, now: Timestamp) {
        if !self.hangs_for_ever {
            self.disk.recover(now);
        }
    }

    /// The replicas of the host, also the damaged ones; none while its process does not run.
    pub fn replicas(&self) -> BTreeSet<ReplicaId> {
        let report = self.shard.as_ref().map(Shard::report);
        let replicas = report.iter().flat_map(|report| {
            let volumes = report.volumes.iter().map(|volume| &volume.replica);
            let damaged = report.damaged.iter().map(|(_, replica, _)| *replica);
            volumes.chain(&report.metadata).map(|replica| replica.replica).chain(damaged)
        });
        replicas.collect()
    }

    /// Rolls the disk back to an earlier state. Only while the host has no power.
    pub fn set_back(&mut self, image: Image) {
        self.disk.set_back(image);
        self.was_set_back = SetBack::Unnoticed;
        self.log_writes.clear();
        self.data_writes.clear();
        self.passing.clear();
    }

    /// Whether other data has taken the free space of its disk, or of the storage below the disk.
    pub fn lacks_space(&self) -> bool {
        self.disk_full || self.disk.is_full()
    }

    pub fn set_disk_full(&mut self, full: bool) {
        self.disk_full = full;
        self.record(|| Call::SetDiskFull(full));
        if let Some(shard) = &mut self.shard {
            shard.set_disk_full(full);
        }
    }

    /// Ends the process, and with `Power::Off` turns the host off.
    pub fn crash(&mut self, power: Power, mode: CrashMode) {
        self.shard = None;
        self.stopped = false;
        self.jump = None;
        self.power = power;
        self.backlog = Backlog::default();
        self.completions.clear();
        self.inputs = None;
        let torn = self.disk.crash(mode);
        self.note_damage(SectorFault::Torn, torn);
    }

    /// Whether the disk, or its contents, are no longer those that the host had at first.
    pub fn has_another_disk(&self) -> bool {
        self.wipes > 0 || self.was_set_back != SetBack::Never
    }

    /// Replaces the disk by an empty one. Only while the host has no power.
    ///
    /// # Errors
    /// The empty disk cannot be formatted.
    pub fn wipe(&mut self, disk: DiskId) -> Result<(), String> {
        assert!(self.shard.is_none(), "disks are changed without power");
        self.wipes += 1;
        self.disk_id = disk;
        let bytes = self.disk.len().map_err(|error| chain(&error))?;
        self.disk = SimDisk::new(self.prng.split("disk", self.wipes), DiskOptions::solid_state(bytes));
        self.disk.write_at(0, &vec![0; 1 << 20]).map_err(|error| chain(&error))?;
        let format = FormatOptions { disk, boot_epoch: self.wipes * BOOTS_MAX, ..self.format.clone() };
        Store::format(&self.disk, &format).map_err(|error| chain(&error))?;
        self.kept = None;
        self.log_writes.clear();
        self.data_writes.clear();
        self.spoiling = None;
        self.passing.clear();
        self.lost.clear();
        self.failed = None;
        self.may_fail = false;
        self.hangs_for_ever = false;
        Ok(())
    }

    /// Whether power has to fail while this operation is in flight.
    pub fn cuts_power(&mut self, op: &DeviceOp) -> bool {
        let Some(left) = &mut self.headers_left else { return false };
        match op {
            DeviceOp::Write { offset, .. } if self.table.contains(offset) => {}
            _ => return false,
        }
        let is_last = *left == 0;
        *left = left.saturating_sub(1);
        if is_last {
            self.headers_left = None;
        }
        is_last
    }

    pub fn submit(&mut self, now: Timestamp, op: DeviceOp) {
        if let DeviceOp::Write { offset, data, .. } = &op
            && self.log_region.contains(offset)
        {
            self.log_writes.push_back((*offset, data.len() as u64));
            if self.log_writes.len() > LOG_WRITES_KEPT {
                self.log_writes.pop_front();
            }
        }
        let op = match op {
            DeviceOp::Write { id, offset, data, durable: false } => {
                let (offset, data) = self.spoil(offset, data);
                DeviceOp::Write { id, offset, data, durable: false }
            }
            op => op,
        };
        self.disk.submit(now, op);
    }

    /// `bytes`: the data in the event.
    pub fn push(&mut self, now: Timestamp, event: Event, bytes: usize) {
        if self.shard.is_some() {
            if !self.has_events() {
                self.waiting_since = now;
            }
            match event {
                Event::Device { .. } => self.completions.push(event),
                event => self.backlog.push(event, bytes),
            }
        }
    }

    pub fn on_completion(&mut self, now: Timestamp, id: OpId, result: Result<Bytes, DeviceError>) {
        self.push(now, Event::Device { id, result }, 0);
    }

    /// Steps the shard with the events that arrived.
    ///
    /// # Errors
    /// The shard asks to be stepped again and again without a reason.
    pub fn step(&mut self, now: Timestamp) -> Result<Effects, String> {
        let mut events = self.backlog.take();
        events.append(&mut self.completions);
        let shown = self.clock.read(self.sampled_at(now, events.is_empty()));
        self.record(|| Call::Step(events.clone(), shown));
        let shard = self.shard.as_mut().expect("only a running process steps");
        if events.is_empty() {
            let second = Duration::from_secs(1);
            if now.since(self.idle_steps.0) >= second {
                self.idle_steps = (now, 0);
            }
            self.idle_steps.1 += 1;
            if self.idle_steps.1 > IDLE_STEPS_MAX {
                let deadline = shard.deadline();
                return Err(format!("{:?} spins: its deadline {deadline:?} does not pass", self.end));
            }
        }
        let count = events.len() as u32;
        let effects = shard.step(events, shown);
        self.busy_until = now + self.prng.duration(STEP_MIN, STEP_MAX) + STEP_MIN * count;
        if let Some(reason) = &effects.failed {
            self.failed = Some(reason.clone());
        }
        Ok(effects)
    }

    /// When the clock is read: after the last event was received.
    fn sampled_at(&self, now: Timestamp, empty: bool) -> Timestamp {
        if bugs::NOW_TAKEN_BEFORE_STOP.is_planted() && !empty { self.waiting_since } else { now }
    }
}

/// An error with its causes, in one line.
fn chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        text.push_str(": ");
        text.push_str(&error.to_string());
        cause = error.source();
    }
    text
}
