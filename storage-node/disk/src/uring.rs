//! A driver over io_uring: it has no thread, and submits all pending operations with one system call.
//!
//! A durable write with direct I/O is one operation, with `RWF_DSYNC`. The owner is woken once for it, and the kernel
//! leaves out the flush where the disk has FUA or no volatile cache. Its error does not show whether the write or the
//! flush lacked space, and a flush that fails may have lost other writes. So while others are not flushed, from the first
//! lack of space on, without direct I/O, and on a disk that other drivers write too, a durable write is a write and then
//! a data sync.
//!
//! A thread that waits in `epoll_wait` while it has operations in flight may get `EINTR`; that means no more than
//! [`Driver::is_ready`] does.
//!
//! Operations may end with `EAGAIN` or `EINTR` without a signal or a non-blocking request; operations on SCSI disks
//! were seen to. They are pushed again after a pause, which is an operation of the ring too.

use std::collections::VecDeque;
use std::io;
use std::os::fd::{AsRawFd, RawFd};
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use holdfast_storage_node_store::device::{failed_flush, is_out_of_space};
use holdfast_storage_node_store::ops::{AlignedBuffer, DeviceOp, OpId};
use holdfast_wire_uring::{Uring, User};
use io_uring::{opcode, squeue, types};

use crate::driver::{Completion, Driver, error_of};
use crate::event_fd::EventFd;
use crate::file::FileDevice;
use crate::patience::{Attempt, PAUSE, Patience};

/// Most operations in the kernel at a time; others wait in a queue. Fast disks reach their full rate with fewer.
const DEPTH: usize = 128;
/// The pause between two attempts. The kernel copies it when the operation is submitted.
static PAUSE_OF_KERNEL: types::Timespec = types::Timespec::new().nsec(PAUSE.subsec_nanos());
const _: () = assert!(PAUSE.as_secs() == 0);

pub struct UringDriver {
    ring: Uring,
    /// The owner submits the entries and waits for their completions, together with those of its sockets.
    is_shared: bool,
    device: Arc<FileDevice>,
    completed: EventFd,
    /// This driver has raised `completed` itself since it last cleared it.
    has_raised: bool,
    /// Operations in the kernel, indexed by their user data. A slot owns the memory that the kernel reads and writes.
    slots: Vec<Option<Slot>>,
    /// Indexes of the empty `slots`.
    free: Vec<usize>,
    /// Submitted operations for which no slot is free yet.
    queue: VecDeque<DeviceOp>,
    completions: Vec<Completion>,
    /// How durable writes begin while no other write is unflushed.
    durability: Durability,
    unflushed: Unflushed,
}

/// Whether a write that is not durable by itself may be in the disk's cache.
#[derive(Default)]
struct Unflushed {
    any: bool,
    in_flight: usize,
    /// The flush that began after all of them had completed.
    covered_by: Option<OpId>,
}

impl Unflushed {
    fn on_begun(&mut self, operation: &DeviceOp) {
        match operation {
            DeviceOp::Write { durable: false, .. } => {
                *self = Unflushed { any: true, in_flight: self.in_flight + 1, covered_by: None };
            }
            DeviceOp::Flush { id } if self.in_flight == 0 => self.covered_by = Some(*id),
            _ => {}
        }
    }

    /// After a flush that failed, the disk is not written any more.
    fn on_ended(&mut self, operation: &DeviceOp) {
        self.in_flight -= usize::from(matches!(operation, DeviceOp::Write { durable: false, .. }));
        self.any &= self.covered_by != Some(operation.id());
    }
}

/// How a write becomes durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Durability {
    /// With the write itself.
    Combined,
    /// With a data sync that follows it.
    Separate,
    /// It lacked space when it was combined, and is repeated without the flush. If that works, the flush has failed.
    InDoubt,
    /// The bytes are transferred, and the data sync is due or in progress.
    Syncing,
}

struct Slot {
    operation: DeviceOp,
    /// Where the operation begins in the file.
    position: u64,
    /// The buffer of a read.
    buffer: Option<AlignedBuffer>,
    /// Bytes transferred so far. The kernel may stop short; the rest is then requested with another entry.
    done: usize,
    /// `None` unless the operation is a durable write.
    durability: Option<Durability>,
    /// The entry in the kernel is the pause before the next attempt, not the operation itself.
    pausing: bool,
    patience: Patience,
}

impl UringDriver {
    /// Fails if the kernel has no io_uring, forbids it, or lacks an operation. The caller then uses threads.
    pub fn new(device: Arc<FileDevice>) -> io::Result<UringDriver> {
        let ring = Uring::new(&[opcode::Read::CODE, opcode::Write::CODE, opcode::Fsync::CODE, opcode::Timeout::CODE])?;
        let completed = EventFd::new()?;
        ring.notify(Some(completed.as_raw_fd()))?;
        Ok(UringDriver {
            ring,
            is_shared: false,
            durability: if device.is_direct() && !device.is_shared() {
                Durability::Combined
            } else {
                Durability::Separate
            },
            device,
            unflushed: Unflushed::default(),
            completed,
            has_raised: false,
            slots: (0..DEPTH).map(|_| None).collect(),
            free: (0..DEPTH).rev().collect(),
            queue: VecDeque::new(),
            completions: Vec::new(),
        })
    }

    /// Moves operations from the queue into the kernel while slots are free.
    fn pump(&mut self) {
        while let (Some(slot), false) = (self.free.last().copied(), self.queue.is_empty()) {
            let operation = self.queue.pop_front().expect("the queue is not empty");
            let position = match locate(&self.device, &operation) {
                Ok(position) => position,
                Err(error) => {
                    self.completions.push((operation.id(), Err(error_of(&operation, &error))));
                    self.raise();
                    continue;
                }
            };
            self.free.pop();
            self.unflushed.on_begun(&operation);
            let durability = if self.unflushed.any { Durability::Separate } else { self.durability };
            self.slots[slot] = Some(Slot { position, ..Slot::new(operation, durability) });
            self.push(slot);
        }
        self.enter();
    }

    fn push(&mut self, number: usize) {
        let slot = self.slots[number].as_mut().expect("only occupied slots are pushed");
        let file = match slot.operation {
            DeviceOp::Read { cached: true, .. } => self.device.cached_fd(),
            _ => self.device.as_raw_fd(),
        };
        let entry = slot.entry(types::Fd(file));
        // SAFETY: the entry's memory belongs to the slot, which is freed only when the kernel has completed it, and
        // the files stay open as long as `self.device`.
        unsafe { self.ring.push(User::Disk, number as u32, entry) };
    }

    fn enter(&mut self) {
        // If the kernel is short of memory or was interrupted, the event makes the owner take completions soon, which tries
        // again.
        if !self.is_shared && !self.ring.submit().expect("the kernel accepts the operations of a valid ring") {
            self.raise();
        }
    }

    fn raise(&mut self) {
        self.has_raised = true;
        self.completed.raise();
    }

    /// Takes completions out of the ring, and pushes the remaining steps of operations that are not finished.
    fn reap(&mut self) {
        let now = Instant::now();
        while let Some(entry) = self.ring.take(User::Disk) {
            let (number, result) = (entry.number as usize, entry.result);
            if lacks_space(result) {
                self.durability = Durability::Separate;
            }
            let slot = self.slots[number].as_mut().expect("the kernel completes only operations in flight");
            match slot.advance(result, self.device.path(), now) {
                None => self.push(number),
                Some(result) => {
                    let Slot { operation, buffer, .. } =
                        self.slots[number].take().expect("the slot is occupied, as checked above");
                    let result = result
                        .map(|()| buffer.map_or_else(Bytes::new, AlignedBuffer::into_bytes))
                        .map_err(|error| error_of(&operation, &self.device.explain(error)));
                    self.unflushed.on_ended(&operation);
                    self.completions.push((operation.id(), result));
                    self.free.push(number);
                }
            }
        }
    }
}

impl Slot {
    fn new(operation: DeviceOp, durability: Durability) -> Slot {
        let buffer = match &operation {
            DeviceOp::Read { length, .. } => Some(AlignedBuffer::with_capacity(*length as usize)),
            DeviceOp::Write { .. } | DeviceOp::Flush { .. } => None,
        };
        let durability = matches!(operation, DeviceOp::Write { durable: true, .. }).then_some(durability);
        Slot { operation, position: 0, buffer, done: 0, durability, pausing: false, patience: Patience::default() }
    }

    fn entry(&mut self, file: types::Fd) -> squeue::Entry {
        let (done, rest) = (self.done, self.length() - self.done);
        // Lengths come from 32-bit fields and from batches; both are below 4 GiB.
        let rest = rest as u32;
        let sync = || opcode::Fsync::new(file).flags(types::FsyncFlags::DATASYNC).build();
        if self.pausing {
            return opcode::Timeout::new(&PAUSE_OF_KERNEL).build();
        }
        match &self.operation {
            DeviceOp::Read { .. } => {
                let to = self.buffer.as_mut().expect("a read has a buffer").memory().wrapping_add(done);
                opcode::Read::new(file, to, rest).offset(self.position + done as u64).build()
            }
            DeviceOp::Write { .. } if self.is_syncing() => sync(),
            DeviceOp::Write { data, .. } => {
                let from = data[done..].as_ptr();
                let flags = if self.durability == Some(Durability::Combined) { libc::RWF_DSYNC } else { 0 };
                opcode::Write::new(file, from, rest).offset(self.position + done as u64).rw_flags(flags).build()
            }
            DeviceOp::Flush { .. } => sync(),
        }
    }

    fn is_syncing(&self) -> bool {
        self.durability == Some(Durability::Syncing)
    }

    fn length(&self) -> usize {
        match &self.operation {
            DeviceOp::Read { length, .. } => *length as usize,
            DeviceOp::Write { data, .. } => data.len(),
            DeviceOp::Flush { .. } => 0,
        }
    }

    fn attempt(&self) -> Attempt {
        match &self.operation {
            DeviceOp::Read { .. } => Attempt::Read,
            DeviceOp::Write { .. } if !self.is_syncing() => Attempt::Write,
            DeviceOp::Write { .. } | DeviceOp::Flush { .. } => Attempt::Flush,
        }
    }

    /// Processes one completion. `None`: the operation needs another entry.
    fn advance(&mut self, result: i32, device: &Path, now: Instant) -> Option<io::Result<()>> {
        if std::mem::take(&mut self.pausing) {
            // The pause is over, whatever its result.
            return None;
        }
        if lacks_space(result) && self.durability == Some(Durability::Combined) {
            self.durability = Some(Durability::InDoubt);
            return None;
        }
        if result < 0 {
            let error = io::Error::from_raw_os_error(-result);
            self.pausing = self.patience.should_retry(device, self.attempt(), &error, now);
            let error = if self.is_syncing() { failed_flush(error) } else { error };
            return if self.pausing { None } else { Some(Err(error)) };
        }
        self.patience = Patience::default();
        let moved = result as usize;
        self.done += moved;
        if self.done < self.length() {
            return if moved == 0 { Some(Err(io::Error::from(io::ErrorKind::UnexpectedEof))) } else { None };
        }
        if let Some(buffer) = &mut self.buffer {
            // SAFETY: the kernel has filled `done` bytes from the start of the buffer.
            unsafe { buffer.set_filled(self.done) };
        }
        match self.durability {
            Some(Durability::Separate) => {
                self.durability = Some(Durability::Syncing);
                None
            }
            Some(Durability::InDoubt) => Some(Err(failed_flush(io::Error::from_raw_os_error(libc::ENOSPC)))),
            Some(Durability::Combined | Durability::Syncing) | None => Some(Ok(())),
        }
    }
}

/// Refuses an operation beyond the end of the device: the kernel would perform it in the part that follows.
fn locate(device: &FileDevice, operation: &DeviceOp) -> io::Result<u64> {
    match operation {
        DeviceOp::Read { offset, length, .. } => device.locate(*offset, *length as usize),
        DeviceOp::Write { offset, data, .. } => device.locate(*offset, data.len()),
        DeviceOp::Flush { .. } => Ok(0),
    }
}

fn lacks_space(result: i32) -> bool {
    result < 0 && is_out_of_space(&io::Error::from_raw_os_error(-result))
}

impl Driver for UringDriver {
    fn submit(&mut self, operations: &mut Vec<DeviceOp>) {
        self.queue.extend(operations.drain(..));
        self.pump();
    }

    fn take_completions(&mut self, completions: &mut Vec<Completion>) {
        // Cleared before taking: a completion that comes between raises it again.
        if std::mem::take(&mut self.has_raised) || !self.is_shared {
            self.completed.clear();
        }
        self.reap();
        self.pump();
        completions.append(&mut self.completions);
    }

    fn is_ready(&mut self) -> bool {
        self.ring.has_completion(User::Disk)
    }

    fn fd(&self) -> RawFd {
        self.completed.as_raw_fd()
    }

    fn share_uring(&mut self) -> Option<Uring> {
        self.is_shared = self.is_shared || self.ring.suits_sockets() && self.ring.notify(None).is_ok();
        self.is_shared.then(|| self.ring.clone())
    }
}

impl Drop for UringDriver {
    fn drop(&mut self) {
        self.queue.clear();
        self.reap();
        while self.free.len() < DEPTH {
            if self.ring.wait(1, None).is_err() {
                // The kernel may still use the memory, so it is leaked rather than freed.
                return std::mem::forget(std::mem::take(&mut self.slots));
            }
            self.reap();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn advance(slot: &mut Slot, result: i32) -> Option<bool> {
        slot.advance(result, Path::new("/dev/disk"), Instant::now()).map(|result| result.is_ok())
    }

    fn an_operation_is_retried_until_accepted() {
        for error in [libc::EAGAIN, libc::EINTR] {
            let data = AlignedBuffer::zeroed(8192).into();
            let mut write =
                Slot::new(DeviceOp::Write { id: OpId(0), offset: 0, data, durable: true }, Durability::Separate);
            assert_eq!(advance(&mut write, 4096), None, "the kernel stopped short");
            for step in ["the rest of the write", "the flush behind it"] {
                assert_eq!(advance(&mut write, -error), None, "{step}");
                assert!(write.pausing);
                assert_eq!(advance(&mut write, -libc::ETIME), None);
                assert!(!write.pausing && write.done == if write.is_syncing() { 8192 } else { 4096 });
                if !write.is_syncing() {
                    assert_eq!(advance(&mut write, 4096), None);
                }
            }
            assert_eq!(advance(&mut write, 0), Some(true));
        }
        let mut flush = Slot::new(DeviceOp::Flush { id: OpId(0) }, Durability::Combined);
        assert_eq!(advance(&mut flush, -libc::EIO), Some(false), "the content of the disk is not known now");
    }

    #[test]
    fn a_busy_kernel_does_not_fail_an_operation() {
        an_operation_is_retried_until_accepted();
    }

    #[cfg(debug_assertions)]
    #[test]
    fn a_planted_fault_of_a_busy_kernel_is_found() {
        use holdfast_testkit_planted::plant;

        use crate::bugs;

        plant(Some(bugs::BUSY_KERNEL_FAILS_DISK));
        let failure = std::panic::catch_unwind(an_operation_is_retried_until_accepted);
        plant(None);
        failure.expect_err("the bug is not found");
    }

    /// The kernel runs the pause first, then the operation.
    #[test]
    fn an_operation_is_performed_after_a_pause() {
        let directory = tempfile::tempdir().unwrap();
        let device = FileDevice::create(&directory.path().join("disk"), 1 << 20).unwrap();
        // Another test reports a kernel that forbids io_uring.
        let Ok(mut driver) = UringDriver::new(Arc::new(device)) else { return };
        let number = driver.free.pop().unwrap();
        let mut slot = Slot::new(DeviceOp::Flush { id: OpId(7) }, Durability::Combined);
        assert_eq!(advance(&mut slot, -libc::EAGAIN), None);
        driver.slots[number] = Some(slot);
        driver.push(number);
        while driver.completions.is_empty() {
            driver.ring.wait(1, None).unwrap();
            driver.reap();
        }
        assert_eq!(driver.completions, [(OpId(7), Ok(Bytes::new()))]);
    }

    #[test]
    fn a_write_is_unflushed_until_a_flush_that_began_after_it_has_ended() {
        let write =
            DeviceOp::Write { id: OpId(0), offset: 0, data: AlignedBuffer::zeroed(4096).into(), durable: false };
        let flush = DeviceOp::Flush { id: OpId(1) };
        // A capital letter begins the operation, and a small one ends it.
        for (history, expected) in [("", false), ("Ww", true), ("WwFf", false), ("WFwf", true), ("WwFWwf", true)] {
            let mut unflushed = Unflushed::default();
            for step in history.chars() {
                let operation = if step.eq_ignore_ascii_case(&'w') { &write } else { &flush };
                if step.is_uppercase() { unflushed.on_begun(operation) } else { unflushed.on_ended(operation) }
            }
            assert_eq!(unflushed.any, expected, "{history}");
        }
    }

    #[test]
    fn a_sync_without_space_is_not_a_refused_write() {
        let (full, written) = (-libc::ENOSPC, 4096);
        for (durability, results, is_refusal) in [
            (Durability::Separate, &[full][..], true),
            (Durability::Separate, &[written, full], false),
            (Durability::Combined, &[full, full], true),
            (Durability::Combined, &[full, written], false),
        ] {
            let data = AlignedBuffer::zeroed(4096).into();
            let mut slot = Slot::new(DeviceOp::Write { id: OpId(1), offset: 0, data, durable: true }, durability);
            let mut ends = results.iter().map(|result| slot.advance(*result, Path::new("/dev/disk"), Instant::now()));
            let error = ends.find_map(|end| end).unwrap().unwrap_err();
            assert_eq!((is_out_of_space(&error), ends.len()), (is_refusal, 0), "{durability:?} {results:?}");
        }
    }
}
