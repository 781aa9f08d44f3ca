//! The store of one disk: write-ahead log, chunks, map, checkpoints and recovery, for many groups.
//!
//! The crate is pure: it has no I/O, clock, thread or randomness of its own. At run time calls and completions are the
//! input, [`ops::DeviceOp`]s and events the output. `holdfast-storage-node-disk` performs the operations on files and block devices,
//! and the simulator on disks that fail as it decides. Only opening, closing and inspecting a disk wait for it, through
//! the [`device::Device`] that the caller passes in.
//!
//! | Module | Contents |
//! |---|---|
//! | [`store`] | the store as its owner sees it, and the order between log and chunks |
//! | [`group`] | what a store and its owner exchange: records, checkpoints, events, errors |
//! | `wal` | the write-ahead log, with its recovery and scrub |
//! | [`chunk`] | blocks and maps of the groups as of their last checkpoint, and what was applied since |
//! | [`superblock`], [`notes`] | the head of the disk |
//! | [`parts`] | several stores on one device |
//! | [`ops`], [`device`] | operations as data; the interface of a disk, and a disk in memory |
//! | [`inspect`] | describes a disk that no process has open, and reports damage |
//!
//! Terms, votes, peers and the meaning of a record are outside this crate.

pub mod bugs;
mod bytes_at;
pub mod chunk;
pub mod device;
pub mod group;
pub mod inspect;
pub mod notes;
pub mod ops;
pub mod parts;
pub mod store;
pub mod superblock;
mod wal;
