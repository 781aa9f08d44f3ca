use std::assert_matches;

use super::*;
use crate::device::memory::MemoryDevice;

const GOLDEN: &[u8] = include_bytes!("../../golden/superblock-1.bin");

fn golden() -> Superblock {
    Superblock {
        version: 1,
        incompat: 0,
        ro_compat: 0,
        cluster: ClusterId::from_bytes([0x11; 16]).unwrap(),
        node: NodeId::from_bytes([0x22; 16]).unwrap(),
        disk: DiskId::from_bytes([0x33; 16]).unwrap(),
        lanes: 1,
        clean: true,
        boot_epoch: 7,
        generation: 9,
        device_bytes: 64 << 20,
        wal: Region::new(1 << 20, 33 << 20),
        wal_segment_bytes: 8 << 20,
        chunks: Region::new(33 << 20, 64 << 20),
        part: Part::WHOLE,
    }
}

fn disk() -> MemoryDevice {
    let device = MemoryDevice::new(64 << 20);
    golden().write(&device).unwrap();
    device
}

/// Writes a superblock as another program might have written it, without any checks.
fn write_raw(device: &MemoryDevice, superblock: &Superblock) {
    let block = superblock.encode();
    for copy in COPIES {
        device.write_at(copy, &block).unwrap();
    }
}

#[test]
fn the_first_superblock_format_never_changes() {
    assert_eq!(golden().encode()[..PART_INDEX_AT], *GOLDEN);
    let mut block = GOLDEN.to_vec();
    block.resize(BLOCK_BYTES, 0);
    assert!(matches!(Superblock::decode(&block), Copy::Valid(found) if found == golden()));
}

#[test]
fn the_superblock_of_a_part_never_changes() {
    let part = Superblock { version: 2, incompat: 1, part: Part { index: 2, count: 3 }, ..golden() };
    let mut block = include_bytes!("../../golden/superblock-2.bin").to_vec();
    block.resize(BLOCK_BYTES, 0);
    assert_eq!(part.encode()[..], block);
    assert!(matches!(Superblock::decode(&block), Copy::Valid(found) if found == part));
    for (index, count) in [(0, 0), (3, 3), (0, PARTS_MAX + 1)] {
        let invalid = Superblock { part: Part { index, count }, ..part.clone() };
        assert!(matches!(Superblock::decode(&invalid.encode()), Copy::Damaged), "{index} of {count}");
    }
}

#[test]
fn one_whole_copy_is_enough_and_none_is_an_error() {
    for (copy, offset) in COPIES.into_iter().enumerate() {
        let device = disk();
        device.corrupt(offset + 100, 1);
        assert_eq!(Superblock::read(&device).unwrap(), Some(golden()));
        assert!(!Superblock::whole_copies(&device)[copy]);
    }
    let device = disk();
    COPIES.iter().for_each(|offset| device.corrupt(offset + 100, 1));
    assert_matches!(Superblock::read(&device), Err(OpenError::SuperblockDamaged));
}

#[test]
fn a_crash_in_a_change_leaves_the_old_or_new_one_with_either_copy_bad() {
    let next = Superblock { generation: 10, boot_epoch: 8, ..golden() };
    for bad in [None, Some(COPIES[0]), Some(COPIES[1])] {
        let device = disk();
        if let Some(offset) = bad {
            device.corrupt(offset + 100, 1);
        }
        /// Fails like a power failure, in the middle of the `n`th write from now.
        struct Cut(MemoryDevice, std::sync::Mutex<usize>);
        impl Device for Cut {
            fn len(&self) -> io::Result<u64> {
                self.0.len()
            }
            fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
                self.0.read_at(offset, buffer)
            }
            fn write_at(&self, offset: u64, data: &[u8]) -> io::Result<()> {
                self.0.write_at(offset, data)?;
                let mut left = self.1.lock().unwrap();
                *left = left.checked_sub(1).ok_or(io::ErrorKind::Interrupted)?;
                Ok(())
            }
            fn flush(&self) -> io::Result<()> {
                self.0.flush()
            }
        }
        for cut in 0..2 {
            // The fields are in the first sector: a tear within the block leaves the old or the new checksum.
            for survives in [0..0, 0..1, 1..8, 0..8] {
                let torn = device.fork();
                next.write(&Cut(torn.clone(), cut.into())).unwrap_err();
                torn.crash(|_, sector| survives.contains(&sector));
                let found = Superblock::read(&torn).unwrap().unwrap();
                assert!(found == next || found == golden(), "{found:?}");
            }
        }
    }
}

#[test]
fn an_incompatible_superblock_is_refused() {
    let device = disk();
    write_raw(&device, &Superblock { incompat: 4, ..golden() });
    assert_matches!(Superblock::read(&device), Err(OpenError::NewerFormat { unknown_bits: 4 }));
    write_raw(&device, &Superblock { ro_compat: 2, ..golden() });
    let found = Superblock::read(&device).unwrap().unwrap();
    assert_matches!(found.check_writable(), Err(OpenError::NewerFormat { unknown_bits: 2 }));
    write_raw(&device, &Superblock { device_bytes: 65 << 20, ..golden() });
    assert_matches!(Superblock::read(&device), Err(OpenError::TooSmall { .. }));
    write_raw(&device, &Superblock { wal_segment_bytes: 12345, ..golden() });
    assert_matches!(Superblock::read(&device), Err(OpenError::SuperblockDamaged));
    let foreign = MemoryDevice::new(1 << 20);
    foreign.corrupt(510, 2);
    assert_matches!(Superblock::read(&foreign), Err(OpenError::Foreign));
    assert_matches!(Superblock::read(&MemoryDevice::new(8192)), Err(OpenError::TooSmall { .. }));
}
