//! Long payloads between two processes of one host pass through shared memory; a frame carries their place.
//!
//! Each end has a region for what it sends, and passes its descriptor with its first bytes after the greeting. The
//! region begins with one byte for each slot, which the sender sets and the receiver clears, and one that the receiver
//! sets once it has mapped the region. Nothing waits for either: without a free slot, a payload stays in its frame.
//!
//! A region may end with a ring for all frames. Its positions and flags are in the first page too; see [`crate::ring`].

#![allow(unsafe_code, reason = "memory that another process has mapped too is reached only through pointers")]

use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicU32, Ordering};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use memmap2::{MmapOptions, MmapRaw};
use rustix::fs::{MemfdFlags, SealFlags};

use crate::bugs;
use crate::frame::{Frame, FrameError, KIND_MIN, KIND_SHARED, META_BYTES_MAX};
use crate::inbox::aligned_buffer;

/// Peers of this protocol version and later share memory.
pub const SHARED_MEMORY_FROM: u16 = 6;
/// From this version on, their regions have a ring.
pub const RINGS_FROM: u16 = 8;

pub(crate) const SLOTS: usize = 16;
/// The longest request to a volume.
const SLOT_BYTES: usize = 1 << 20;
/// A shorter payload travels together with others, at the same cost.
const PAYLOAD_BYTES_MIN: usize = 32 << 10;
const FLAGS_BYTES: usize = 4096;
const REGION_BYTES: usize = FLAGS_BYTES + SLOTS * SLOT_BYTES;
/// Space for the frames of 60 requests of 4 KiB. A power of two, so that a position may wrap around.
pub(crate) const RING_BYTES: usize = 256 << 10;
const _: () = assert!(RING_BYTES.is_power_of_two());
/// The offsets of the ring's words, each in a cache line of its own.
const WRITTEN: usize = 128;
const READ: usize = 256;
const READER_SLEEPS: usize = 384;
const WRITER_WAITS: usize = 512;
/// The number of the flag that follows those of the slots.
const MAPPED: usize = SLOTS;
/// Kind, slot and length, before the frame's own meta.
const PLACE_BYTES: usize = 8;

/// How a receiver gets the payloads that are in its peer's memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SharedPayloads {
    /// As a copy, which the peer cannot change, and which may be kept for long.
    Copied,
    /// In place. The slot is in use until the payload is dropped. Only for peers that are trusted with the data anyway.
    Borrowed,
}

/// A mapping of [`REGION_BYTES`], with or without [`RING_BYTES`] more, of a file that cannot shrink.
#[derive(Clone)]
pub(crate) struct Region(Arc<MmapRaw>);

/// A payload in a slot, which it frees when it is dropped.
struct Occupied {
    region: Region,
    slot: usize,
    length: usize,
}

impl Region {
    /// Returns the region and the descriptor for the peer. A page takes memory only once it is used.
    pub fn create(has_ring: bool) -> io::Result<(Region, OwnedFd)> {
        let file =
            File::from(rustix::fs::memfd_create("holdfast-payloads", MemfdFlags::CLOEXEC | MemfdFlags::ALLOW_SEALING)?);
        file.set_len((REGION_BYTES + if has_ring { RING_BYTES } else { 0 }) as u64)?;
        rustix::fs::fcntl_add_seals(&file, SealFlags::SHRINK | SealFlags::GROW | SealFlags::SEAL)?;
        Ok((Region::map(&file)?, file.into()))
    }

    /// Maps the region of the peer, which may use it from then on.
    pub fn open(descriptor: OwnedFd) -> io::Result<Region> {
        let region = Region::map(&descriptor.into())?;
        region.flag(MAPPED).store(1, Ordering::Release);
        Ok(region)
    }

    fn map(file: &File) -> io::Result<Region> {
        // An access beyond the end of the file would end this process.
        let is_sealed = rustix::fs::fcntl_get_seals(file)?.contains(SealFlags::SHRINK);
        let length = usize::try_from(file.metadata()?.len()).unwrap_or(0);
        if !is_sealed || ![REGION_BYTES, REGION_BYTES + RING_BYTES].contains(&length) {
            return Err(io::ErrorKind::InvalidData.into());
        }
        Ok(Region(Arc::new(MmapOptions::new().len(length).map_raw(file)?)))
    }

    /// Whether the receiver has mapped the region.
    pub fn is_mapped(&self) -> bool {
        self.flag(MAPPED).load(Ordering::Acquire) != 0
    }

    pub fn has_ring(&self) -> bool {
        self.0.len() > REGION_BYTES
    }

    /// The bytes that the sender has written to the ring so far.
    pub fn written(&self) -> &AtomicU32 {
        self.word(WRITTEN)
    }

    /// The bytes that the receiver has read from it.
    pub fn read(&self) -> &AtomicU32 {
        self.word(READ)
    }

    pub fn reader_sleeps(&self) -> &AtomicU32 {
        self.word(READER_SLEEPS)
    }

    pub fn writer_waits(&self) -> &AtomicU32 {
        self.word(WRITER_WAITS)
    }

    pub fn write_ring(&self, position: u32, bytes: &[u8]) {
        let [(first, count), (second, rest)] = self.ring_parts(position, bytes.len());
        // SAFETY: both parts are in the mapping, and `bytes` are not a part of this region, which this process only writes.
        unsafe {
            std::ptr::copy_nonoverlapping(bytes.as_ptr(), first, count);
            std::ptr::copy_nonoverlapping(bytes[count..].as_ptr(), second, rest);
        }
    }

    pub fn read_ring(&self, position: u32, count: usize) -> [&[u8]; 2] {
        // SAFETY: both parts are in the mapping, which `self` keeps. The peer leaves them alone until they count as read; one
        // that does not can only change their values.
        self.ring_parts(position, count).map(|(start, count)| unsafe { std::slice::from_raw_parts(start, count) })
    }

    /// The bytes from this position on: those before the end of the ring, and those that continue at its start.
    fn ring_parts(&self, position: u32, count: usize) -> [(*mut u8, usize); 2] {
        assert!(self.has_ring() && count <= RING_BYTES);
        let (start, offset) = (self.0.as_mut_ptr().wrapping_add(REGION_BYTES), position as usize % RING_BYTES);
        let before_end = count.min(RING_BYTES - offset);
        [(start.wrapping_add(offset), before_end), (start, count - before_end)]
    }

    fn word(&self, offset: usize) -> &AtomicU32 {
        assert!(offset > MAPPED && offset < FLAGS_BYTES && offset.is_multiple_of(4));
        // SAFETY: the word is aligned and in the mapping, which lives as long as `self`, and is only accessed atomically.
        unsafe { AtomicU32::from_ptr(self.0.as_mut_ptr().add(offset).cast()) }
    }

    /// Copies the payload to a free slot, and passes the frame that names it to `send`. `None`: the frame has to be sent
    /// as it is.
    pub fn put<E>(&self, frame: &Frame, send: impl FnOnce(Frame) -> Result<(), E>) -> Option<Result<(), E>> {
        let length = frame.payload.len();
        let fits =
            (PAYLOAD_BYTES_MIN..=SLOT_BYTES).contains(&length) && PLACE_BYTES + frame.meta.len() <= META_BYTES_MAX;
        if !fits || !self.is_mapped() {
            return None;
        }
        // The lowest one is the most likely to be in the processor's cache.
        let slot = (0..SLOTS).find(|slot| self.flag(*slot).load(Ordering::Acquire) == 0)?;
        let mut meta = BytesMut::with_capacity(PLACE_BYTES + frame.meta.len());
        meta.put_u16_le(frame.kind);
        meta.put_u16_le(slot as u16);
        meta.put_u32_le(length as u32);
        meta.put_slice(&frame.meta);
        // It is only queued here, and written to the socket later.
        let sent = send(Frame { kind: KIND_SHARED, meta: meta.freeze(), payload: Bytes::new() });
        if sent.is_ok() {
            // SAFETY: the payload fits the slot, and is not a part of this region, which this process only writes.
            unsafe { std::ptr::copy_nonoverlapping(frame.payload.as_ptr(), self.start_of(slot), length) };
            self.flag(slot).store(1, Ordering::Release);
        }
        Some(sent)
    }

    /// Returns the frame that [`Region::put`] got.
    pub fn take(&self, frame: Frame, how: SharedPayloads) -> Result<Frame, FrameError> {
        let Frame { mut meta, payload, .. } = frame;
        if meta.len() < PLACE_BYTES || !payload.is_empty() {
            return Err(FrameError::Malformed);
        }
        let (kind, slot, length) = (meta.get_u16_le(), usize::from(meta.get_u16_le()), meta.get_u32_le() as usize);
        if kind < KIND_MIN || slot >= SLOTS || length > SLOT_BYTES || self.flag(slot).load(Ordering::Acquire) == 0 {
            return Err(FrameError::Malformed);
        }
        let occupied = Occupied { region: self.clone(), slot, length };
        if bugs::SHARED_SLOT_FREED_EARLY.is_planted() {
            self.flag(slot).store(0, Ordering::Release);
        }
        let payload = match how {
            SharedPayloads::Borrowed => Bytes::from_owner(occupied),
            SharedPayloads::Copied => {
                let mut copy = aligned_buffer(length);
                let start = copy.len();
                copy.extend_from_slice(occupied.as_ref());
                Bytes::from(copy).slice(start..)
            }
        };
        Ok(Frame { kind, meta, payload })
    }

    fn flag(&self, number: usize) -> &AtomicU8 {
        assert!(number <= MAPPED);
        // SAFETY: the byte is in the mapping, which lives as long as `self`, and is only accessed atomically.
        unsafe { AtomicU8::from_ptr(self.0.as_mut_ptr().add(number)) }
    }

    fn start_of(&self, slot: usize) -> *mut u8 {
        assert!(slot < SLOTS);
        self.0.as_mut_ptr().wrapping_add(FLAGS_BYTES + slot * SLOT_BYTES)
    }
}

impl AsRef<[u8]> for Occupied {
    fn as_ref(&self) -> &[u8] {
        // SAFETY: the bytes are in the mapping, which `self` keeps. The peer leaves them alone while the flag is set; one
        // that does not can only change their values.
        unsafe { std::slice::from_raw_parts(self.region.start_of(self.slot), self.length) }
    }
}

impl Drop for Occupied {
    fn drop(&mut self) {
        self.region.flag(self.slot).store(0, Ordering::Release);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(fill: u8) -> Frame {
        Frame { kind: KIND_MIN, meta: Bytes::from_static(b"meta"), payload: vec![fill; PAYLOAD_BYTES_MIN].into() }
    }

    fn put(region: &Region, fill: u8) -> Option<Frame> {
        let mut sent = None;
        region.put(&frame(fill), |frame| sent.replace(frame).map_or(Ok(()), Err))?.unwrap();
        sent
    }

    #[test]
    fn a_slot_is_used_again_only_when_its_payload_is_dropped() {
        let (sender, descriptor) = Region::create(true).unwrap();
        assert_eq!(put(&sender, 0), None, "the receiver may fail to map it");
        let receiver = Region::open(descriptor).unwrap();
        assert_eq!(sender.put(&frame(0), |_| Err(())), Some(Err(())), "a full queue takes no slot");
        let take = |fill, how| receiver.take(put(&sender, fill).unwrap(), how).unwrap();
        let copied = take(99, SharedPayloads::Copied);
        let mut borrowed: Vec<Frame> = (0..SLOTS as u8).map(|fill| take(fill, SharedPayloads::Borrowed)).collect();
        assert_eq!(put(&sender, 0), None);
        borrowed[3] = frame(3);
        assert!(take(77, SharedPayloads::Borrowed) == frame(77));
        assert!(borrowed.iter().zip(0..).all(|(found, fill)| *found == frame(fill)));
        assert!(copied == frame(99) && (copied.payload.as_ptr() as usize).is_multiple_of(4096));
    }

    #[cfg(debug_assertions)]
    #[test]
    fn a_planted_early_use_of_a_slot_is_found() {
        holdfast_testkit_planted::must_find(
            bugs::SHARED_SLOT_FREED_EARLY,
            a_slot_is_used_again_only_when_its_payload_is_dropped,
        );
    }

    #[test]
    fn a_place_outside_of_a_used_slot_is_refused() {
        let (sender, descriptor) = Region::create(true).unwrap();
        let receiver = Region::open(descriptor).unwrap();
        let good = put(&sender, 1).unwrap();
        assert_eq!(&good.meta[..], b"\x00\x01\x00\x00\x00\x80\x00\x00meta");
        for (at, byte) in [(1, 0), (2, 1), (2, SLOTS as u8), (3, 1), (6, 0x10), (7, 0xff)] {
            let mut meta = good.meta.to_vec();
            meta[at] = byte;
            let taken = receiver.take(Frame { meta: meta.into(), ..good.clone() }, SharedPayloads::Copied);
            assert_eq!(taken, Err(FrameError::Malformed), "{byte} at {at}");
        }
        let short = Frame { meta: good.meta.slice(..PLACE_BYTES - 1), ..good };
        assert_eq!(receiver.take(short, SharedPayloads::Copied), Err(FrameError::Malformed));
    }

    #[test]
    fn a_file_that_can_shrink_is_not_mapped() {
        let file = File::from(rustix::fs::memfd_create("test", MemfdFlags::ALLOW_SEALING).unwrap());
        file.set_len(REGION_BYTES as u64).unwrap();
        assert!(Region::open(file.into()).is_err());
    }
}
