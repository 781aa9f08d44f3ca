//! Operations on a disk as data: the store requests them and later receives their results.
//!
//! The drivers of `holdfast-storage-node-disk` perform them; [`DeviceOp::perform`] is for callers that may wait. Operations in flight
//! are unordered: an operation that must follow another is submitted after the other has completed. The one exception is
//! `Write { durable: true }`, which includes its flush.

use std::alloc::{Layout, alloc, alloc_zeroed, dealloc, handle_alloc_error};
use std::ops::{Deref, DerefMut};
use std::ptr::NonNull;
use std::{fmt, io, slice};

use bytes::Bytes;

use crate::device::{BLOCK_BYTES, Device, Region};

/// Identifies an operation in flight on one disk; never reused while the store is open.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct OpId(pub u64);

/// Allocates operation ids: even ones for the WAL, odd ones for the chunks, so that the id of a completion shows its
/// owner.
#[derive(Debug)]
pub struct OpIds {
    next: u64,
}

impl OpIds {
    pub const fn wal() -> OpIds {
        OpIds { next: 0 }
    }

    pub const fn chunks() -> OpIds {
        OpIds { next: 1 }
    }

    pub fn take(&mut self) -> OpId {
        let id = OpId(self.next);
        self.next += 2;
        id
    }
}

impl OpId {
    pub const fn is_wal(self) -> bool {
        self.0.is_multiple_of(2)
    }
}

/// One operation. Offsets and lengths are multiples of [`BLOCK_BYTES`].
#[derive(Clone, PartialEq, Eq)]
pub enum DeviceOp {
    /// Completes with exactly `length` bytes. `cached`: the bytes may come from the page cache, and may stay there;
    /// otherwise they are read from the disk itself.
    Read { id: OpId, offset: u64, length: u32, cached: bool },
    /// `durable`: completes only when this write is durable. The disk may perform the write and its flush as one
    /// operation.
    Write { id: OpId, offset: u64, data: WriteBytes, durable: bool },
    /// When it completes, every write that completed before its submission is durable.
    Flush { id: OpId },
}

impl DeviceOp {
    pub fn id(&self) -> OpId {
        match self {
            DeviceOp::Read { id, .. } | DeviceOp::Write { id, .. } | DeviceOp::Flush { id } => *id,
        }
    }

    /// Performs the operation on the device and waits for it. Returns the bytes of a read, and no bytes for the others.
    pub fn perform(&self, device: &dyn Device) -> io::Result<Bytes> {
        match self {
            DeviceOp::Read { offset, length, .. } => {
                let mut buffer = AlignedBuffer::zeroed(*length as usize);
                device.read_at(*offset, &mut buffer)?;
                return Ok(buffer.into_bytes());
            }
            DeviceOp::Write { offset, data, durable: true, .. } => device.write_durable_at(*offset, data)?,
            DeviceOp::Write { offset, data, durable: false, .. } => device.write_at(*offset, data)?,
            DeviceOp::Flush { .. } => device.flush()?,
        }
        Ok(Bytes::new())
    }
}

impl fmt::Debug for DeviceOp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            DeviceOp::Read { id, offset, length, cached: _ } => write!(f, "Read({} {offset:#x}+{length:#x})", id.0),
            DeviceOp::Write { id, offset, data, durable } => {
                let kind = if *durable { "DurableWrite" } else { "Write" };
                write!(f, "{kind}({} {offset:#x}+{:#x})", id.0, data.len())
            }
            DeviceOp::Flush { id } => write!(f, "Flush({})", id.0),
        }
    }
}

/// Why an operation failed, with the operating system's error text, for the log and the administrator.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DeviceError {
    #[error("failed to read {length} bytes at {offset}: {reason}")]
    Read { offset: u64, length: u64, reason: String },
    #[error("failed to write {length} bytes at {offset}: {reason}")]
    Write { offset: u64, length: u64, reason: String },
    /// The write was refused, not lost: see `store::below`.
    #[error("no space below the disk for {length} bytes at {offset}: {reason}")]
    NoSpaceBelow { offset: u64, length: u64, reason: String },
    #[error("failed to flush: {reason}")]
    Flush { reason: String },
    /// The whole device has disappeared, so a read that fails shows no damage.
    #[error("the device is gone: {reason}")]
    Gone { reason: String },
}

/// Bytes whose address is a multiple of [`BLOCK_BYTES`], as direct I/O needs. Grows like a `Vec` until it is full.
pub struct AlignedBuffer {
    pointer: NonNull<u8>,
    length: usize,
    capacity: usize,
}

// SAFETY: the buffer owns its memory exclusively and has no interior mutability, like Vec<u8>.
unsafe impl Send for AlignedBuffer {}
// SAFETY: as above; `&AlignedBuffer` only reads.
unsafe impl Sync for AlignedBuffer {}

impl AlignedBuffer {
    /// An empty buffer with space for `capacity` bytes, rounded up to whole blocks, at least one.
    pub fn with_capacity(capacity: usize) -> AlignedBuffer {
        Self::allocate(capacity, false)
    }

    /// `length` zero bytes.
    pub fn zeroed(length: usize) -> AlignedBuffer {
        let mut buffer = Self::allocate(length, true);
        buffer.length = length;
        buffer
    }

    /// A copy of `data`, followed by zeroes up to the next multiple of [`BLOCK_BYTES`].
    pub fn padded(data: &[u8]) -> AlignedBuffer {
        let mut buffer = Self::with_capacity(data.len());
        buffer.extend_from_slice(data);
        buffer.pad_to_block();
        buffer
    }

    fn allocate(capacity: usize, zeroed: bool) -> AlignedBuffer {
        let capacity = capacity.max(1).next_multiple_of(BLOCK_BYTES);
        let layout = Self::layout(capacity);
        // SAFETY: the layout's size is at least one block, never zero.
        let pointer = unsafe { if zeroed { alloc_zeroed(layout) } else { alloc(layout) } };
        let pointer = NonNull::new(pointer).unwrap_or_else(|| handle_alloc_error(layout));
        AlignedBuffer { pointer, length: 0, capacity }
    }

    fn layout(capacity: usize) -> Layout {
        Layout::from_size_align(capacity, BLOCK_BYTES).expect("the requested capacity overflows isize")
    }

    pub fn capacity(&self) -> usize {
        self.capacity
    }

    /// Appends `data`; if it does not fit, moves everything to a buffer of at least twice the capacity.
    pub fn extend_from_slice(&mut self, data: &[u8]) {
        let needed = self.length + data.len();
        if needed > self.capacity {
            let mut larger = Self::with_capacity(needed.max(self.capacity * 2));
            larger.extend_from_slice(self);
            *self = larger;
        }
        // SAFETY: `data` fits behind `length` (checked above) and cannot overlap memory this buffer owns alone.
        unsafe { std::ptr::copy_nonoverlapping(data.as_ptr(), self.pointer.as_ptr().add(self.length), data.len()) };
        self.length = needed;
    }

    /// Appends zeroes up to the next multiple of [`BLOCK_BYTES`].
    pub fn pad_to_block(&mut self) {
        let padded = self.length.next_multiple_of(BLOCK_BYTES);
        // SAFETY: the capacity is whole blocks, so the padding fits behind `length`.
        unsafe { self.pointer.add(self.length).write_bytes(0, padded - self.length) };
        self.length = padded;
    }

    /// The start of the memory, `capacity` bytes long, for the kernel to fill; see [`AlignedBuffer::set_filled`].
    pub fn memory(&mut self) -> *mut u8 {
        self.pointer.as_ptr()
    }

    /// Sets the length after the kernel has filled the memory.
    ///
    /// # Safety
    /// The first `length` bytes, at most `capacity`, have been written.
    pub unsafe fn set_filled(&mut self, length: usize) {
        assert!(length <= self.capacity, "more bytes than the capacity of the buffer");
        self.length = length;
    }

    /// Converts the buffer without a copy; parts of the result can then be shared.
    pub fn into_bytes(self) -> Bytes {
        Bytes::from_owner(self)
    }
}

/// A buffer without memory.
impl Default for AlignedBuffer {
    fn default() -> AlignedBuffer {
        AlignedBuffer { pointer: NonNull::dangling(), length: 0, capacity: 0 }
    }
}

impl Drop for AlignedBuffer {
    fn drop(&mut self) {
        if self.capacity > 0 {
            // SAFETY: the pointer came from `alloc` with this very layout and is freed only here.
            unsafe { dealloc(self.pointer.as_ptr(), Self::layout(self.capacity)) };
        }
    }
}

impl Deref for AlignedBuffer {
    type Target = [u8];
    fn deref(&self) -> &[u8] {
        // SAFETY: the first `length` bytes are initialised and owned.
        unsafe { slice::from_raw_parts(self.pointer.as_ptr(), self.length) }
    }
}

impl DerefMut for AlignedBuffer {
    fn deref_mut(&mut self) -> &mut [u8] {
        // SAFETY: as for `deref`, and `&mut self` makes the access exclusive.
        unsafe { slice::from_raw_parts_mut(self.pointer.as_ptr(), self.length) }
    }
}

impl AsRef<[u8]> for AlignedBuffer {
    fn as_ref(&self) -> &[u8] {
        self
    }
}

impl Clone for AlignedBuffer {
    fn clone(&self) -> AlignedBuffer {
        let mut copy = Self::with_capacity(self.length);
        copy.extend_from_slice(self);
        copy
    }
}

impl PartialEq for AlignedBuffer {
    fn eq(&self, other: &AlignedBuffer) -> bool {
        self[..] == other[..]
    }
}

impl Eq for AlignedBuffer {}

impl fmt::Debug for AlignedBuffer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "AlignedBuffer({} bytes)", self.length)
    }
}

/// The data of a write: shared bytes whose address is a multiple of [`BLOCK_BYTES`], as direct I/O needs.
#[derive(Clone, PartialEq, Eq)]
pub struct WriteBytes(Bytes);

impl WriteBytes {
    /// Keeps the bytes if their address is aligned, else copies them.
    pub fn aligned(bytes: Bytes) -> WriteBytes {
        if (bytes.as_ptr() as usize).is_multiple_of(BLOCK_BYTES) {
            WriteBytes(bytes)
        } else {
            AlignedBuffer::padded(&bytes).into()
        }
    }
}

impl From<AlignedBuffer> for WriteBytes {
    fn from(buffer: AlignedBuffer) -> WriteBytes {
        WriteBytes(buffer.into_bytes())
    }
}

impl Deref for WriteBytes {
    type Target = [u8];
    fn deref(&self) -> &[u8] {
        &self.0
    }
}

impl fmt::Debug for WriteBytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "WriteBytes({} bytes)", self.0.len())
    }
}

/// Overwrites a region with zeroes, and does not flush them.
pub(crate) fn write_zeroes(device: &dyn Device, region: Region) -> io::Result<()> {
    const WRITE_BYTES_MAX: usize = 1 << 20;
    let zeroes = AlignedBuffer::zeroed(WRITE_BYTES_MAX);
    for offset in (region.start..region.end).step_by(WRITE_BYTES_MAX) {
        let length = (region.end - offset).min(WRITE_BYTES_MAX as u64);
        device.write_at(offset, &zeroes[..length as usize])?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_buffer_grows_keeps_its_bytes_and_stays_aligned() {
        let mut buffer = AlignedBuffer::with_capacity(1);
        assert_eq!(buffer.capacity(), BLOCK_BYTES);
        buffer.extend_from_slice(&[7; 4000]);
        buffer.extend_from_slice(&[8; 4000]);
        assert_eq!((&buffer[..4000], &buffer[4000..]), (&[7; 4000][..], &[8; 4000][..]));
        buffer.pad_to_block();
        assert_eq!(buffer.len(), 2 * BLOCK_BYTES);
        assert_eq!(buffer[8000..], [0; 192]);
        assert!((buffer.as_ptr() as usize).is_multiple_of(BLOCK_BYTES));
        let address = buffer.as_ptr();
        assert_eq!(buffer.into_bytes().as_ptr(), address);
        assert_eq!(AlignedBuffer::zeroed(0).len(), 0);
    }

    #[test]
    fn written_data_is_copied_only_if_its_address_is_not_aligned() {
        let bytes = AlignedBuffer::padded(&[7; 3 * BLOCK_BYTES]).into_bytes();
        let suits = bytes.slice(BLOCK_BYTES..);
        assert_eq!(WriteBytes::aligned(suits.clone()).as_ptr(), suits.as_ptr());
        let copied = WriteBytes::aligned(bytes.slice(512..512 + BLOCK_BYTES));
        assert_eq!((copied.as_ptr() as usize % BLOCK_BYTES, copied.len(), copied[0]), (0, BLOCK_BYTES, 7));
    }

    #[test]
    fn wal_and_chunks_never_use_the_same_id() {
        let (mut wal, mut chunks) = (OpIds::wal(), OpIds::chunks());
        for _ in 0..3 {
            assert!(wal.take().is_wal());
            assert!(!chunks.take().is_wal());
        }
    }
}
