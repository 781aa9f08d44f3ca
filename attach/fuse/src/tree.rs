//! The requests of the kernel's FUSE protocol for a whole tree of files, in the terms of a share.
//!
//! Source and byte order as in [`crate::wire`]. A node ID is the share's [`Node`], so nothing counts lookups.

mod answer;

use bytes::{Buf, Bytes};
use holdfast_wire_share::file::{
    Change, NewAttributes, NewFile, NewTime, Node, Query, RenameTarget, Time, XATTR_BYTES_MAX, creation, file_type,
    is_acl_name, is_xattr_name,
};
use holdfast_wire_share::lock::{Lock, LockKind, Owner};
use holdfast_wire_share::{Data, Errno, Name};
use serde::{Deserialize, Serialize};

pub use self::answer::{Answer, Opened, Shown, Validity};
use crate::wire::{IN_HEADER_BYTES, WRITE_IN_BYTES, WireError, opcodes};

/// `O_*` of Linux `include/uapi/asm-generic/fcntl.h`.
mod open_flags {
    pub const ACCESS_MODE: u32 = 0o3;
    pub const EXCL: u32 = 0o200;
    pub const TRUNC: u32 = 0o1000;
    pub const APPEND: u32 = 0o2000;
    pub const DSYNC: u32 = 0o10_000;
    pub const DIRECT: u32 = if cfg!(target_arch = "aarch64") { 0o200_000 } else { 0o40_000 };
}

/// `FATTR_*`.
mod valid {
    pub const MODE: u32 = 1 << 0;
    pub const UID: u32 = 1 << 1;
    pub const GID: u32 = 1 << 2;
    pub const SIZE: u32 = 1 << 3;
    pub const ATIME: u32 = 1 << 4;
    pub const MTIME: u32 = 1 << 5;
    pub const HANDLE: u32 = 1 << 6;
    pub const ATIME_NOW: u32 = 1 << 7;
    pub const MTIME_NOW: u32 = 1 << 8;
}

/// `FUSE_WRITE_CACHE`: the kernel writes mapped pages back.
const WRITE_CACHE: u32 = 1;
/// `FUSE_LK_FLOCK`.
const LOCK_FLOCK: u32 = 1;
/// Of Linux `include/uapi/linux/fs.h`. The only other kind that the kernel passes on is `SEEK_DATA`.
const SEEK_HOLE: u32 = 4;

/// One request of the kernel.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    pub unique: u64,
    pub operation: Operation,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Operation {
    /// The answer does not depend on the share.
    Answered(Answer),
    /// `size_max` is set for extended attributes: 0 asks for the length only.
    Query {
        query: Query,
        size_max: Option<u32>,
    },
    Change(Change),
    /// `ftruncate` and `fallocate`.
    ChangeOpenFile {
        handle: u64,
        change: Change,
    },
    Create {
        change: Change,
        flags: OpenFlags,
    },
    Open {
        node: Node,
        flags: OpenFlags,
    },
    Read {
        handle: u64,
        offset: u64,
        length: u32,
    },
    Write {
        handle: u64,
        offset: u64,
        data: Bytes,
        flags: WriteFlags,
    },
    Synchronize {
        handle: u64,
    },
    /// A process closes a descriptor.
    Flush {
        handle: u64,
        owner: Owner,
    },
    /// The last descriptor or mapping of a handle is gone.
    Release {
        handle: u64,
    },
    Lock {
        handle: u64,
        lock: Lock,
        waits: bool,
        /// The caller, or 0 if the namespace of the mount does not have it.
        process: u32,
    },
    TestLock {
        handle: u64,
        lock: Lock,
    },
    /// The process that waits for this request has got a signal.
    Interrupt {
        unique: u64,
    },
    /// The kernel has dropped these files from its memory, and expects no reply.
    Forget(Vec<Node>),
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenFlags {
    pub writes: bool,
    pub appends: bool,
    pub is_exclusive: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WriteFlags {
    pub appends: bool,
    /// `O_SYNC`, `O_DSYNC` or `O_DIRECT`.
    pub is_synchronous: bool,
    /// Pages of a mapping.
    pub is_from_cache: bool,
}

/// The part of a request after its header. A field that is missing fails the request.
struct Body {
    bytes: Bytes,
    node: Node,
    user: u32,
    group: u32,
}

impl Request {
    /// `request` is exactly what one read of the descriptor returned.
    ///
    /// # Errors
    /// The header breaks the protocol.
    pub fn decode(request: Bytes) -> Result<Request, WireError> {
        let mut header = request.get(..IN_HEADER_BYTES).ok_or(WireError::Short { length: request.len() })?;
        let (stated, opcode, unique) = (header.get_u32_le(), header.get_u32_le(), header.get_u64_le());
        if stated as usize != request.len() {
            return Err(WireError::Length { stated, actual: request.len() });
        }
        let (node, user, group) = (Node(header.get_u64_le()), header.get_u32_le(), header.get_u32_le());
        let body = Body { bytes: request.slice(IN_HEADER_BYTES..), node, user, group };
        let operation = body.operation(opcode).unwrap_or_else(|errno| Operation::Answered(Answer::Error(errno)));
        Ok(Request { unique, operation })
    }
}

impl Body {
    fn operation(mut self, opcode: u32) -> Result<Operation, Errno> {
        let node = self.node;
        let query = |query| Operation::Query { query, size_max: None };
        Ok(match opcode {
            opcodes::INIT => {
                let [_major, minor, max_readahead, flags] = self.words()?;
                // Kernels before 5.17 send no second word of flags.
                let [upper_flags] = self.words().unwrap_or_default();
                let offered = u64::from(upper_flags) << 32 | u64::from(flags);
                Operation::Answered(Answer::Init { minor, max_readahead, offered })
            }
            opcodes::LOOKUP => query(Query::Lookup { parent: node, name: self.name()? }),
            opcodes::GETATTR => query(Query::Attributes { node }),
            opcodes::READLINK => query(Query::ReadLink { node }),
            opcodes::STATFS => query(Query::Usage),
            // `struct fuse_read_in`.
            opcodes::READDIR | opcodes::READDIRPLUS => {
                let ([_handle, offset], [bytes_max]) = (self.longs()?, self.words()?);
                query(Query::ReadDirectory { node, offset, bytes_max, with_attributes: opcode == opcodes::READDIRPLUS })
            }
            opcodes::GETXATTR | opcodes::LISTXATTR => self.xattr_query(opcode)?,
            opcodes::OPEN => Operation::Open { node, flags: open_flags_of(self.words::<1>()?[0]) },
            opcodes::CREATE | opcodes::TMPFILE => self.create_open(opcode)?,
            // `struct fuse_lseek_in`.
            opcodes::LSEEK => {
                let [_handle, offset] = self.longs()?;
                query(Query::Seek { node, offset, finds_hole: self.words()? == [SEEK_HOLE] })
            }
            opcodes::READ => {
                let ([handle, offset], [length]) = (self.longs()?, self.words()?);
                Operation::Read { handle, offset, length }
            }
            opcodes::WRITE => self.write()?,
            opcodes::SETATTR => self.set_attributes()?,
            // `struct fuse_fallocate_in`.
            opcodes::FALLOCATE => {
                let ([handle, offset, length], [mode]) = (self.longs()?, self.words()?);
                Operation::ChangeOpenFile { handle, change: Change::Allocate { node, offset, length, mode } }
            }
            opcodes::FSYNC => Operation::Synchronize { handle: self.longs::<1>()?[0] },
            // `struct fuse_flush_in`.
            opcodes::FLUSH => {
                let [handle, _, id] = self.longs()?;
                Operation::Flush { handle, owner: Owner { id, is_flock: false } }
            }
            opcodes::RELEASE => Operation::Release { handle: self.longs::<1>()?[0] },
            opcodes::GETLK | opcodes::SETLK | opcodes::SETLKW => self.lock(opcode)?,
            opcodes::INTERRUPT => Operation::Interrupt { unique: self.longs::<1>()?[0] },
            opcodes::FORGET => Operation::Forget(vec![node]),
            // `struct fuse_batch_forget_in`, and a `struct fuse_forget_one` for each file.
            opcodes::BATCH_FORGET => {
                let [_count, _] = self.words()?;
                Operation::Forget(std::iter::from_fn(|| self.longs().ok()).map(|[node, _lookups]| Node(node)).collect())
            }
            opcodes::OPENDIR => Operation::Answered(Answer::Opened(Opened::default())),
            // A change of a directory is durable before it is answered.
            opcodes::FSYNCDIR | opcodes::RELEASEDIR | opcodes::DESTROY => Operation::Answered(Answer::Done),
            _ => Operation::Change(self.change(opcode)?),
        })
    }

    fn change(mut self, opcode: u32) -> Result<Change, Errno> {
        let node = self.node;
        match opcode {
            // `struct fuse_mknod_in`.
            opcodes::MKNOD => {
                let [mode, device, umask, _] = self.words()?;
                self.create(NewFile { mode: masked(mode, umask), device, ..NewFile::default() })
            }
            // `struct fuse_mkdir_in`.
            opcodes::MKDIR => {
                let [mode, umask] = self.words()?;
                self.create(NewFile {
                    mode: masked(mode, umask) & !file_type::MASK | file_type::DIRECTORY,
                    ..NewFile::default()
                })
            }
            opcodes::SYMLINK => {
                let (name, target, mode) = (self.name()?, self.text()?, file_type::SYMLINK | 0o777);
                let file = NewFile { mode, user: self.user, group: self.group, target, ..NewFile::default() };
                Ok(Change::Create { parent: node, name, file })
            }
            opcodes::LINK => Ok(Change::Link { node: Node(self.longs::<1>()?[0]), parent: node, name: self.name()? }),
            opcodes::UNLINK | opcodes::RMDIR => {
                Ok(Change::Remove { parent: node, name: self.name()?, is_directory: opcode == opcodes::RMDIR })
            }
            // `struct fuse_rename_in` and `struct fuse_rename2_in`, whose flags are `RENAME_*`.
            opcodes::RENAME | opcodes::RENAME2 => {
                let new_parent = Node(self.longs::<1>()?[0]);
                let target = match if opcode == opcodes::RENAME2 { self.words::<2>()?[0] } else { 0 } {
                    0 => RenameTarget::Replace,
                    1 => RenameTarget::Refuse,
                    2 => RenameTarget::Exchange,
                    _ => return Err(Errno::INVAL),
                };
                Ok(Change::Rename { parent: node, name: self.name()?, new_parent, new_name: self.name()?, target })
            }
            // `struct fuse_setxattr_in`, whose flags are `XATTR_CREATE` and `XATTR_REPLACE`.
            opcodes::SETXATTR => {
                let ([_size, flags], name) = (self.words()?, self.xattr_name(Errno::OPNOTSUPP)?);
                if self.bytes.len() > XATTR_BYTES_MAX {
                    return Err(Errno::TOOBIG);
                }
                let must_exist = (flags != 0).then_some(flags != 1);
                Ok(Change::SetXattr { node, name, value: Some(Data(self.bytes)), must_exist })
            }
            opcodes::REMOVEXATTR => {
                let name = self.xattr_name(Errno::NODATA)?;
                let must_exist = (!is_acl_name(&name)).then_some(true);
                Ok(Change::SetXattr { node, name, value: None, must_exist })
            }
            _ => Err(Errno::NOSYS),
        }
    }

    /// `struct fuse_create_in`.
    fn create_open(&mut self, opcode: u32) -> Result<Operation, Errno> {
        let [flags, mode, umask, _] = self.words()?;
        let mut mode = masked(mode, umask);
        if flags & open_flags::EXCL == 0 {
            mode |= creation::OPENS_EXISTING;
        }
        if flags & open_flags::TRUNC != 0 {
            mode |= creation::TRUNCATES;
        }
        let file = NewFile { mode, user: self.user, group: self.group, is_open: true, ..NewFile::default() };
        let change = match opcode {
            opcodes::TMPFILE => Change::CreateUnnamed { parent: self.node, file },
            _ => self.create(file)?,
        };
        Ok(Operation::Create { change, flags: open_flags_of(flags) })
    }

    fn create(&mut self, file: NewFile) -> Result<Change, Errno> {
        let file = NewFile { user: self.user, group: self.group, ..file };
        Ok(Change::Create { parent: self.node, name: self.name()?, file })
    }

    /// `struct fuse_setattr_in`.
    fn set_attributes(&mut self) -> Result<Operation, Errno> {
        let [fields, _] = self.words()?;
        let [handle, size_bytes, _owner, accessed, modified, _changed] = self.longs()?;
        let [accessed_ns, modified_ns, _changed_ns, mode, _, user, group] = self.words()?;
        let has = |field: u32| fields & field != 0;
        let time = |is_now, seconds: u64, nanoseconds| match is_now {
            true => NewTime::Now,
            false => NewTime::At(Time { seconds: seconds as i64, nanoseconds }),
        };
        let new = NewAttributes {
            size_bytes: has(valid::SIZE).then_some(size_bytes),
            mode: has(valid::MODE).then_some(mode),
            user: has(valid::UID).then_some(user),
            group: has(valid::GID).then_some(group),
            accessed: has(valid::ATIME).then(|| time(has(valid::ATIME_NOW), accessed, accessed_ns)),
            modified: has(valid::MTIME).then(|| time(has(valid::MTIME_NOW), modified, modified_ns)),
        };
        let change = Change::SetAttributes { node: self.node, new };
        Ok(if has(valid::HANDLE) { Operation::ChangeOpenFile { handle, change } } else { Operation::Change(change) })
    }

    /// `struct fuse_getxattr_in`. The kernel asks for `security.capability` before each write, which no server sees.
    fn xattr_query(&mut self, opcode: u32) -> Result<Operation, Errno> {
        let (node, [size_max, _]) = (self.node, self.words()?);
        let query = match opcode {
            opcodes::GETXATTR => Query::Xattr { node, name: self.xattr_name(Errno::NODATA)? },
            _ => Query::XattrNames { node },
        };
        Ok(Operation::Query { query, size_max: Some(size_max) })
    }

    /// `struct fuse_write_in` and the data.
    fn write(&mut self) -> Result<Operation, Errno> {
        let data = self.bytes.slice(WRITE_IN_BYTES.min(self.bytes.len())..);
        let ([handle, offset], [_size, write_flags, _, _, flags]) = (self.longs()?, self.words()?);
        let is_from_cache = write_flags & WRITE_CACHE != 0;
        let has = |flag: u32| flags & flag != 0 && !is_from_cache;
        let (appends, is_synchronous) = (has(open_flags::APPEND), has(open_flags::DSYNC | open_flags::DIRECT));
        Ok(Operation::Write { handle, offset, data, flags: WriteFlags { appends, is_synchronous, is_from_cache } })
    }

    /// `struct fuse_lk_in`, whose type is `F_RDLCK`, `F_WRLCK` or `F_UNLCK`.
    fn lock(&mut self, opcode: u32) -> Result<Operation, Errno> {
        let [handle, id, first, last] = self.longs()?;
        let [kind, process, flags] = self.words()?;
        let kind = *[LockKind::Read, LockKind::Write, LockKind::Unlock].get(kind as usize).ok_or(Errno::INVAL)?;
        let is_flock = flags & LOCK_FLOCK != 0;
        // The kernel's number for an open file may be that of one which has just been closed.
        let lock = Lock { owner: Owner { id: if is_flock { handle } else { id }, is_flock }, kind, first, last };
        match opcode {
            _ if !lock.is_valid() => Err(Errno::INVAL),
            opcodes::GETLK => Ok(Operation::TestLock { handle, lock }),
            _ => Ok(Operation::Lock { handle, lock, waits: opcode == opcodes::SETLKW, process }),
        }
    }

    fn xattr_name(&mut self, otherwise: Errno) -> Result<Data, Errno> {
        Some(self.text()?).filter(|name| is_xattr_name(name)).ok_or(otherwise)
    }

    fn name(&mut self) -> Result<Name, Errno> {
        Name::try_from(self.text()?)
    }

    fn text(&mut self) -> Result<Data, Errno> {
        let end = self.bytes.iter().position(|byte| *byte == 0).ok_or(Errno::INVAL)?;
        Ok(Data(self.bytes.split_to(end + 1).slice(..end)))
    }

    fn words<const N: usize>(&mut self) -> Result<[u32; N], Errno> {
        (self.bytes.len() >= 4 * N).then(|| [(); N].map(|()| self.bytes.get_u32_le())).ok_or(Errno::INVAL)
    }

    fn longs<const N: usize>(&mut self) -> Result<[u64; N], Errno> {
        (self.bytes.len() >= 8 * N).then(|| [(); N].map(|()| self.bytes.get_u64_le())).ok_or(Errno::INVAL)
    }
}

/// The mode of a [`NewFile`].
fn masked(mode: u32, umask: u32) -> u32 {
    let removed = mode & umask & 0o777;
    mode & !removed | removed << creation::UMASK_SHIFT
}

fn open_flags_of(flags: u32) -> OpenFlags {
    let writes = flags & open_flags::ACCESS_MODE != 0;
    OpenFlags {
        writes,
        appends: writes && flags & open_flags::APPEND != 0,
        is_exclusive: flags & open_flags::EXCL != 0,
    }
}
