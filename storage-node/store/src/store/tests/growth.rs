//! A store on a device that has grown.

use std::io;
use std::sync::Mutex;

use super::*;

const MORE: u64 = 16 << 20;

/// Keeps the state of the device after each write.
struct Moments {
    device: MemoryDevice,
    moments: Mutex<Vec<MemoryDevice>>,
}

impl Device for Moments {
    fn len(&self) -> io::Result<u64> {
        self.device.len()
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.device.read_at(offset, buffer)
    }

    fn write_at(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.device.write_at(offset, data)?;
        self.moments.lock().unwrap().push(self.device.fork());
        Ok(())
    }

    fn flush(&self) -> io::Result<()> {
        self.device.flush()
    }
}

/// Writes one block into each slot from number `first` on, until the disk is full. Returns the first one that did not fit.
fn fill(disk: &mut Disk, first: u64) -> u64 {
    let mut index = first;
    while disk.store.append(append(1, index, index, vec![index as u8; BLOCK])).is_ok() {
        disk.run();
        disk.store.apply(group(1), index, write(index * 16, vec![index as u8; BLOCK]));
        disk.store.checkpoint(group(1), index, state("filling")).unwrap();
        disk.store.release(group(1), index);
        disk.run();
        index += 1;
    }
    index
}

fn verify(disk: &mut Disk, end: u64) {
    for index in 1..end {
        assert_eq!(disk.read(1, index * 16, 1).unwrap(), vec![index as u8; BLOCK]);
    }
}

#[test]
fn a_full_disk_that_has_grown_keeps_its_data_and_takes_more() {
    let mut disk = Disk::new();
    disk.create(1);
    let full = fill(&mut disk, 1);
    let device = disk.device.grown(MORE + 512);
    assert_eq!([Store::grow(&device).unwrap(), Store::grow(&device).unwrap()], [MORE, 0]);
    let mut disk = Disk::open(device);
    let end = fill(&mut disk, full);
    assert!(end > 2 * full, "{full} slots before, {end} after");
    let mut disk = disk.reopen();
    verify(&mut disk, end);
    // Earlier versions refuse a region whose header has another end than the superblock.
    let (region, mut header) = (disk.store.superblock().chunks, vec![0; BLOCK]);
    disk.device.read_at(region.start, &mut header).unwrap();
    assert_eq!(crate::bytes_at::u64_at(&header, 32), region.end);
}

#[test]
fn a_crash_while_a_disk_grows_leaves_the_former_size_or_the_new_one() {
    let mut disk = Disk::new();
    disk.create(1);
    let (end, before) = (fill(&mut disk, 1), disk.store.usage().data_total);
    let device = Moments { device: disk.device.grown(MORE), moments: Mutex::default() };
    Store::grow(&device).unwrap();
    let after = Store::open(&device).unwrap().0.usage().data_total;
    let mut sizes = std::collections::BTreeSet::new();
    let choices: [fn(usize, usize) -> bool; 5] =
        [|_, _| false, |_, _| true, |_, sector| sector == 0, |_, sector| sector > 0, |write, _| write > 0];
    for moment in device.moments.into_inner().unwrap() {
        for choice in choices {
            let crashed = moment.fork();
            crashed.crash(choice);
            let mut disk = Disk::open(crashed);
            sizes.insert(disk.store.usage().data_total);
            verify(&mut disk, end);
        }
    }
    assert_eq!(Vec::from_iter(sizes), [before, after]);
}
