//! Detects what a device contains, from its own bytes, before a file system is created on it or mounted.
//!
//! There are two checks, because each misses what the other finds. `blkid` knows signatures, but reports "nothing
//! found" even for a device that it cannot read. So this module also reads the device, where a new file system would
//! write and at places in between. The volume's own record ([`Note`]) never permits what the bytes forbid. It only
//! distinguishes cases in which the bytes are alike.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use crate::command::{self, CommandError};
use crate::file_system::{self, Before, FileSystem, FileSystemError};

const INSPECT_TIMEOUT: Duration = Duration::from_secs(120);
/// Exit codes of `blkid -p`, from its manual.
const FOUND: i32 = 0;
const NOTHING_FOUND: i32 = 2;
const AMBIVALENT: i32 = 8;
/// Bytes to read at the beginning and at the end of a device. Signatures and the first structures of a new file system
/// are there.
const END_BYTES: u64 = 4 << 20;
/// Bytes to read at each place in between: one slot of the storage nodes.
const PLACE_BYTES: u64 = 64 << 10;
/// Maximum number of places in between. With it, a large device takes at most a second.
const PLACES_MAX: u64 = 256;
/// mkfs.ext4 leaves the first bytes of the device zero until all other data is written, and then writes the superblock.
const EXT4_LAST_BYTES: u64 = 2048;
/// Offset of `sb_inprogress` in the superblock of XFS, which is at the start of the device. It is 1 until mkfs.xfs has
/// finished.
const XFS_IN_PROGRESS_AT: u64 = 126;

/// The content of a device, according to its bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Content {
    /// Only zeroes, at all places that were read.
    Zeroes,
    FileSystem(FileSystem),
    /// A file system whose mkfs has not finished, or was interrupted.
    Unfinished(FileSystem),
    /// Another known signature, described for people.
    Foreign(String),
    /// Data without a known signature. `first` is the offset of the first byte that is not zero.
    Bytes {
        first: u64,
    },
}

/// What the volume has recorded about its file system, equal on all of its replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Note {
    /// No file system was created through Holdfast.
    Nothing,
    /// mkfs was started, and its end is not recorded.
    Begun,
    /// A file system was created or mounted, or the volume was attached as a raw device.
    Carries,
}

/// What to do with a device before it is mounted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Plan {
    /// Create a file system.
    Make(Before),
    /// Use the existing file system.
    Use(FileSystem),
}

impl Content {
    /// Inspects the device.
    pub fn of(device: &Path) -> Result<Content, FileSystemError> {
        let mut blkid = Command::new("blkid");
        blkid.args(["-p", "-o", "export", "-s", "TYPE", "-s", "PTTYPE"]).arg(device);
        let (code, words) = match command::run_coded(&mut blkid, INSPECT_TIMEOUT, &[FOUND, NOTHING_FOUND, AMBIVALENT]) {
            Err(CommandError::Start { source, .. }) if source.kind() == io::ErrorKind::NotFound => {
                return Err(FileSystemError::NoBlkid(device.to_owned()));
            }
            ended => ended?,
        };
        let io = |source| FileSystemError::Io { path: device.to_owned(), source };
        let file = File::open(device).map_err(io)?;
        match signature(code, &words) {
            Some(Content::FileSystem(FileSystem::Xfs)) if is_unfinished_xfs(&file).map_err(io)? => {
                Ok(Content::Unfinished(FileSystem::Xfs))
            }
            Some(found) => Ok(found),
            None => {
                let first = first_byte(&file, file_system::size(device)?).map_err(io)?;
                Ok(first.map_or(Content::Zeroes, |first| Content::Bytes { first }))
            }
        }
    }

    /// The complete file system on the device.
    pub fn file_system(&self) -> Option<FileSystem> {
        match self {
            Content::FileSystem(found) => Some(*found),
            _ => None,
        }
    }

    /// Decides whether to create a file system or to use the existing one. A refusal changes nothing on the device.
    pub fn plan(&self, device: &Path, note: Note, desired: Option<FileSystem>) -> Result<Plan, FileSystemError> {
        let holds = |found: String| Err(FileSystemError::Holds { device: device.to_owned(), found });
        match (self, note) {
            (Content::FileSystem(found), _) => match desired {
                Some(desired) if desired != *found => {
                    let (found, desired) = (found.name(), desired.name());
                    Err(FileSystemError::Other { device: device.to_owned(), found, desired })
                }
                _ => Ok(Plan::Use(*found)),
            },
            (Content::Zeroes, Note::Nothing) => Ok(Plan::Make(Before::Zeroes)),
            (Content::Zeroes | Content::Unfinished(_), Note::Begun) => Ok(Plan::Make(Before::Anything)),
            (Content::Bytes { first }, Note::Begun) if *first >= EXT4_LAST_BYTES => Ok(Plan::Make(Before::Anything)),
            (Content::Zeroes, Note::Carries) => Err(FileSystemError::Missing(device.to_owned())),
            (Content::Unfinished(kind), _) => holds(format!("an incomplete {} file system", kind.name())),
            (Content::Foreign(found), _) => holds(found.clone()),
            (Content::Bytes { first }, _) => holds(format!("data without a known signature, from byte {first} on")),
        }
    }
}

/// Interprets the output of blkid; `None`: no signature found. If there is a partition table and a file system, one of
/// them is a remnant, and there is no way to know which.
fn signature(code: i32, words: &str) -> Option<Content> {
    let value = |key: &str| words.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix('='));
    match (code, value("TYPE"), value("PTTYPE")) {
        (AMBIVALENT, ..) => Some(Content::Foreign("signatures of several kinds (wipefs lists them)".into())),
        (_, Some(kind), Some(table)) => Some(Content::Foreign(format!("{kind} and a partition table ({table})"))),
        (_, Some(kind), None) => Some(match kind.parse() {
            Ok(known) => Content::FileSystem(known),
            Err(_) => Content::Foreign(kind.to_owned()),
        }),
        (_, None, Some(table)) => Some(Content::Foreign(format!("a partition table ({table})"))),
        (_, None, None) => None,
    }
}

fn is_unfinished_xfs(device: &File) -> io::Result<bool> {
    let mut in_progress = [0];
    device.read_exact_at(&mut in_progress, XFS_IN_PROGRESS_AT)?;
    Ok(in_progress != [0])
}

/// Returns the offset of the first byte that is not zero, among those that are read.
fn first_byte(device: &File, size: u64) -> io::Result<Option<u64>> {
    let mut buffer = vec![0; usize::try_from(PLACE_BYTES).expect("the size fits an address")];
    for at in places(size) {
        let length = usize::try_from(PLACE_BYTES.min(size - at)).expect("it is at most the size of the buffer");
        let bytes = &mut buffer[..length];
        device.read_exact_at(bytes, at)?;
        if let Some(first) = bytes.iter().position(|byte| *byte != 0) {
            return Ok(Some(at + first as u64));
        }
    }
    Ok(None)
}

/// The offsets at which [`PLACE_BYTES`] are read: both ends completely, and evenly distributed places in between. Their
/// distance is a power of two, so that they include the beginnings of ext4 block groups.
fn places(size: u64) -> impl Iterator<Item = u64> {
    let apart = (size / PLACES_MAX).next_power_of_two().max(PLACE_BYTES);
    let head = END_BYTES.min(size);
    let tail = size.saturating_sub(END_BYTES).next_multiple_of(PLACE_BYTES).max(head);
    let every = |from: u64, to: u64, apart: u64| {
        (from..to).step_by(usize::try_from(apart).expect("a distance within a device fits an address"))
    };
    let between = every(head.next_multiple_of(apart), tail, apart);
    every(0, head, PLACE_BYTES).chain(between).chain(every(tail, size, PLACE_BYTES))
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::path::PathBuf;

    use super::*;

    const SIZE: u64 = 400 << 20;
    const NOTES: [Note; 3] = [Note::Nothing, Note::Begun, Note::Carries];

    /// A file that replaces a device.
    struct Disk(tempfile::NamedTempFile);

    impl Disk {
        fn empty() -> Disk {
            let file = tempfile::NamedTempFile::new().unwrap();
            file.as_file().set_len(SIZE).unwrap();
            Disk(file)
        }

        fn with(bytes: &[u8], at: u64) -> Disk {
            let disk = Disk::empty();
            disk.write(bytes, at);
            disk
        }

        fn made(kind: FileSystem) -> Disk {
            let disk = Disk::empty();
            file_system::make(disk.0.path(), kind, Before::Zeroes, &[]).unwrap();
            disk
        }

        fn write(&self, bytes: &[u8], at: u64) {
            self.0.as_file().write_all_at(bytes, at).unwrap();
        }

        fn content(&self) -> Content {
            Content::of(self.0.path()).unwrap()
        }
    }

    fn plans(content: &Content, desired: Option<FileSystem>) -> [Option<Plan>; 3] {
        NOTES.map(|note| content.plan(Path::new("/dev/x"), note, desired).ok())
    }

    #[test]
    fn a_file_system_is_created_only_where_no_data_is_lost() {
        let (new, again) = (Some(Plan::Make(Before::Zeroes)), Some(Plan::Make(Before::Anything)));
        assert_eq!(plans(&Content::Zeroes, None), [new, again, None]);
        // An interrupted mkfs leaves no superblock. Data of a user begins earlier.
        assert_eq!(plans(&Content::Bytes { first: EXT4_LAST_BYTES }, None), [None, again, None]);
        assert_eq!(plans(&Content::Bytes { first: EXT4_LAST_BYTES - 1 }, None), [None; 3]);
        assert_eq!(plans(&Content::Unfinished(FileSystem::Xfs), None), [None, again, None]);
        assert_eq!(plans(&Content::Foreign("LVM2_member".into()), None), [None; 3]);
    }

    #[test]
    fn an_existing_file_system_is_used_whatever_the_volume_has_recorded() {
        let existing = Content::FileSystem(FileSystem::Xfs);
        for desired in [None, Some(FileSystem::Xfs)] {
            assert_eq!(plans(&existing, desired), [Some(Plan::Use(FileSystem::Xfs)); 3]);
        }
        assert_eq!(plans(&existing, Some(FileSystem::Ext4)), [None; 3]);
        let refusal = existing.plan(Path::new("/dev/x"), Note::Nothing, Some(FileSystem::Ext4)).unwrap_err();
        assert!(refusal.is_about_content());
        assert_eq!(refusal.to_string(), "/dev/x contains xfs, not ext4: nothing was changed on it");
    }

    #[test]
    fn the_output_of_blkid_is_parsed() {
        let foreign = |what: &str| Some(Content::Foreign(what.into()));
        assert_eq!(signature(NOTHING_FOUND, ""), None);
        assert_eq!(signature(FOUND, "DEVNAME=/dev/x\nTYPE=ext4\n"), Some(Content::FileSystem(FileSystem::Ext4)));
        assert_eq!(signature(FOUND, "DEVNAME=/dev/x\nTYPE=zfs_member\n"), foreign("zfs_member"));
        assert_eq!(signature(FOUND, "DEVNAME=/dev/x\nPTTYPE=gpt\n"), foreign("a partition table (gpt)"));
        let both = "DEVNAME=/dev/x\nTYPE=ext4\nPTTYPE=dos\n";
        assert_eq!(signature(FOUND, both), foreign("ext4 and a partition table (dos)"));
        assert_matches!(signature(AMBIVALENT, ""), Some(Content::Foreign(_)));
    }

    #[test]
    fn the_content_of_a_device_is_detected_from_its_bytes_needs_mkfs() {
        assert_eq!(Disk::empty().content(), Content::Zeroes);
        for kind in [FileSystem::Ext4, FileSystem::Xfs] {
            assert_eq!(Disk::made(kind).content(), Content::FileSystem(kind));
        }
        let luks = Disk::with(b"LUKS\xba\xbe\x00\x01", 0);
        assert_eq!(luks.content(), Content::Foreign("crypto_LUKS".into()));
        let swap = Disk::empty();
        command::run(Command::new("mkswap").arg(swap.0.path()), INSPECT_TIMEOUT, &[0]).unwrap();
        assert_eq!(swap.content(), Content::Foreign("swap".into()));
        // One partition of type Linux.
        let mut table = [0; 512];
        (table[450], table[455], table[459]) = (0x83, 8, 8);
        table[510..].copy_from_slice(&[0x55, 0xaa]);
        assert_eq!(Disk::with(&table, 0).content(), Content::Foreign("a partition table (dos)".into()));
        for at in [0, 5000, SIZE / 2, SIZE - 1] {
            assert_eq!(Disk::with(&[7], at).content(), Content::Bytes { first: at });
        }
    }

    #[test]
    fn an_interrupted_mkfs_is_started_again_needs_mkfs() {
        // Undo what both programs write last.
        let ext4 = Disk::made(FileSystem::Ext4);
        ext4.write(&[0; EXT4_LAST_BYTES as usize], 0);
        let xfs = Disk::made(FileSystem::Xfs);
        xfs.write(&[1], XFS_IN_PROGRESS_AT);
        for disk in [ext4, xfs] {
            assert_eq!(plans(&disk.content(), None), [None, Some(Plan::Make(Before::Anything)), None]);
        }
    }

    #[test]
    fn an_unreadable_device_is_not_treated_as_empty_needs_mkfs() {
        let missing = PathBuf::from("/no/such/device");
        assert_matches!(Content::of(&missing), Err(FileSystemError::Io { .. }));
        assert_matches!(Content::of(Path::new("/")), Err(FileSystemError::Io { .. }));
    }

    #[test]
    fn both_ends_are_read_completely_and_the_rest_in_places() {
        for size in [0, 1, 4096, END_BYTES + 1, 2 * END_BYTES + 4096, SIZE, 10 << 40] {
            let places: Vec<u64> = places(size).collect();
            assert!(places.is_sorted() && places.iter().all(|at| *at < size), "{size}");
            let ends = (size.min(2 * END_BYTES)).div_ceil(PLACE_BYTES);
            assert!((ends..=ends + PLACES_MAX + 1).contains(&(places.len() as u64)), "{size}: {}", places.len());
            assert!(places.last().is_none_or(|last| size - last <= PLACE_BYTES), "{size}");
        }
        let small = PLACES_MAX * PLACE_BYTES;
        assert_eq!(places(small).count() as u64, small / PLACE_BYTES, "a small device is read completely");
    }
}
