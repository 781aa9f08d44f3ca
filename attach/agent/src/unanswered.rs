//! [`Unanswered`]: the requests of a device that have no reply yet, in memory that outlives the agent.
//!
//! From Linux 6.9 on, the kernel sends unanswered requests again to the next agent. An earlier one does not: a request
//! that only a dead agent has read would wait for ever. For such a kernel the agent keeps the unanswered requests in a
//! memory file. The keeper has its descriptor too, and the next agent reads them there.
//!
//! The file begins with a page that says how it is divided. Then comes the place to which the kernel copies each
//! request, and after that the slots, each as long as that place. A request begins with its length (`struct
//! fuse_in_header`), which is never 0. So a slot whose first four bytes are 0 is free.
//!
//! Invariants:
//! 1. A request that the agent has read and not answered is in a slot or, if it is the last one that was read, where the
//!    kernel copied it.
//! 2. The length of a request is written after the rest of it, and removed after its reply was written. An agent that
//!    dies in between leaves a request that was answered. Only the last one can be in that state, and it is repeated
//!    before a later one is read, so repeating it changes nothing.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::atomic::{Ordering, compiler_fence};

use bytes::Bytes;
use memmap2::MmapMut;
use rustix::fs::{FallocateFlags, MemfdFlags};

use crate::sys;

/// The longest write and the headers before it; the kernel requires a buffer that fits both.
pub(crate) const REQUEST_BYTES: usize = holdfast_types::block::REQUEST_BYTES_MAX as usize + 4096;
/// The kernel has at most 256 asynchronous requests in flight, and some from threads that wait for theirs.
const SLOTS: usize = 320;
const HEADER_BYTES: usize = 4096;
/// Where the kernel copies each request.
const INCOMING: Range<usize> = HEADER_BYTES..HEADER_BYTES + REQUEST_BYTES;
const FILE_BYTES: usize = HEADER_BYTES + (1 + SLOTS) * REQUEST_BYTES;
/// The first bytes of the file: a name, a version, and how the file is divided.
const HEADER: [u64; 4] = [u64::from_le_bytes(*b"HFREQSTS"), 1, REQUEST_BYTES as u64, SLOTS as u64];
/// Memory that a free slot keeps; most requests need no more.
const SLOT_BYTES_KEPT: usize = 16 << 10;

pub(crate) struct Unanswered {
    file: File,
    memory: MmapMut,
    /// The slots without a request. The lowest is used first, so that few of them ever need memory.
    free: BTreeSet<usize>,
    /// The slot of each request, by the kernel's number.
    kept: BTreeMap<u64, usize>,
}

impl Unanswered {
    pub fn create() -> io::Result<Unanswered> {
        let file = File::from(rustix::fs::memfd_create("holdfast-requests", MemfdFlags::CLOEXEC)?);
        file.set_len(FILE_BYTES as u64)?;
        let mut unanswered = Unanswered::map(file)?;
        for (field, value) in unanswered.memory[..HEADER_BYTES].as_chunks_mut().0.iter_mut().zip(HEADER) {
            *field = value.to_le_bytes();
        }
        unanswered.free = (0..SLOTS).collect();
        Ok(unanswered)
    }

    /// Opens what an earlier agent has left; returns its unanswered requests too, the oldest first.
    pub fn open(file: OwnedFd) -> io::Result<(Unanswered, VecDeque<Bytes>)> {
        let invalid = |detail: &str| io::Error::new(io::ErrorKind::InvalidData, detail.to_owned());
        let file = File::from(file);
        if file.metadata()?.len() != FILE_BYTES as u64 {
            return Err(invalid("the memory file with its requests has an unknown length"));
        }
        let mut unanswered = Unanswered::map(file)?;
        let (fields, _) = unanswered.memory[..HEADER_BYTES].as_chunks::<8>();
        if fields.iter().zip(HEADER).any(|(field, value)| *field != value.to_le_bytes()) {
            return Err(invalid("the memory file with its requests has an unknown format"));
        }
        let mut requests = BTreeMap::new();
        for place in 0..=SLOTS {
            // The first place is where the kernel copies requests.
            let slot = place.checked_sub(1);
            let bytes = &unanswered.memory[slot.map_or(INCOMING, slot_range)];
            let length = length_of(bytes);
            if length == 0 {
                unanswered.free.extend(slot);
                continue;
            }
            if !(16..=REQUEST_BYTES).contains(&length) {
                return Err(invalid("the memory file has a request of an impossible length"));
            }
            let request = Bytes::copy_from_slice(&bytes[..length]);
            let number = number_of(&request);
            requests.insert(number, request);
            unanswered.kept.extend(slot.map(|slot| (number, slot)));
        }
        Ok((unanswered, requests.into_values().collect()))
    }

    fn map(file: File) -> io::Result<Unanswered> {
        let mut memory = sys::map_shared(&file)?;
        sys::make_resident(&mut memory[INCOMING]);
        Ok(Unanswered { file, memory, free: BTreeSet::new(), kept: BTreeMap::new() })
    }

    pub fn descriptor(&self) -> BorrowedFd<'_> {
        self.file.as_fd()
    }

    /// Whether another request can be kept.
    pub fn has_space(&self) -> bool {
        !self.free.is_empty()
    }

    /// Where the kernel copies the next request. The last one must be kept or answered.
    pub fn incoming(&mut self) -> &mut [u8] {
        let incoming = &mut self.memory[INCOMING];
        incoming[..4].fill(0);
        compiler_fence(Ordering::SeqCst);
        incoming
    }

    /// Keeps the request until [`Unanswered::release`]. The caller has checked [`Unanswered::has_space`].
    pub fn keep(&mut self, request: &[u8]) {
        let number = number_of(request);
        if self.kept.contains_key(&number) {
            return;
        }
        let slot = self.free.pop_first().expect("the caller checks the space before it reads a request");
        let place = &mut self.memory[slot_range(slot)];
        place[4..request.len()].copy_from_slice(&request[4..]);
        compiler_fence(Ordering::SeqCst);
        place[..4].copy_from_slice(&request[..4]);
        self.kept.insert(number, slot);
    }

    /// The request has been answered.
    pub fn release(&mut self, number: u64) {
        let Some(slot) = self.kept.remove(&number) else { return };
        let range = slot_range(slot);
        let place = &mut self.memory[range.clone()];
        let length = length_of(place);
        place[..4].fill(0);
        self.free.insert(slot);
        if length > SLOT_BYTES_KEPT {
            let (from, rest) = (range.start + SLOT_BYTES_KEPT, REQUEST_BYTES - SLOT_BYTES_KEPT);
            let punch = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
            if let Err(error) = rustix::fs::fallocate(&self.file, punch, from as u64, rest as u64) {
                tracing::debug!(%error, "failed to give back the memory of a request");
            }
        }
    }
}

/// The length of the request at this place: `len` in `struct fuse_in_header`.
fn length_of(place: &[u8]) -> usize {
    u32::from_le_bytes([place[0], place[1], place[2], place[3]]) as usize
}

fn slot_range(slot: usize) -> Range<usize> {
    let start = HEADER_BYTES + (1 + slot) * REQUEST_BYTES;
    start..start + REQUEST_BYTES
}

/// The kernel's number of a request: `unique` in `struct fuse_in_header`.
fn number_of(request: &[u8]) -> u64 {
    let mut number = [0; 8];
    number.copy_from_slice(&request[8..16]);
    u64::from_le_bytes(number)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(number: u64, length: usize) -> Vec<u8> {
        let mut request = vec![number as u8; length];
        request[..4].copy_from_slice(&(length as u32).to_le_bytes());
        request[8..16].copy_from_slice(&number.to_le_bytes());
        request
    }

    /// What the next agent gets if this one dies now.
    fn left(unanswered: &Unanswered) -> Vec<Vec<u8>> {
        let file = unanswered.descriptor().try_clone_to_owned().unwrap();
        Unanswered::open(file).unwrap().1.into_iter().map(|request| request.to_vec()).collect()
    }

    #[test]
    fn exactly_the_unanswered_requests_are_left_in_the_order_of_the_kernel() {
        let mut unanswered = Unanswered::create().unwrap();
        assert_eq!(left(&unanswered), Vec::<Vec<u8>>::new());
        let (first, long, last) = (request(2, 80), request(4, REQUEST_BYTES), request(6, 4096));
        for request in [&long, &first, &last] {
            unanswered.incoming()[..request.len()].copy_from_slice(request);
            unanswered.keep(request);
        }
        assert_eq!(left(&unanswered), [first.clone(), long, last.clone()]);
        unanswered.release(4);
        unanswered.incoming();
        assert_eq!(left(&unanswered), [first, last]);
        unanswered.release(2);
        unanswered.release(6);
        unanswered.release(8);
        assert_eq!(left(&unanswered), Vec::<Vec<u8>>::new());
        assert_eq!(unanswered.free.len(), SLOTS);
    }

    #[test]
    fn a_request_that_the_agent_has_read_and_not_kept_is_left() {
        let mut unanswered = Unanswered::create().unwrap();
        let request = request(9, 200);
        unanswered.incoming()[..200].copy_from_slice(&request);
        assert_eq!(left(&unanswered), [request]);
    }

    #[test]
    fn the_next_agent_answers_and_keeps_in_the_same_file() {
        let mut first = Unanswered::create().unwrap();
        first.keep(&request(1, 80));
        first.keep(&request(2, 80));
        let (mut second, requests) = Unanswered::open(first.descriptor().try_clone_to_owned().unwrap()).unwrap();
        drop(first);
        assert_eq!(requests.len(), 2);
        second.release(1);
        second.keep(&request(3, 80));
        assert_eq!(left(&second), [request(2, 80), request(3, 80)]);
    }

    #[test]
    fn memory_of_long_requests_is_given_back_and_space_is_limited() {
        let mut unanswered = Unanswered::create().unwrap();
        let used = |unanswered: &Unanswered| {
            std::os::unix::fs::MetadataExt::blocks(&unanswered.file.metadata().unwrap()) as usize * 512
        };
        for number in 0..SLOTS as u64 {
            assert!(unanswered.has_space());
            unanswered.keep(&request(number + 1, 100 << 10));
        }
        assert!(!unanswered.has_space());
        assert!(used(&unanswered) > SLOTS * (100 << 10));
        for number in 0..SLOTS as u64 {
            unanswered.release(number + 1);
        }
        assert!(used(&unanswered) <= 2 * REQUEST_BYTES + SLOTS * SLOT_BYTES_KEPT, "{}", used(&unanswered));
    }

    #[test]
    fn a_file_of_another_format_is_refused() {
        let unanswered = Unanswered::create().unwrap();
        let mut other = sys::map_shared(&unanswered.file).unwrap();
        other[8] = 2;
        let error = Unanswered::open(unanswered.descriptor().try_clone_to_owned().unwrap()).err().unwrap();
        assert!(error.to_string().contains("unknown format"), "{error}");
        let short = File::from(rustix::fs::memfd_create("short", MemfdFlags::CLOEXEC).unwrap());
        assert!(Unanswered::open(short.into()).is_err());
    }
}
