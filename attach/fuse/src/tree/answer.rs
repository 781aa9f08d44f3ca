//! [`Answer`]: a reply to the kernel about a tree of files, and its bytes.

use std::time::Duration;

use bytes::{BufMut, BytesMut};
use holdfast_wire_share::file::{Attributes, DATA_BYTES_MAX, Entry, Node, Usage};
use holdfast_wire_share::lock::{Lock, LockKind};
use holdfast_wire_share::{Data, Errno, Name};
use serde::{Deserialize, Serialize};

use crate::wire::{KERNEL_MINOR_VERSION, NOTIFY_STORE, Reply, header, init_flags, open_flags};

/// Without `WRITEBACK_CACHE`, with which the kernel would ignore the sizes that the server reports.
const REQUESTED: u64 = init_flags::ASYNC_READ
    | init_flags::POSIX_LOCKS
    | init_flags::BIG_WRITES
    | init_flags::FLOCK_LOCKS
    | init_flags::AUTO_INVAL_DATA
    | init_flags::DO_READDIRPLUS
    | init_flags::READDIRPLUS_AUTO
    | init_flags::ASYNC_DIO
    | init_flags::PARALLEL_DIROPS
    | init_flags::MAX_PAGES
    | init_flags::CACHE_SYMLINKS
    | init_flags::DONT_MASK
    | init_flags::POSIX_ACL
    | init_flags::INIT_EXT
    | init_flags::DIRECT_IO_ALLOW_MMAP;
/// `FUSE_NOTIFY_INVAL_INODE`.
const NOTIFY_INVALIDATE_INODE: i32 = 2;
/// `FUSE_NOTIFY_INVAL_ENTRY`.
const NOTIFY_INVALIDATE_ENTRY: i32 = 3;
/// The highest error number of Linux.
const ERRNO_MAX: u8 = 133;

/// The records of an agent contain some, so new variants go to the end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Answer {
    Error(Errno),
    Done,
    Init {
        minor: u32,
        max_readahead: u32,
        offered: u64,
    },
    Entry(Shown),
    Attributes(Shown),
    Opened(Opened),
    Created(Shown, Opened),
    Data(Data),
    /// The length of what was written, or of an extended attribute.
    Length(u32),
    /// `uncached` are the files whose attributes the kernel must not keep.
    Entries {
        entries: Vec<Entry>,
        with_attributes: bool,
        uncached: Vec<Node>,
    },
    Usage(Usage),
    Conflict(Option<Lock>),
    /// No answer, but a notification that makes the kernel ask for the attributes again. It never blocks, unlike one
    /// about pages or names.
    ExpireAttributes(Node),
    /// The same, which also drops the pages. It blocks until the requests about them are answered.
    DropPages(Node),
    /// A notification that drops a name of a directory, and unmounts what is mounted there. It blocks until the requests
    /// that have locked the directory are answered.
    DropName(Node, Name),
    /// A notification that a regular file has at least this size. It blocks while its last page is read.
    ///
    /// It announces the last byte, and lacks it: the writer has to give an unreadable address for that. The kernel raises the
    /// size before it copies, so no cached byte changes, and the write fails with `EFAULT`. Without any byte, Linux 5.16 and
    /// later keep the size.
    GrowFile(Node, u64),
    /// A lookup has found no file.
    Missing,
    Offset(u64),
    /// A lock of this process on this host is in the way.
    LocalConflict(Lock, u32),
}

/// Until when the kernel may keep the names and the attributes of an answer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Validity {
    pub names_until: Duration,
    pub attributes_until: Duration,
}

/// The same from now on.
#[derive(Clone, Copy)]
struct Timeouts {
    names: Duration,
    attributes: Duration,
}

/// Attributes, and whether the kernel may keep them for a while.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shown {
    pub attributes: Attributes,
    pub is_cached: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Opened {
    pub handle: u64,
    /// Reads and writes pass the page cache by, so that the kernel does not split them.
    pub is_direct: bool,
    /// The pages that the kernel has of the file are still right.
    pub keeps_pages: bool,
}

impl Answer {
    pub fn may_block(&self) -> bool {
        matches!(self, Answer::DropPages(_) | Answer::DropName(..) | Answer::GrowFile(..))
    }

    pub fn encode_notification(&self) -> Reply {
        self.encode(0, Validity::default(), Duration::ZERO)
    }

    #[allow(clippy::too_many_lines, reason = "one short arm for each struct of the protocol")]
    pub fn encode(&self, unique: u64, validity: Validity, now: Duration) -> Reply {
        let timeouts = Timeouts {
            names: validity.names_until.saturating_sub(now),
            attributes: validity.attributes_until.saturating_sub(now),
        };
        let mut out = BytesMut::new();
        match self {
            Answer::Error(errno) => {
                let errno = Some(errno.0).filter(|errno| (1..=ERRNO_MAX).contains(errno)).unwrap_or(Errno::IO.0);
                return Reply::with_code(unique, -i32::from(errno), &[]);
            }
            Answer::Done => {}
            Answer::Init { minor, max_readahead, offered } => {
                let minor = KERNEL_MINOR_VERSION.min(*minor);
                return Reply::init(unique, minor, *max_readahead, offered & REQUESTED, DATA_BYTES_MAX as u32);
            }
            Answer::Entry(shown) => put_entry(&mut out, shown, timeouts),
            Answer::Missing => {
                put_entry(&mut out, &Shown { attributes: Attributes::default(), is_cached: false }, timeouts)
            }
            // `struct fuse_lseek_out`.
            Answer::Offset(offset) => out.put_u64_le(*offset),
            // `struct fuse_attr_out`.
            Answer::Attributes(shown) => {
                let valid = if shown.is_cached { timeouts.attributes } else { Duration::ZERO };
                out.put_u64_le(valid.as_secs());
                put_words(&mut out, [valid.subsec_nanos(), 0]);
                put_attributes(&mut out, &shown.attributes);
            }
            Answer::Opened(opened) => put_opened(&mut out, opened),
            Answer::Created(shown, opened) => {
                put_entry(&mut out, shown, timeouts);
                put_opened(&mut out, opened);
            }
            Answer::Data(data) => return Reply::data(unique, data.0.clone()),
            // `struct fuse_write_out` and `struct fuse_getxattr_out`.
            Answer::Length(length) => put_words(&mut out, [*length, 0]),
            Answer::Entries { entries, with_attributes, uncached } => {
                for entry in entries {
                    if *with_attributes {
                        // With node 0, the kernel resolves the name by itself.
                        let attributes = entry.attributes.unwrap_or_default();
                        let shown = Shown { attributes, is_cached: !uncached.contains(&attributes.node) };
                        put_entry(&mut out, &shown, timeouts);
                    }
                    put_name(&mut out, entry);
                }
            }
            // `struct fuse_kstatfs`.
            Answer::Usage(usage) => {
                put_longs(
                    &mut out,
                    [usage.blocks, usage.free_blocks, usage.available_blocks, usage.inodes, usage.free_inodes],
                );
                put_words(&mut out, [4096, 255, 4096, 0, 0, 0, 0, 0, 0, 0]);
            }
            // `struct fuse_lk_out`. A holder on another host has no process ID.
            Answer::Conflict(lock) => {
                put_longs(&mut out, lock.map_or([0, 0], |lock| [lock.first, lock.last]));
                put_words(&mut out, [lock.map_or(LockKind::Unlock, |lock| lock.kind) as u32, 0]);
            }
            Answer::LocalConflict(lock, process) => {
                put_longs(&mut out, [lock.first, lock.last]);
                put_words(&mut out, [lock.kind as u32, *process]);
            }
            // `struct fuse_notify_inval_entry_out`.
            Answer::DropName(parent, name) => {
                out.put_u64_le(parent.0);
                put_words(&mut out, [name.len() as u32, 0]);
                out.put_slice(name);
                out.put_u8(0);
                return Reply::with_code(0, NOTIFY_INVALIDATE_ENTRY, &out);
            }
            // `struct fuse_notify_store_out`.
            Answer::GrowFile(node, size_bytes) => {
                put_longs(&mut out, [node.0, size_bytes - 1]);
                put_words(&mut out, [1, 0]);
                return Reply { header: header(out.len() + 1, NOTIFY_STORE, 0).freeze(), data: out.freeze() };
            }
            // `struct fuse_notify_inval_inode_out`; the offset -1 leaves the pages alone.
            Answer::ExpireAttributes(node) | Answer::DropPages(node) => {
                put_longs(&mut out, [node.0, if matches!(self, Answer::DropPages(_)) { 0 } else { u64::MAX }, 0]);
                return Reply::with_code(0, NOTIFY_INVALIDATE_INODE, &out);
            }
        }
        Reply::data(unique, out.freeze())
    }
}

/// `struct fuse_entry_out`.
fn put_entry(out: &mut BytesMut, shown: &Shown, timeouts: Timeouts) {
    let valid = if shown.is_cached { timeouts.attributes } else { Duration::ZERO };
    put_longs(out, [shown.attributes.node.0, 0, timeouts.names.as_secs(), valid.as_secs()]);
    put_words(out, [timeouts.names.subsec_nanos(), valid.subsec_nanos()]);
    put_attributes(out, &shown.attributes);
}

/// `struct fuse_attr`.
fn put_attributes(out: &mut BytesMut, attributes: &Attributes) {
    let Attributes { node, size_bytes, blocks, accessed, modified, changed, mode, links, user, group, device } =
        *attributes;
    let times = [accessed, modified, changed];
    put_longs(out, [node.inode().into(), size_bytes, blocks]);
    put_longs(out, times.map(|time| time.seconds as u64));
    put_words(out, times.map(|time| time.nanoseconds));
    // Programs size their writes by the block size, and each write is a request.
    put_words(out, [mode, links, user, group, device, 64 << 10, 0]);
}

/// `struct fuse_open_out`.
fn put_opened(out: &mut BytesMut, opened: &Opened) {
    let flag = |is_set, flag| if is_set { flag } else { 0 };
    out.put_u64_le(opened.handle);
    put_words(
        out,
        [flag(opened.is_direct, open_flags::DIRECT_IO) | flag(opened.keeps_pages, open_flags::KEEP_CACHE), 0],
    );
}

/// `struct fuse_dirent`.
fn put_name(out: &mut BytesMut, entry: &Entry) {
    put_longs(out, [entry.inode, entry.next_offset]);
    put_words(out, [entry.name.len() as u32, entry.file_type >> 12]);
    out.put_slice(&entry.name);
    out.put_bytes(0, entry.name.len().next_multiple_of(8) - entry.name.len());
}

fn put_words<const N: usize>(out: &mut BytesMut, words: [u32; N]) {
    words.into_iter().for_each(|word| out.put_u32_le(word));
}

fn put_longs<const N: usize>(out: &mut BytesMut, longs: [u64; N]) {
    longs.into_iter().for_each(|long| out.put_u64_le(long));
}
