//! Performs operations on a device for an owner that never blocks.
//!
//! The owner submits operations, waits for [`Driver::fd`] to be readable together with its sockets, and takes the
//! completions. Completions arrive in any order. The store knows what an operation means, and decides when one must
//! wait for another.

use std::io;
use std::os::fd::RawFd;

use bytes::Bytes;
use holdfast_storage_node_store::device::{is_gone, is_out_of_space};
use holdfast_storage_node_store::ops::{DeviceError, DeviceOp, OpId};
use holdfast_wire_uring::Uring;

/// An operation that has ended, with the bytes of a read, and no bytes for the others.
pub type Completion = (OpId, Result<Bytes, DeviceError>);

/// Performs operations on one device. Dropping it waits for operations in flight.
pub trait Driver: Send {
    /// Takes any number of operations out of the list, and queues those that the device cannot accept yet.
    fn submit(&mut self, operations: &mut Vec<DeviceOp>);
    /// Adds the operations that have completed since the last call to the list. Clears the readiness of the descriptor.
    fn take_completions(&mut self, completions: &mut Vec<Completion>);
    /// Whether an operation has completed in the meantime, as far as this is known without a system call. For a read of
    /// data in memory this may be true as soon as it is submitted.
    fn is_ready(&mut self) -> bool;
    /// Readable when there are completions to take.
    fn fd(&self) -> RawFd;
    /// Returns the driver's io_uring, if it has one that sockets can use. From then on the caller submits the operations, by
    /// waiting in that ring; it goes on watching the descriptor, which most completions no longer raise.
    fn share_uring(&mut self) -> Option<Uring> {
        None
    }
}

/// Converts the error of a failed operation.
pub(crate) fn error_of(operation: &DeviceOp, error: &io::Error) -> DeviceError {
    let reason = error.to_string();
    match operation {
        _ if is_gone(error) => DeviceError::Gone { reason },
        DeviceOp::Read { offset, length, .. } => {
            DeviceError::Read { offset: *offset, length: u64::from(*length), reason }
        }
        DeviceOp::Write { offset, data, .. } if is_out_of_space(error) => {
            DeviceError::NoSpaceBelow { offset: *offset, length: data.len() as u64, reason }
        }
        DeviceOp::Write { offset, data, .. } => {
            DeviceError::Write { offset: *offset, length: data.len() as u64, reason }
        }
        DeviceOp::Flush { .. } => DeviceError::Flush { reason },
    }
}
