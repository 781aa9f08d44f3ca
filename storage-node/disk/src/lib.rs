//! The disks of a storage node: files and block devices, and the drivers that perform the store's operations on them.
//!
//! `holdfast-storage-node-store` decides what is written, where and in which order, and returns operations as data. This crate
//! performs them. It has everything about a disk that needs the operating system, a clock or a thread: descriptors,
//! exclusive access, io_uring, and repeated attempts while the kernel is busy. It does not know what an operation means,
//! and never reorders, merges or drops one.
//!
//! | Module | Contents |
//! |---|---|
//! | [`mod@file`] | a file or block device that this process alone has open |
//! | [`fault`] | a disk that fails, hangs or loses writes as its rules say |
//! | [`driver`] | the interface of drivers; [`uring`] and [`thread`] implement it |
//!
//! The event loop of a storage node owns one driver per disk. Offline tools use a device without a driver.
//!
//! # Why the store has no parameter for its device
//!
//! At run time the store never calls a device, so there is nothing to be generic over: the event loop moves each
//! [`DeviceOp`](holdfast_storage_node_store::ops::DeviceOp), with its data by reference, from the store to the driver. Rejected: a
//! store that owns its driver, as a type parameter or behind a trait object. The simulator could then not decide when an
//! operation completes, and every user of the store would name the driver. [`Device`](holdfast_storage_node_store::device::Device) is
//! a trait object, but only where the caller waits for the disk, which takes far longer than the call.

pub mod bugs;
pub mod driver;
mod event_fd;
pub mod fault;
pub mod file;
mod patience;
pub mod thread;
pub mod uring;

use std::io;
use std::sync::Arc;

use crate::driver::Driver;
use crate::file::FileDevice;
use crate::thread::ThreadDriver;
use crate::uring::UringDriver;

/// Returns a driver that uses io_uring if the kernel supports and permits it, and threads otherwise.
pub fn driver_for(device: Arc<FileDevice>) -> io::Result<Box<dyn Driver>> {
    let ring = UringDriver::new(device.clone());
    driver_or_threads(device, ring)
}

fn driver_or_threads(device: Arc<FileDevice>, ring: io::Result<UringDriver>) -> io::Result<Box<dyn Driver>> {
    match ring {
        Ok(driver) => Ok(Box::new(driver)),
        Err(error) => {
            tracing::warn!(
                device = %device.path().display(), %error,
                "io_uring is not available, so the disk is used with threads, which is slower: permit io_uring in the \
                 kernel (sysctl kernel.io_uring_disabled=0) and in the seccomp profile of the container"
            );
            Ok(Box::new(ThreadDriver::new(device)?))
        }
    }
}

#[cfg(test)]
mod tests;
