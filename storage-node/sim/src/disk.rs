//! A simulated disk: accepts the store's operations as data, completes them in simulated time, and fails as disks do.
//!
//! What it is: `Media` behind a queue without order, as devices have. Operations take effect when they complete; a
//! crash before that leaves any part of a write. Formatting and opening block, and use the disk as a [`Device`]; their
//! operations take no time, and faults of the media apply. What it is not: a file, a driver, or a model of a real
//! device's speed. Who drives it: the simulation's loop.
//!
//! Invariants: after [`SimDisk::crash`] everything that a completed flush covered still exists (unless a fault was
//! injected into it), and no operation submitted before the crash completes any more. The same calls with the same
//! generator give the same completions and the same bytes.

mod cut;
mod media;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use holdfast_storage_node_store::device::{BLOCK_BYTES, Device, check_range};
use holdfast_storage_node_store::ops::{AlignedBuffer, DeviceError, DeviceOp, OpId};
use holdfast_testkit_random::Prng;
use holdfast_types::time::Timestamp;

pub use self::cut::CutDisk;
pub use self::media::CrashMode;
use self::media::{Mark, Media};
use crate::latency::Latency;

/// Most operations in flight on one disk. The store's own limit is far lower: more would be a bug in the store.
pub const IN_FLIGHT_MAX: usize = 1 << 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskOptions {
    /// A multiple of 4096.
    pub bytes: u64,
    pub read: Latency,
    pub write: Latency,
    pub flush: Latency,
    /// Blocks that were never written contain old bytes instead of zeroes.
    pub used: bool,
}

impl DiskOptions {
    /// Latencies of a data-centre solid-state disk, with its rare pauses.
    pub const fn solid_state(bytes: u64) -> DiskOptions {
        let micros = Duration::from_micros;
        DiskOptions {
            bytes,
            read: Latency::uniform(micros(60), micros(120)).with_tail(1000, Duration::from_millis(5)),
            write: Latency::uniform(micros(10), micros(40)).with_tail(1000, Duration::from_millis(5)),
            flush: Latency::uniform(micros(20), micros(400)).with_tail(5000, Duration::from_millis(30)),
            used: true,
        }
    }
}

/// A fault of the next operation of its kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    ReadError,
    /// The bytes come from another place of the disk, without an error.
    MisdirectedRead,
    WriteError,
    /// Completes without an error and changes nothing.
    LostWrite,
    /// Completes without an error and writes to another place.
    MisdirectedWrite,
    /// After a crash, nothing that the flush should have covered is on the disk.
    FlushError,
}

/// Damage of blocks that causes no error when it happens.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SectorFault {
    /// A crash left some sectors of a write and not the others.
    Torn,
    /// A write completed without an error and changed nothing.
    Lost,
    /// A write completed without an error and went to another place.
    Misdirected,
    /// They contain other bytes than were written.
    Corrupt,
    /// They cannot be read any more.
    Unreadable,
}

impl SectorFault {
    pub const ALL: [SectorFault; 5] =
        [SectorFault::Torn, SectorFault::Lost, SectorFault::Misdirected, SectorFault::Corrupt, SectorFault::Unreadable];
}

/// What happened so far; a run without any faults proves nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct Statistics {
    pub reads: u64,
    pub writes: u64,
    pub flushes: u64,
    /// Faults of [`SimDisk::inject`] that took effect, reads of damaged media, and writes refused because the disk was
    /// full.
    pub faults: u64,
    pub crashes: u64,
    /// Writes in flight at a crash.
    pub interrupted: u64,
}

#[derive(Debug)]
pub struct SimDisk {
    prng: Prng,
    options: DiskOptions,
    /// [`Device`] requires that threads can share it; the simulation has only one.
    media: Mutex<Media>,
    /// By time of completion, then by order of submission.
    in_flight: BTreeMap<(Timestamp, u64), InFlight>,
    /// Submitted while the disk hung, in order.
    hung: Option<VecDeque<DeviceOp>>,
    next: u64,
    slowness: u32,
    /// Added to every flush. Its cause is outside of the host, so it outlasts a crash.
    flush_delay: Duration,
    /// Reads that touch one of these blocks take this much longer.
    slow_reads: (BTreeSet<u64>, Duration),
    full: bool,
    faults: Vec<Fault>,
    statistics: Statistics,
}

/// The contents of a disk at some time.
pub struct Image(Media);

#[derive(Debug)]
struct InFlight {
    op: DeviceOp,
    /// What had completed when the operation was submitted: what a flush must cover.
    mark: Mark,
}

impl SimDisk {
    pub fn new(mut prng: Prng, options: DiskOptions) -> SimDisk {
        assert!(options.bytes.is_multiple_of(BLOCK_BYTES as u64), "whole blocks");
        let garbage = if options.used { prng.next_u64() | 1 } else { 0 };
        SimDisk {
            prng,
            options,
            media: Mutex::new(Media::new(garbage)),
            in_flight: BTreeMap::new(),
            hung: None,
            next: 0,
            slowness: 1,
            flush_delay: Duration::ZERO,
            slow_reads: (BTreeSet::new(), Duration::ZERO),
            full: false,
            faults: Vec::new(),
            statistics: Statistics::default(),
        }
    }

    pub fn options(&self) -> DiskOptions {
        self.options
    }

    pub fn statistics(&self) -> Statistics {
        self.statistics
    }

    pub fn in_flight(&self) -> usize {
        self.in_flight.len() + self.hung.as_ref().map_or(0, VecDeque::len)
    }

    /// 512-byte sectors that a crash now may lose.
    pub fn volatile_sectors(&self) -> usize {
        self.media().volatile_sectors()
    }

    /// When the next operation completes; `None` also while the disk hangs.
    pub fn next_completion(&self) -> Option<Timestamp> {
        if self.hung.is_some() {
            return None;
        }
        self.in_flight.first_key_value().map(|((at, _), _)| *at)
    }

    /// # Panics
    /// If the operation is not aligned or lies beyond the end: the store must not submit that.
    pub fn submit(&mut self, now: Timestamp, op: DeviceOp) {
        let (offset, length) = match &op {
            DeviceOp::Read { offset, length, .. } => (*offset, *length as usize),
            DeviceOp::Write { offset, data, .. } => (*offset, data.len()),
            DeviceOp::Flush { .. } => (0, 0),
        };
        check_range(offset, length, self.options.bytes).unwrap_or_else(|error| panic!("{op:?}: {error}"));
        assert!(self.in_flight() < IN_FLIGHT_MAX, "too many operations in flight");
        match &mut self.hung {
            Some(waiting) => waiting.push_back(op),
            None => self.start(now, op),
        }
    }

    /// The next operation that has completed by `now`.
    pub fn complete(&mut self, now: Timestamp) -> Option<(OpId, Result<Bytes, DeviceError>)> {
        if self.next_completion()? > now {
            return None;
        }
        let (_, InFlight { op, mark }) = self.in_flight.pop_first()?;
        let id = op.id();
        let result = match op {
            DeviceOp::Read { offset, length, .. } => self.read(offset, length),
            DeviceOp::Write { offset, data, durable, .. } => self.write(offset, &data, durable),
            DeviceOp::Flush { .. } => self.flush(mark),
        };
        Some((id, result))
    }

    /// The next operation of the fault's kind fails in that way. Several faults of a kind apply to as many operations.
    pub fn inject(&mut self, fault: Fault) {
        self.faults.push(fault);
    }

    /// Multiplies latencies from now on; 1 is normal.
    pub fn set_slowness(&mut self, factor: u32) {
        self.slowness = factor.max(1);
    }

    /// Makes every flush take this much longer from now on, as on a throttled disk of a cloud.
    pub fn set_flush_delay(&mut self, delay: Duration) {
        self.flush_delay = delay;
    }

    /// Makes reads of these blocks, given by their offsets, take this much longer, like a disk that tries a sector
    /// again and again. Returns whether there are any.
    pub fn set_slow_reads(&mut self, blocks: BTreeSet<u64>, latency: Duration) -> bool {
        self.slow_reads = (blocks, latency);
        !self.slow_reads.0.is_empty()
    }

    /// From now on the disk is neither slow nor does it hang.
    pub fn recover(&mut self, now: Timestamp) {
        self.slowness = 1;
        self.slow_reads.0.clear();
        self.resume(now);
    }

    /// Nothing completes until [`SimDisk::resume`].
    pub fn hang(&mut self) {
        self.hung.get_or_insert_default();
    }

    /// Operations in flight continue; nothing completes before `now`.
    pub fn resume(&mut self, now: Timestamp) {
        for op in self.hung.take().unwrap_or_default() {
            self.start(now, op);
        }
        for ((at, number), operation) in std::mem::take(&mut self.in_flight) {
            self.in_flight.insert((at.max(now), number), operation);
        }
    }

    /// While full, writes to places never written before are refused, as on a sparse file.
    pub fn set_full(&mut self, full: bool) {
        self.full = full;
    }

    pub fn is_full(&self) -> bool {
        self.full
    }

    /// What the disk would contain if power failed now and nothing were lost.
    pub fn image(&self) -> Image {
        let mut media = self.media().clone();
        media.crash(CrashMode::KeepAll, &mut Prng::new(0));
        Image(media)
    }

    /// What a read returns now, also where that is not durable.
    pub fn readable_image(&self) -> Image {
        Image(self.media().clone())
    }

    /// Restores what this disk, or another one, contained at that time. Only without power.
    pub fn set_back(&mut self, Image(media): Image) {
        assert_eq!(self.in_flight(), 0, "the host has power");
        *self.media() = media;
    }

    /// Corrupts the sectors in `[offset, offset + length)` until they are written again; only whole sectors.
    pub fn corrupt(&mut self, offset: u64, length: u64) {
        let SimDisk { media, prng, .. } = self;
        media.get_mut().unwrap_or_else(PoisonError::into_inner).corrupt(offset, length, prng);
    }

    /// The sectors cannot be read until they are written again.
    pub fn make_unreadable(&mut self, offset: u64, length: u64) {
        self.media().make_unreadable(offset, length);
    }

    /// Undoes corruption and read errors: the range is as it was last written.
    pub fn restore(&mut self, offset: u64, length: u64) {
        self.media().restore(offset, length);
    }

    /// Power fails and returns: operations in flight are lost, and a write among them may be on the disk in part.
    /// Returns how many blocks were torn.
    pub fn crash(&mut self, mode: CrashMode) -> u64 {
        self.statistics.crashes += 1;
        let mut interrupted: Vec<DeviceOp> = std::mem::take(&mut self.in_flight).into_values().map(|o| o.op).collect();
        interrupted.extend(self.hung.take().into_iter().flatten());
        self.prng.shuffle(&mut interrupted);
        let SimDisk { media, prng, statistics, .. } = self;
        let media = media.get_mut().unwrap_or_else(PoisonError::into_inner);
        for op in interrupted {
            if let DeviceOp::Write { offset, data, .. } = op {
                statistics.interrupted += 1;
                media.write(offset, &data);
            }
        }
        let torn = media.crash(mode, prng);
        self.faults.clear();
        self.slowness = 1;
        self.slow_reads.0.clear();
        torn
    }

    fn media(&self) -> MutexGuard<'_, Media> {
        self.media.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn start(&mut self, now: Timestamp, op: DeviceOp) {
        let (slow, tried_for) = &self.slow_reads;
        // These times do not depend on what else slows the disk down.
        let delay = match &op {
            DeviceOp::Read { offset, length, .. }
                if slow.range(*offset..*offset + u64::from(*length)).next().is_some() =>
            {
                *tried_for
            }
            DeviceOp::Write { durable: true, .. } | DeviceOp::Flush { .. } => self.flush_delay,
            _ => Duration::ZERO,
        };
        let latency = match &op {
            DeviceOp::Read { .. } => self.options.read.draw(&mut self.prng),
            DeviceOp::Write { durable: false, .. } => self.options.write.draw(&mut self.prng),
            DeviceOp::Write { durable: true, .. } => {
                self.options.write.draw(&mut self.prng) + self.options.flush.draw(&mut self.prng)
            }
            DeviceOp::Flush { .. } => self.options.flush.draw(&mut self.prng),
        };
        let mark = self.media().mark();
        self.in_flight.insert((now + latency * self.slowness + delay, self.next), InFlight { op, mark });
        self.next += 1;
    }

    fn read(&mut self, offset: u64, length: u32) -> Result<Bytes, DeviceError> {
        self.statistics.reads += 1;
        let failed = |reason: String| DeviceError::Read { offset, length: u64::from(length), reason };
        if self.strikes(Fault::ReadError) {
            return Err(failed("injected".to_owned()));
        }
        let from =
            if self.strikes(Fault::MisdirectedRead) { self.elsewhere(offset, u64::from(length)) } else { offset };
        let mut buffer = AlignedBuffer::zeroed(length as usize);
        let read = self.media().read(from, &mut buffer);
        match read {
            Ok(()) => Ok(buffer.into_bytes()),
            Err(sector) => {
                self.statistics.faults += 1;
                Err(failed(format!("sector {sector} is unreadable")))
            }
        }
    }

    fn write(&mut self, offset: u64, data: &[u8], durable: bool) -> Result<Bytes, DeviceError> {
        self.statistics.writes += 1;
        let length = data.len() as u64;
        let failed = |reason: &str| DeviceError::Write { offset, length, reason: reason.to_owned() };
        if self.strikes(Fault::WriteError) {
            // After an error the range may contain anything: here a prefix of whole sectors, not durable.
            let landed = self.prng.between(0, length / media::SECTOR) * media::SECTOR;
            self.media().write(offset, &data[..landed as usize]);
            return Err(failed("injected"));
        }
        if self.full && !self.media().is_allocated(offset, length) {
            self.statistics.faults += 1;
            let reason = "no space left on device".to_owned();
            return Err(DeviceError::NoSpaceBelow { offset, length, reason });
        }
        if self.strikes(Fault::LostWrite) {
            return Ok(Bytes::new());
        }
        let to = if self.strikes(Fault::MisdirectedWrite) { self.elsewhere(offset, length) } else { offset };
        if durable {
            self.media().write_durable(to, data);
        } else {
            self.media().write(to, data);
        }
        Ok(Bytes::new())
    }

    fn flush(&mut self, mark: Mark) -> Result<Bytes, DeviceError> {
        self.statistics.flushes += 1;
        if self.strikes(Fault::FlushError) {
            self.media().doom(mark);
            return Err(DeviceError::Flush { reason: "injected".to_owned() });
        }
        self.media().flush(mark);
        Ok(Bytes::new())
    }

    /// Whether the fault was waiting for this operation.
    fn strikes(&mut self, fault: Fault) -> bool {
        let Some(at) = self.faults.iter().position(|waiting| *waiting == fault) else { return false };
        self.faults.remove(at);
        self.statistics.faults += 1;
        true
    }

    /// Another aligned place with space for the length, or the same one if the disk has only one.
    fn elsewhere(&mut self, offset: u64, length: u64) -> u64 {
        let block = BLOCK_BYTES as u64;
        let places = (self.options.bytes - length) / block + 1;
        let other = self.prng.below(places) * block;
        if other != offset { other } else { (offset + block) % (places * block) }
    }
}

impl Device for SimDisk {
    fn len(&self) -> io::Result<u64> {
        Ok(self.options.bytes)
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        check_range(offset, buffer.len(), self.options.bytes)?;
        self.media().read(offset, buffer).map_err(|sector| io::Error::other(format!("sector {sector} is unreadable")))
    }

    fn write_at(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        check_range(offset, data.len(), self.options.bytes)?;
        self.media().write(offset, data);
        Ok(())
    }

    fn flush(&self) -> io::Result<()> {
        let mut media = self.media();
        let mark = media.mark();
        media.flush(mark);
        Ok(())
    }
}

#[cfg(test)]
mod tests;
