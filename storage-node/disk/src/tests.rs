//! What every driver has to do.

use std::assert_matches;
use std::collections::BTreeMap;

use bytes::Bytes;
use holdfast_storage_node_store::device::memory::MemoryDevice;
use holdfast_storage_node_store::device::{Device as _, Region};
use holdfast_storage_node_store::ops::{AlignedBuffer, DeviceError, DeviceOp, OpId};

use super::*;
use crate::fault::FaultDevice;

/// Waits until the descriptor is readable, never for a time.
fn wait(driver: &mut dyn Driver, count: usize) -> BTreeMap<OpId, Result<Bytes, DeviceError>> {
    let mut done = BTreeMap::new();
    while done.len() < count {
        let mut poll = libc::pollfd { fd: driver.fd(), events: libc::POLLIN, revents: 0 };
        // SAFETY: one pollfd is passed with its count, and lives through the call.
        unsafe { libc::poll(&mut poll, 1, -1) };
        let mut completions = Vec::new();
        driver.take_completions(&mut completions);
        for (id, result) in completions {
            assert!(done.insert(id, result).is_none(), "{id:?} completed twice");
        }
    }
    done
}

fn exercise(driver: &mut dyn Driver) {
    let block = |byte| AlignedBuffer::padded(&[byte; 4096]);
    // More operations than any driver performs at a time.
    let writes = (0..200).map(|n| DeviceOp::Write {
        id: OpId(n),
        offset: n * 4096,
        data: block(n as u8).into(),
        durable: n % 7 == 0,
    });
    driver.submit(&mut writes.collect());
    assert!(wait(driver, 200).values().all(|result| result.as_ref().is_ok_and(Bytes::is_empty)));
    driver.submit(&mut vec![
        DeviceOp::Flush { id: OpId(1000) },
        DeviceOp::Read { id: OpId(1001), offset: 4096, length: 8192, cached: true },
        DeviceOp::Read { id: OpId(1002), offset: 4 << 20, length: 4096, cached: false },
    ]);
    let done = wait(driver, 3);
    assert_eq!(done[&OpId(1000)], Ok(Bytes::new()));
    assert_eq!(done[&OpId(1001)], Ok(Bytes::from([[1; 4096], [2; 4096]].concat())));
    assert_matches!(done[&OpId(1002)], Err(DeviceError::Read { offset: 0x40_0000, length: 4096, .. }));
    // Cached reads see data that was written past the cache.
    let write = DeviceOp::Write { id: OpId(1003), offset: 8192, data: block(9).into(), durable: true };
    driver.submit(&mut vec![write]);
    wait(driver, 1);
    driver.submit(&mut vec![DeviceOp::Read { id: OpId(1004), offset: 4096, length: 8192, cached: true }]);
    assert_eq!(wait(driver, 1)[&OpId(1004)], Ok(Bytes::from([[1; 4096], [9; 4096]].concat())));
    // The caller drops the driver with operations in flight: it must not free memory that the kernel still uses.
    driver.submit(
        &mut (0..50)
            .map(|n| DeviceOp::Read { id: OpId(n), offset: n * 4096, length: 4096, cached: n % 2 == 0 })
            .collect(),
    );
}

fn file() -> (tempfile::TempDir, Arc<FileDevice>) {
    let directory = tempfile::tempdir().unwrap();
    let device = FileDevice::create(&directory.path().join("disk"), 4 << 20).unwrap();
    (directory, Arc::new(device))
}

#[test]
fn threads_perform_every_operation_once() {
    let (_directory, device) = file();
    exercise(&mut ThreadDriver::new(device).unwrap());
}

#[test]
fn io_uring_performs_every_operation_once() {
    let (_directory, device) = file();
    match UringDriver::new(device) {
        Ok(mut driver) => exercise(&mut driver),
        // A kernel that forbids io_uring is not a failure of the driver.
        Err(error) => assert_matches!(
            error.raw_os_error(),
            Some(libc::ENOSYS | libc::EPERM | libc::EACCES),
            "io_uring fails with {error}"
        ),
    }
}

#[test]
fn a_driver_stays_within_its_part_and_keeps_the_disk_locked() {
    for uses_threads in [false, true] {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("disk");
        let part = FileDevice::create(&path, 12 << 20).unwrap().part(Region::new(4 << 20, 8 << 20)).unwrap();
        let part = Arc::new(part);
        let mut driver =
            if uses_threads { Box::new(ThreadDriver::new(part).unwrap()) } else { driver_for(part).unwrap() };
        let data = AlignedBuffer::padded(&[7; 8192]).into();
        driver.submit(&mut vec![DeviceOp::Write { id: OpId(1), offset: (4 << 20) - 4096, data, durable: true }]);
        assert_matches!(wait(driver.as_mut(), 1)[&OpId(1)], Err(DeviceError::Write { .. }));
        exercise(driver.as_mut());
        assert!(FileDevice::open(&path).is_err());
        drop(driver);
        let mut content = vec![0; 12 << 20];
        FileDevice::open(&path).unwrap().read_at(0, &mut content).unwrap();
        let written: Vec<usize> = (0..3072).filter(|block| content[block * 4096] != 0).collect();
        assert_eq!(written, (1025..1224).collect::<Vec<usize>>());
    }
}

#[test]
fn a_disk_without_io_uring_is_reported_with_the_reason() {
    let (_directory, device) = file();
    let log = tempfile::NamedTempFile::new().unwrap();
    let subscriber = tracing_subscriber::fmt().with_ansi(false).with_writer(log.reopen().unwrap()).finish();
    let refused = io::Error::from_raw_os_error(libc::EPERM);
    let mut driver = tracing::subscriber::with_default(subscriber, || driver_or_threads(device, Err(refused)).unwrap());
    let text = std::fs::read_to_string(log.path()).unwrap();
    assert!(text.contains("WARN") && text.contains("/disk") && text.contains("Operation not permitted"), "{text}");
    exercise(driver.as_mut());
}

#[test]
fn a_write_refused_for_space_differs_from_one_accepted_and_lost() {
    let write = |durable| DeviceOp::Write {
        id: OpId(1),
        offset: 8192,
        data: AlignedBuffer::padded(&[1; 4096]).into(),
        durable,
    };
    let fails = |faults: &str, operation: DeviceOp| {
        let device = FaultDevice::new(Arc::new(MemoryDevice::new(1 << 20)), faults.parse().unwrap());
        let mut driver = ThreadDriver::new(Arc::new(device)).unwrap();
        driver.submit(&mut vec![operation]);
        wait(&mut driver, 1).remove(&OpId(1)).unwrap().unwrap_err()
    };
    for durable in [false, true] {
        let refused = fails("full", write(durable));
        assert_matches!(refused, DeviceError::NoSpaceBelow { offset: 8192, length: 4096, .. }, "{refused}");
    }
    // The file system had accepted the bytes and then dropped them.
    assert_matches!(fails("full on=flush", write(true)), DeviceError::Write { .. });
    assert_matches!(fails("full on=flush", DeviceOp::Flush { id: OpId(1) }), DeviceError::Flush { .. });
}

#[test]
fn a_device_that_has_lost_its_size_is_gone_and_neither_damaged_nor_full() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("disk");
    let device = std::sync::Arc::new(file::FileDevice::create(&path, 1 << 20).unwrap());
    assert!(device.disappearance().is_none());
    std::fs::File::options().write(true).open(&path).unwrap().set_len(0).unwrap();
    let full = device.explain(std::io::Error::from_raw_os_error(libc::ENOSPC));
    assert!(holdfast_storage_node_store::device::is_gone(&full), "{full}");
    for mut driver in [driver_for(device.clone()).unwrap(), Box::new(thread::ThreadDriver::new(device).unwrap())] {
        driver.submit(&mut vec![DeviceOp::Read { id: OpId(1), offset: 0, length: 4096, cached: false }]);
        let read = wait(driver.as_mut(), 1).remove(&OpId(1));
        assert_matches!(&read, Some(Err(DeviceError::Gone { reason })) if reason.contains("has shrunk"));
    }
}
