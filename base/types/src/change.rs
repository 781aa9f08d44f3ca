//! What a log entry changes: decided by the state machine of a volume, and carried out by the store of each replica.

use bytes::Bytes;
use smallvec::SmallVec;

/// The checksums of consecutive blocks. Those of a write of up to 16 KiB need no allocation.
pub type Checksums = SmallVec<u32, 4>;

/// The changes of one entry. Only a range of zeroes that begins or ends within a block has more than one.
pub type Mutations = SmallVec<Mutation, 1>;

/// A change of a volume's physical blocks, which are numbered from its start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Mutation {
    /// `data` has `checksums.len()` blocks; each checksum is the [`checksum`](crate::block::checksum) of one block, in
    /// order.
    Write { first_block: u64, data: Bytes, checksums: Checksums },
    /// The blocks read as zeroes afterwards; `discard` also frees their space.
    Zero { first_block: u64, count: u64, discard: bool },
}
