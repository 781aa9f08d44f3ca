//! [`Ext4`]: the tree of a share on a mounted ext4 file system.
//!
//! The server's own files are in a directory that no session can reach: `sessions/N` has a record as an extended
//! attribute, and `open/NODE` is a hidden link. ext4 journals extended attributes in order with all other metadata, unless
//! it has the feature `fast_commit`. The blocks of `sessions/0` are a reserve, from which a full share takes space for
//! hidden links.

mod changes;
mod files;

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::Arc;

use holdfast_host::mounting::SHARE_RECORDS as HIDDEN_DIRECTORY;
use holdfast_share_core::{Commit, RECORD_BYTES, SESSIONS_MAX, Tree};
use holdfast_wire_share::file::{Attributes, BLOCK_BYTES, Change, NewFile, Node, Query};
use holdfast_wire_share::message::Answer;
use holdfast_wire_share::{Errno, Name};
use rustix::fs::{self, AtFlags, FallocateFlags, Mode, OFlags, XattrFlags};

pub(crate) use self::files::Files;
use crate::sys;
use crate::trimmer::Trimmer;

const RECORD: &str = "trusted.holdfast";
/// Enough for about 20,000 hidden links.
const RESERVE_BYTES: u64 = 1 << 20;
/// Enough for a directory to grow once.
const RESERVE_STEP_BYTES: u64 = 16 << 10;

#[derive(Debug, thiserror::Error)]
pub enum Ext4Error {
    #[error("cannot {step}")]
    Step { step: &'static str, source: io::Error },
    #[error("a share needs ext4 with {0}: copy the files into a new share")]
    Needs(&'static str),
}

pub struct Ext4 {
    files: Arc<Files>,
    sessions: OwnedFd,
    hidden_links: OwnedFd,
    trimmer: Arc<Trimmer>,
    /// The files with writes that are not synced. Only a descriptor that was open meanwhile is sure to report a failure.
    written: BTreeMap<Node, WrittenFile>,
    is_reserve_short: bool,
}

struct WrittenFile {
    file: File,
    /// Its size before these writes.
    former_bytes: u64,
    has_grown: bool,
}

pub struct Ext4Commit {
    /// The written files, each with whether its time has to be durable.
    files: Vec<(File, bool)>,
    /// Its sync commits the journal.
    record: Option<OwnedFd>,
    /// A file has grown within its last block. The commit of its size would not wait for that data.
    fills_former_block: bool,
}

impl Ext4 {
    /// The calling thread has to be the one that uses the tree. The mount may be detached afterwards.
    ///
    /// # Errors
    /// The process lacks a capability, or the file system has no space for the server's own files.
    pub fn open(mount: &Path) -> Result<Ext4, Ext4Error> {
        let step = |step| move |source: rustix::io::Errno| Ext4Error::Step { step, source: source.into() };
        sys::keep_capabilities().map_err(step("keep the capabilities of root, for which CAP_SETPCAP is needed"))?;
        let root =
            fs::open(mount, OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty()).map_err(step("open the mount"))?;
        let own_files = || {
            let hidden = directory(&root, HIDDEN_DIRECTORY)?;
            let (sessions, hidden_links) = (directory(&hidden, "sessions")?, directory(&hidden, "open")?);
            let mut inodes = BTreeSet::new();
            for directory in [&hidden, &sessions, &hidden_links] {
                inodes.insert(fs::fstat(directory)?.st_ino as u32);
            }
            for index in 0..SESSIONS_MAX {
                inodes.insert(fs::fstat(record_file(&sessions, index, OFlags::CREATE)?)?.st_ino as u32);
            }
            Ok((sessions, hidden_links, inodes))
        };
        let (sessions, hidden_links, inodes) = own_files().map_err(|error| match error {
            rustix::io::Errno::NOSPC => Ext4Error::Needs("2 MiB of free space and 260 free inodes"),
            error => step("create the records of the sessions")(error),
        })?;
        let files = Files::new(root, inodes);
        files.check_access().map_err(step("open a file by its inode, for which CAP_DAC_READ_SEARCH is needed"))?;
        let of_trimmer =
            rustix::io::fcntl_dupfd_cloexec(&sessions, 0).map_err(step("open the records of the sessions"))?;
        let trimmer = Arc::new(Trimmer::new(of_trimmer));
        let mut tree = Ext4 {
            files: Arc::new(files),
            sessions,
            hidden_links,
            trimmer,
            written: BTreeMap::new(),
            is_reserve_short: true,
        };
        tree.maybe_fill_reserve();
        Ok(tree)
    }

    /// Returns a function that grows the file system to a number of bytes while it is in use, and may be called by any
    /// thread. That needs `CAP_SYS_RESOURCE`.
    ///
    /// # Errors
    /// The process has too many descriptors.
    pub fn grower(&self) -> io::Result<impl Fn(u64) -> io::Result<()> + Send + use<>> {
        let directory = self.sessions.try_clone()?;
        Ok(move |size_bytes: u64| Ok(sys::resize(&directory, size_bytes / 4096)?))
    }

    pub(crate) fn trimmer(&self) -> Arc<Trimmer> {
        Arc::clone(&self.trimmer)
    }

    pub(crate) fn files(&self) -> Arc<Files> {
        Arc::clone(&self.files)
    }

    /// It leaves space for the records, which a new share has not written yet.
    fn maybe_fill_reserve(&mut self) {
        let has_space =
            || fs::fstatvfs(&self.sessions).is_ok_and(|usage| usage.f_bavail * usage.f_frsize > 4 * RESERVE_BYTES);
        if self.is_reserve_short && has_space() {
            let reserve = record_file(&self.sessions, 0, OFlags::WRONLY);
            self.is_reserve_short =
                reserve.and_then(|file| fs::fallocate(file, FallocateFlags::empty(), 0, RESERVE_BYTES)).is_err();
        }
    }

    fn use_reserve(&mut self) -> rustix::io::Result<()> {
        self.is_reserve_short = true;
        let reserve = record_file(&self.sessions, 0, OFlags::WRONLY)?;
        fs::ftruncate(&reserve, (fs::fstat(&reserve)?.st_size as u64).saturating_sub(RESERVE_STEP_BYTES))?;
        // ext4 frees the blocks with the commit.
        fs::fsync(reserve)
    }

    fn link_hidden(&self, file: &OwnedFd, node: Node) -> rustix::io::Result<()> {
        fs::linkat(file, "", &self.hidden_links, node.0.to_string(), AtFlags::EMPTY_PATH)
    }
}

impl Commit for Ext4Commit {
    /// The data and the journal are written at the same time. With `data=ordered` and `dioread_lock`, only the commit block
    /// waits for the data of new blocks. The syncs of the files wait for the rest, and report errors.
    fn run(self) -> Result<(), Errno> {
        self.files.iter().for_each(|(file, _)| sys::start_writeback(file));
        let sync_journal = || self.record.as_ref().map_or(Ok(()), fs::fsync);
        let sync_files = || {
            self.files
                .iter()
                .try_for_each(|(file, needs_time)| if *needs_time { fs::fsync(file) } else { fs::fdatasync(file) })
        };
        if self.fills_former_block {
            sync_files().and_then(|()| sync_journal()).map_err(errno)
        } else {
            sync_journal().and_then(|()| sync_files()).map_err(errno)
        }
    }
}

impl Tree for Ext4 {
    type Commit = Ext4Commit;

    fn lookup(&mut self, parent: Node, name: &Name) -> Result<Attributes, Errno> {
        self.files.lookup(parent, name).map_err(errno)
    }

    fn attributes(&mut self, node: Node) -> Result<Attributes, Errno> {
        self.files.find(node).map(|(_, attributes)| attributes).map_err(errno)
    }

    fn has_acl(&mut self, node: Node) -> Result<bool, Errno> {
        self.files.has_acl(node).map_err(errno)
    }

    fn query(&mut self, query: &Query) -> Result<Answer, Errno> {
        self.files.query(query).map_err(errno)
    }

    fn change(&mut self, change: &Change) -> Result<(), Errno> {
        self.trimmer.sample();
        changes::make(&self.files, change).map_err(errno)
    }

    fn write(&mut self, node: Node, offset: u64, data: &[u8]) -> Result<(), Errno> {
        let written = match self.written.entry(node) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => {
                let file = self.files.open_regular(node, OFlags::WRONLY).map_err(errno)?;
                let former_bytes = fs::fstat(&file).map_err(errno)?.st_size as u64;
                entry.insert(WrittenFile { file, former_bytes, has_grown: false })
            }
        };
        written.has_grown |= offset.saturating_add(data.len() as u64) > written.former_bytes;
        changes::write(&written.file, offset, data).map_err(errno)
    }

    fn create_kept(&mut self, parent: Node, file: &NewFile) -> Result<Node, Errno> {
        let file = changes::create_unnamed(&self.files, parent, file).map_err(errno)?;
        let node = files::attributes_of(&file).map_err(errno)?.node;
        self.link_hidden(&file, node).map_err(errno)?;
        Ok(node)
    }

    fn keep(&mut self, node: Node) -> Result<(), Errno> {
        let (file, _) = self.files.find(node).map_err(errno)?;
        match self.link_hidden(&file, node) {
            Err(rustix::io::Errno::NOSPC) => {
                self.use_reserve().and_then(|()| self.link_hidden(&file, node)).map_err(errno)
            }
            Err(rustix::io::Errno::EXIST) => Ok(()),
            result => result.map_err(errno),
        }
    }

    fn release(&mut self, node: Node) -> Result<(), Errno> {
        self.trimmer.sample();
        fs::unlinkat(&self.hidden_links, node.0.to_string(), AtFlags::empty()).map_err(errno)
    }

    fn kept(&mut self) -> Result<Vec<Node>, Errno> {
        let entries =
            fs::Dir::read_from(&self.hidden_links).and_then(Iterator::collect::<Result<Vec<_>, _>>).map_err(errno)?;
        Ok(entries.iter().filter_map(|entry| entry.file_name().to_str().ok()?.parse().ok().map(Node)).collect())
    }

    fn record(&mut self, index: usize) -> Result<Option<Vec<u8>>, Errno> {
        let mut bytes = vec![0; RECORD_BYTES];
        let file = record_file(&self.sessions, index, OFlags::empty()).map_err(errno)?;
        match fs::fgetxattr(file, RECORD, &mut bytes[..]) {
            Err(rustix::io::Errno::NODATA) => Ok(None),
            result => result.map(|_| Some(bytes)).map_err(errno),
        }
    }

    fn write_record(&mut self, index: usize, bytes: &[u8]) -> Result<(), Errno> {
        let file = record_file(&self.sessions, index, OFlags::empty());
        file.and_then(|file| fs::fsetxattr(file, RECORD, bytes, XattrFlags::empty())).map_err(errno)
    }

    /// ext4 skips an attribute that gets the value that it has, and the record would then wait for an earlier commit only.
    /// Setting its time always joins the running one.
    fn prepare_commit(
        &mut self,
        record: Option<usize>,
        needs_time: &dyn Fn(Node) -> bool,
    ) -> Result<Ext4Commit, Errno> {
        self.maybe_fill_reserve();
        let mut record =
            record.map(|index| record_file(&self.sessions, index, OFlags::empty())).transpose().map_err(errno)?;
        record.iter().try_for_each(|file| fs::futimens(file, &changes::NOW)).map_err(errno)?;
        let grown_files = || self.written.values().filter(|written| written.has_grown);
        let fills_former_block = grown_files().any(|written| !written.former_bytes.is_multiple_of(BLOCK_BYTES.into()));
        // A new size needs a commit anyway. On recent kernels the sync of any directory begins it, without a wait for the data.
        if record.is_none() && !fills_former_block && grown_files().next().is_some() {
            record = Some(rustix::io::fcntl_dupfd_cloexec(&self.sessions, 0).map_err(errno)?);
        }
        let files = std::mem::take(&mut self.written)
            .into_iter()
            .map(|(node, written)| (written.file, needs_time(node)))
            .collect();
        Ok(Ext4Commit { files, record, fills_former_block })
    }
}

/// Checks the superblock (`struct ext4_super_block`) for what the order of changes depends on.
///
/// # Errors
/// The device cannot be read, or its file system is not suitable.
pub fn check_features(device: &Path) -> Result<(), Ext4Error> {
    const HAS_JOURNAL: u32 = 0x4;
    const FAST_COMMIT: u32 = 0x400;
    let mut superblock = [0; 0x60];
    let read = File::open(device).and_then(|device| device.read_exact_at(&mut superblock, 1024));
    read.map_err(|source| Ext4Error::Step { step: "read the superblock", source })?;
    let field = |offset: usize| u32::from_le_bytes([0, 1, 2, 3].map(|byte| superblock[offset + byte]));
    match (field(0x18), field(0x5c)) {
        (0 | 1, _) => Err(Ext4Error::Needs("blocks of 4096 bytes")),
        (_, features) if features & HAS_JOURNAL == 0 => Err(Ext4Error::Needs("a journal")),
        (_, features) if features & FAST_COMMIT != 0 => Err(Ext4Error::Needs("a journal that has no fast_commit")),
        _ => Ok(()),
    }
}

pub(crate) fn errno(error: rustix::io::Errno) -> Errno {
    u8::try_from(error.raw_os_error()).map_or(Errno::IO, Errno)
}

fn directory(parent: &OwnedFd, name: &str) -> rustix::io::Result<OwnedFd> {
    match fs::mkdirat(parent, name, Mode::RWXU) {
        Ok(()) | Err(rustix::io::Errno::EXIST) => {}
        Err(error) => return Err(error),
    }
    fs::openat(parent, name, OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty())
}

fn record_file(sessions: &OwnedFd, index: usize, flags: OFlags) -> rustix::io::Result<OwnedFd> {
    fs::openat(sessions, index.to_string(), flags | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC, Mode::RUSR)
}
