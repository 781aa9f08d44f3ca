//! [`Call`]: what a program does with names and open files, and how the next one is chosen.

use holdfast_testkit_random::Prng;
use rustix::fs::{FallocateFlags, OFlags, RenameFlags};

/// So few that the hosts meet all the time.
pub const FILES: [&str; 6] = ["a", "b", "c", "d/a", "d/b", "e/a"];
pub const DIRECTORIES: [&str; 2] = ["d", "e"];
/// The open files of one turn.
pub const SLOTS: usize = 3;
const OFFSET_MAX: u64 = 40_000;
const LENGTH_MAX: u64 = 20_000;

type Name = &'static str;

#[derive(Debug)]
pub enum Call {
    Open(usize, Name, OFlags),
    Use(usize, Use),
    Status(Name),
    List(Name),
    Rename(Name, Name, RenameFlags),
    Link(Name, Name),
    Symlink(Name),
    Remove(Name),
    MakeDirectory(Name),
    RemoveDirectory(Name),
    SetMode(Name, u32),
    SetOwner(Name, u32),
}

#[derive(Clone, Copy, Debug)]
pub enum Use {
    Read(Range),
    ReadMapping(Range),
    /// `sendfile`, which splices.
    Splice(Range),
    /// This and the next append if the file was opened so. The last field is the seed of the data.
    Write(Range, u64),
    WriteVector(Range, u64),
    WriteMapping(Range, u64),
    /// `copy_file_range` to the start of the file in this slot.
    CopyTo(Range, usize),
    Allocate(Range, FallocateFlags),
    Truncate(u64),
    SetTime(u64),
    SeekEnd,
    Status,
    Sync,
}

#[derive(Clone, Copy, Debug)]
pub struct Range {
    pub offset: u64,
    pub length: usize,
}

impl Call {
    /// `sizes`: those of the open files. They come from the local ext4, because asking the share would refresh its caches.
    pub fn choose(prng: &mut Prng, sizes: &[Option<u64>]) -> Call {
        let slot = prng.index(SLOTS);
        let file = *prng.pick(&FILES);
        let directory = *prng.pick(&DIRECTORIES);
        let how =
            *prng.pick(&[RenameFlags::empty(), RenameFlags::empty(), RenameFlags::EXCHANGE, RenameFlags::NOREPLACE]);
        match (prng.below(60), sizes[slot]) {
            (0..4, _) => Call::Status(file),
            (4, _) => Call::List(if prng.one_in(2) { directory } else { "." }),
            (5..8, _) => Call::Rename(file, FILES[prng.index(FILES.len())], how),
            (8, _) => Call::Rename(directory, DIRECTORIES[prng.index(DIRECTORIES.len())], how),
            (9, _) => Call::Link(file, FILES[prng.index(FILES.len())]),
            (10, _) => Call::Symlink(file),
            (11..13, _) => Call::Remove(file),
            (13, _) => Call::MakeDirectory(directory),
            (14, _) => Call::RemoveDirectory(directory),
            (15, _) => Call::SetMode(file, prng.below(0o1000) as u32),
            (16, _) => Call::SetOwner(file, prng.below(3) as u32),
            (20.., Some(size_bytes)) => Call::Use(slot, Use::choose(prng, size_bytes)),
            _ => {
                let chances = [(OFlags::CREATE, 70), (OFlags::TRUNC, 15), (OFlags::EXCL, 10), (OFlags::APPEND, 25)];
                let flags = chances.into_iter().filter(|(_, percent)| prng.percent(*percent)).map(|(flag, _)| flag);
                Call::Open(slot, file, flags.collect())
            }
        }
    }
}

impl Use {
    fn choose(prng: &mut Prng, size_bytes: u64) -> Use {
        // Most faults are at the end of a file.
        let offset = if prng.one_in(2) { size_bytes.saturating_sub(prng.below(200)) } else { prng.below(OFFSET_MAX) };
        let length_max = if prng.one_in(2) { 300 } else { LENGTH_MAX };
        let range = Range { offset, length: prng.between(1, length_max) as usize };
        let inside = Range { length: range.length.min(size_bytes.saturating_sub(offset) as usize), ..range };
        let data = prng.below(1000);
        match prng.below(24) {
            0..3 => Use::Read(range),
            3..6 => Use::ReadMapping(inside),
            6..9 => Use::Splice(range),
            9..13 => Use::Write(range, data),
            13..15 => Use::WriteVector(range, data),
            15..17 => Use::WriteMapping(inside, data),
            // The guide names why a copy within one file must not reach beyond its end.
            17 => Use::CopyTo(inside, prng.index(SLOTS)),
            18 => Use::Allocate(
                range,
                *prng.pick(&[FallocateFlags::empty(), FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE]),
            ),
            19 => Use::Truncate(offset),
            20 => Use::SetTime(prng.below(3)),
            21 => Use::SeekEnd,
            22 => Use::Status,
            _ => Use::Sync,
        }
    }
}
