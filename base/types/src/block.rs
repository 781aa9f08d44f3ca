//! The interface between block protocols and volumes: requests, completions, geometry, limits.
//!
//! A front end (NBD, FUSE, NVMe/TCP) translates its wire commands into [`Request`]s; the client that serves a volume
//! answers them with [`Completion`]s. Neither side knows the other. Terms of a protocol or of storage do not belong
//! here.

mod latencies;

use bytes::Bytes;
use twox_hash::XxHash3_64;

pub use latencies::Latencies;

/// The unit in which volumes store, checksum and replicate data, regardless of the logical block size.
pub const PHYSICAL_BLOCK_BYTES: u32 = 4096;
/// The longest request; longer ones are refused, so front ends split them. Requests up to this size are atomic.
pub const REQUEST_BYTES_MAX: u32 = 1 << 20;
/// The longest write-zeroes or discard; longer ones are refused, so front ends split them. This bounds the work of one
/// log entry.
pub const ZEROES_BYTES_MAX: u64 = 64 << 20;
/// The largest volume: 64 TiB, so that a physical block number fits 34 bits and a map needs at most three levels.
pub const VOLUME_BYTES_MAX: u64 = 64 << 40;
/// The most holders that share a volume: each has a window of requests in the volume's state.
pub const HOLDERS_MAX: usize = 16;
/// The content of a physical block that was never written.
pub static ZERO_BLOCK: [u8; PHYSICAL_BLOCK_BYTES as usize] = [0; PHYSICAL_BLOCK_BYTES as usize];

/// Whether all bytes are zero. It compares whole blocks, which is many times faster than a loop over the bytes.
pub fn is_zero(bytes: &[u8]) -> bool {
    bytes.chunks(ZERO_BLOCK.len()).all(|block| block == &ZERO_BLOCK[..block.len()])
}

/// The checksum of one physical block; it must be stored outside the block. Half of an XXH3 instead of a CRC: file
/// systems end blocks with a CRC-32C of the rest, and the CRC-32C of such a whole block is the same number for any
/// content.
pub fn checksum(block: &[u8]) -> u32 {
    let hash = XxHash3_64::oneshot(block);
    (hash ^ (hash >> 32)) as u32
}

/// Identifies a request within its front end's connection; chosen by the front end, repeated in the completion.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId(pub u64);

/// The size and block size that the user of a device sees.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Geometry {
    /// A multiple of [`PHYSICAL_BLOCK_BYTES`], at least one, at most [`VOLUME_BYTES_MAX`].
    pub size_bytes: u64,
    /// 512 or 4096; fixed for the life of the volume.
    pub logical_block_bytes: u32,
}

/// The limits of a device per second; 0 means unlimited.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct Limits {
    pub read_iops: u64,
    pub write_iops: u64,
    pub read_bytes: u64,
    pub write_bytes: u64,
}

/// One command. Offsets and lengths are bytes, multiples of the logical block size.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Operation {
    Read {
        offset: u64,
        length: u32,
    },
    /// Acknowledged only when durable on a quorum, so `FUA` needs no flag.
    Write {
        offset: u64,
        data: Bytes,
    },
    /// At most [`ZEROES_BYTES_MAX`]: there is no payload. Reads back as zeroes.
    WriteZeroes {
        offset: u64,
        length: u64,
    },
    /// As `WriteZeroes`, but also frees the space.
    Discard {
        offset: u64,
        length: u64,
    },
    /// Completes after every write acknowledged before it is durable. Acknowledged writes always are, so a flush only
    /// confirms the session.
    Flush,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    pub id: RequestId,
    pub operation: Operation,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Completion {
    pub id: RequestId,
    /// The bytes read; empty for every other operation.
    pub result: Result<Bytes, Error>,
}

/// Why a request failed, in terms that every front end can map to its own status codes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, thiserror::Error)]
pub enum Error {
    #[error("the range lies beyond the end of the device")]
    OutOfRange,
    #[error("offset or length is not a multiple of the logical block size, or the length is zero")]
    Misaligned,
    #[error("the request has more than 1 MiB of data, or zeroes more than 64 MiB")]
    TooLarge,
    #[error("the cluster has no space left for this write")]
    NoSpace,
    #[error("another client has taken over the volume; this device has failed permanently")]
    Fenced,
    #[error("no replica has intact data for this range")]
    Corrupt,
    #[error("the volume was not available within the configured time")]
    Unavailable,
}

impl Geometry {
    /// `None` where a field is out of its stated bounds.
    pub fn new(size_bytes: u64, logical_block_bytes: u32) -> Option<Geometry> {
        let size_fits =
            (1..=VOLUME_BYTES_MAX).contains(&size_bytes) && size_bytes.is_multiple_of(u64::from(PHYSICAL_BLOCK_BYTES));
        let block_fits = matches!(logical_block_bytes, 512 | 4096);
        (size_fits && block_fits).then_some(Geometry { size_bytes, logical_block_bytes })
    }

    /// Checks alignment, size and range, in this order.
    pub fn check(&self, operation: &Operation) -> Result<(), Error> {
        let request_max = u64::from(REQUEST_BYTES_MAX);
        let (offset, length, length_max) = match operation {
            Operation::Flush => return Ok(()),
            Operation::Read { offset, length } => (*offset, u64::from(*length), request_max),
            Operation::Write { offset, data } => (*offset, data.len() as u64, request_max),
            Operation::WriteZeroes { offset, length } | Operation::Discard { offset, length } => {
                (*offset, *length, ZEROES_BYTES_MAX)
            }
        };
        let unit = u64::from(self.logical_block_bytes);
        if length == 0 || !offset.is_multiple_of(unit) || !length.is_multiple_of(unit) {
            return Err(Error::Misaligned);
        }
        if length > length_max {
            return Err(Error::TooLarge);
        }
        match offset.checked_add(length) {
            Some(end) if end <= self.size_bytes => Ok(()),
            _ => Err(Error::OutOfRange),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocks_that_end_with_their_own_crc_are_distinguished() {
        let block = |fill: u8| {
            let mut block = vec![fill; PHYSICAL_BLOCK_BYTES as usize - 4];
            block.extend(crc32c::crc32c(&block).to_le_bytes());
            block
        };
        assert_eq!(crc32c::crc32c(&block(1)), crc32c::crc32c(&block(2)));
        assert_ne!(checksum(&block(1)), checksum(&block(2)));
    }

    /// The checksum is stored on disks, so it must not depend on the version of the library or on the processor.
    #[test]
    fn the_checksum_is_as_documented() {
        let block: Vec<u8> = (0..PHYSICAL_BLOCK_BYTES).map(|at| at as u8).collect();
        assert_eq!([checksum(&block), checksum(&[0; PHYSICAL_BLOCK_BYTES as usize])], [3_972_853_094, 3_675_383_387]);
    }

    #[test]
    fn one_byte_at_any_edge_of_a_block_is_not_zero() {
        assert!(is_zero(&[]) && is_zero(&[0; 5000]));
        for at in [0, 4095, 4096, 4999] {
            let mut bytes = [0; 5000];
            bytes[at] = 1;
            assert!(!is_zero(&bytes), "{at}");
        }
    }

    #[test]
    fn each_refusal_has_its_own_error() {
        let geometry = Geometry::new(8192, 512).expect("valid");
        let read = |offset, length| geometry.check(&Operation::Read { offset, length });
        assert_eq!(read(0, 8192), Ok(()));
        assert_eq!(read(7680, 512), Ok(()));
        assert_eq!(read(7680, 1024), Err(Error::OutOfRange));
        assert_eq!(read(u64::MAX - 511, 512), Err(Error::OutOfRange));
        assert_eq!(read(1, 512), Err(Error::Misaligned));
        assert_eq!(read(0, 0), Err(Error::Misaligned));
        assert_eq!(read(0, (1 << 20) + 512), Err(Error::TooLarge));
        assert_eq!(geometry.check(&Operation::Discard { offset: 0, length: 8192 }), Ok(()));
        assert_eq!(geometry.check(&Operation::Flush), Ok(()));
        assert_eq!(Geometry::new(0, 512), None);
        assert_eq!(Geometry::new(4096, 1024), None);
        assert_eq!(Geometry::new(5120, 512), None);
    }
}
