//! [`Side`]: two hosts with their open files, on the share or on the local ext4. It makes calls, and describes their results.

use std::fs::{self, File, Metadata, Permissions};
use std::io::{self, IoSlice, Read as _, Seek as _, SeekFrom};
use std::os::unix::fs::{FileExt as _, MetadataExt as _, PermissionsExt as _, lchown, symlink};
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use holdfast_testkit_random::Prng;
use memmap2::{MmapMut, MmapOptions};
use rustix::fs::{CWD, FlockOperation, Mode, OFlags};

use super::calls::{Call, DIRECTORIES, FILES, Range, SLOTS, Use};

/// More than any file gets. Databases also map more than their file has.
const MAPPED_BYTES: usize = 32 << 20;

/// What ends a turn. Only turns under a lock use files that were opened in an earlier one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HandOver {
    Close,
    /// The files stay open, and another one is renamed.
    Rename,
    Flock,
    RecordLock,
}

pub struct Side {
    hosts: [Host; 2],
    /// Those of the present turn.
    host: usize,
    hand_over: HandOver,
}

struct Host {
    root: PathBuf,
    lock: File,
    /// The files of the turns without a lock, and of those with one.
    slots: [[Option<OpenFile>; SLOTS]; 2],
}

struct OpenFile {
    file: File,
    /// Before Linux 6.6, a file that is opened to append cannot be mapped.
    mapping: Option<MmapMut>,
}

impl Side {
    pub fn new(roots: [PathBuf; 2]) -> Side {
        fs::create_dir_all(roots[0].join(DIRECTORIES[0])).unwrap();
        let host =
            |root: PathBuf| Host { lock: File::create(root.join("lock")).unwrap(), root, slots: Default::default() };
        Side { hosts: roots.map(host), host: 0, hand_over: HandOver::Close }
    }

    pub fn open_sizes(&mut self) -> Vec<Option<u64>> {
        self.slots().iter().map(|slot| slot.as_ref().map(|open| open.file.metadata().unwrap().len())).collect()
    }

    /// The status and the content of every file, as this host sees them.
    pub fn files(&self, host: usize) -> Vec<Option<(String, Vec<u8>)>> {
        let read = |path: PathBuf| Some((status(&fs::metadata(&path).ok()?), fs::read(path).unwrap()));
        FILES.iter().map(|name| read(self.hosts[host].root.join(name))).collect()
    }

    pub fn begin_turn(&mut self, host: usize, hand_over: HandOver) {
        self.host = host;
        self.hand_over = hand_over;
        let lock = &self.hosts[host].lock;
        match hand_over {
            HandOver::Close | HandOver::Rename => *self.slots() = Default::default(),
            HandOver::Flock => lock.try_lock().unwrap(),
            HandOver::RecordLock => rustix::fs::fcntl_lock(lock, FlockOperation::NonBlockingLockExclusive).unwrap(),
        }
    }

    pub fn end_turn(&mut self) {
        let Host { root, lock, .. } = &self.hosts[self.host];
        match self.hand_over {
            HandOver::Close => *self.slots() = Default::default(),
            HandOver::Rename => {
                let [from, to] = if root.join("lock").exists() { ["lock", "lock.1"] } else { ["lock.1", "lock"] };
                fs::rename(root.join(from), root.join(to)).unwrap();
            }
            HandOver::Flock => lock.unlock().unwrap(),
            HandOver::RecordLock => rustix::fs::fcntl_lock(lock, FlockOperation::Unlock).unwrap(),
        }
    }

    pub fn make(&mut self, call: &Call) -> io::Result<String> {
        let root = self.hosts[self.host].root.clone();
        match *call {
            Call::Open(slot, name, flags) => {
                let file =
                    File::from(rustix::fs::open(root.join(name), flags | OFlags::RDWR | OFlags::CLOEXEC, Mode::RWXU)?);
                // SAFETY: only bytes within the file are used, and only during a call of this thread.
                let map = || unsafe { MmapOptions::new().len(MAPPED_BYTES).map_mut(&file) };
                let mapping = (!flags.contains(OFlags::APPEND)).then(map).transpose()?;
                self.slots()[slot] = Some(OpenFile { file, mapping });
            }
            Call::Use(slot, how) => return self.use_file(slot, how),
            Call::Status(name) => return Ok(status(&fs::symlink_metadata(root.join(name))?)),
            Call::List(name) => {
                let describe =
                    |entry: fs::DirEntry| Ok(format!("{:?} {}", entry.file_name(), status(&entry.metadata()?)));
                let mut entries =
                    fs::read_dir(root.join(name))?.map(|entry| describe(entry?)).collect::<io::Result<Vec<_>>>()?;
                entries.sort();
                return Ok(entries.join("; "));
            }
            Call::Rename(from, to, how) => rustix::fs::renameat_with(CWD, root.join(from), CWD, root.join(to), how)?,
            Call::Link(from, to) => fs::hard_link(root.join(from), root.join(to))?,
            Call::Symlink(name) => symlink(FILES[0], root.join(name))?,
            Call::Remove(name) => fs::remove_file(root.join(name))?,
            Call::MakeDirectory(name) => fs::create_dir(root.join(name))?,
            Call::RemoveDirectory(name) => fs::remove_dir(root.join(name))?,
            Call::SetMode(name, mode) => fs::set_permissions(root.join(name), Permissions::from_mode(mode))?,
            Call::SetOwner(name, user) => lchown(root.join(name), Some(user), None)?,
        }
        Ok(String::new())
    }

    pub fn remove(self) {
        fs::remove_dir_all(&self.hosts[1].root).unwrap();
    }

    fn slots(&mut self) -> &mut [Option<OpenFile>; SLOTS] {
        let is_locked = matches!(self.hand_over, HandOver::Flock | HandOver::RecordLock);
        &mut self.hosts[self.host].slots[usize::from(is_locked)]
    }

    fn use_file(&mut self, slot: usize, how: Use) -> io::Result<String> {
        let OpenFile { file, mapping } = self.slots()[slot].as_mut().unwrap();
        let data = |range: Range, seed| Prng::new(seed).bytes(range.length);
        match (how, mapping) {
            (Use::ReadMapping(range), Some(mapping)) => {
                return Ok(digest(&mapping[range.offset as usize..][..range.length]));
            }
            (Use::Read(range) | Use::ReadMapping(range), _) => {
                let mut bytes = vec![0; range.length];
                let length = file.read_at(&mut bytes, range.offset)?;
                return Ok(digest(&bytes[..length]));
            }
            (Use::Splice(Range { mut offset, length }), _) => {
                let (mut reader, writer) = io::pipe()?;
                let mut bytes = vec![0; rustix::fs::sendfile(writer, file, Some(&mut offset), length)?];
                reader.read_exact(&mut bytes)?;
                return Ok(digest(&bytes));
            }
            (Use::WriteMapping(range, seed), Some(mapping)) => {
                mapping[range.offset as usize..][..range.length].copy_from_slice(&data(range, seed));
                mapping.flush()?;
            }
            (Use::Write(range, seed) | Use::WriteMapping(range, seed), _) => {
                file.write_all_at(&data(range, seed), range.offset)?
            }
            (Use::WriteVector(range, seed), _) => {
                let bytes = data(range, seed);
                let parts: Vec<IoSlice<'_>> = bytes.chunks(50).map(IoSlice::new).collect();
                return Ok(rustix::io::pwritev(file, &parts, range.offset)?.to_string());
            }
            (Use::CopyTo(Range { mut offset, length }, other), _) => {
                let slots = &*self.slots();
                let Some((from, to)) = slots[slot].as_ref().zip(slots[other].as_ref()) else {
                    return Ok(String::new());
                };
                return Ok(rustix::fs::copy_file_range(&from.file, Some(&mut offset), &to.file, Some(&mut 0), length)?
                    .to_string());
            }
            (Use::Allocate(range, flags), _) => rustix::fs::fallocate(file, flags, range.offset, range.length as u64)?,
            (Use::Truncate(size_bytes), _) => file.set_len(size_bytes)?,
            (Use::SetTime(seconds), _) => file.set_modified(SystemTime::UNIX_EPOCH + Duration::from_secs(seconds))?,
            (Use::SeekEnd, _) => return Ok(file.seek(SeekFrom::End(0))?.to_string()),
            (Use::Status, _) => return Ok(status(&file.metadata()?)),
            (Use::Sync, _) => file.sync_data()?,
        }
        Ok(String::new())
    }
}

fn status(metadata: &Metadata) -> String {
    format!("mode {:o}, user {}, {} links, {} bytes", metadata.mode(), metadata.uid(), metadata.nlink(), metadata.len())
}

fn digest(bytes: &[u8]) -> String {
    format!("{} bytes with the checksum {:08x}", bytes.len(), crc32c::crc32c(bytes))
}
