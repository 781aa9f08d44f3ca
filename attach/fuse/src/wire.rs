//! The wire format of those messages of the kernel's FUSE protocol that a block device in one file needs.
//!
//! Source: Linux `include/uapi/linux/fuse.h`, protocol 7.31 and later; every struct here cites its name there. All
//! fields are in the host's byte order, which is little-endian on every supported architecture.

use bytes::{Buf, BufMut, Bytes, BytesMut};

#[cfg(not(target_endian = "little"))]
compile_error!("the FUSE wire structs are written little-endian");

/// `struct fuse_in_header`.
pub const IN_HEADER_BYTES: usize = 40;
/// `struct fuse_out_header`.
pub const OUT_HEADER_BYTES: usize = 16;
/// `struct fuse_write_in`; data follows it.
pub const WRITE_IN_BYTES: usize = 40;

pub const KERNEL_VERSION: u32 = 7;
/// The protocol version that this code was written for; the kernel uses the lower of both sides' minor versions.
pub const KERNEL_MINOR_VERSION: u32 = 40;
/// Linux 5.4. The reply to INIT has its present length, and writes of more than 32 pages are possible.
pub const KERNEL_MINOR_VERSION_MIN: u32 = 31;

pub const ROOT_NODE: u64 = 1;
pub const FILE_NODE: u64 = 2;

/// `FUSE_UNIQUE_RESEND`: set in `unique` of a request that an earlier process may already have read; returned unchanged
/// in the reply.
pub const UNIQUE_RESEND: u64 = 1 << 63;

/// `FUSE_NOTIFY_STORE`: writes bytes to the page cache of a file, which grows if they are beyond its end.
pub(crate) const NOTIFY_STORE: i32 = 4;
/// `FUSE_NOTIFY_RESEND`: asks the kernel to send every unanswered request again.
const NOTIFY_RESEND: i32 = 7;

/// `FUSE_*` of `enum fuse_opcode`.
pub(crate) mod opcodes {
    pub const LOOKUP: u32 = 1;
    pub const FORGET: u32 = 2;
    pub const GETATTR: u32 = 3;
    pub const SETATTR: u32 = 4;
    pub const READLINK: u32 = 5;
    pub const SYMLINK: u32 = 6;
    pub const MKNOD: u32 = 8;
    pub const MKDIR: u32 = 9;
    pub const UNLINK: u32 = 10;
    pub const RMDIR: u32 = 11;
    pub const RENAME: u32 = 12;
    pub const LINK: u32 = 13;
    pub const OPEN: u32 = 14;
    pub const READ: u32 = 15;
    pub const WRITE: u32 = 16;
    pub const STATFS: u32 = 17;
    pub const RELEASE: u32 = 18;
    pub const FSYNC: u32 = 20;
    pub const SETXATTR: u32 = 21;
    pub const GETXATTR: u32 = 22;
    pub const LISTXATTR: u32 = 23;
    pub const REMOVEXATTR: u32 = 24;
    pub const FLUSH: u32 = 25;
    pub const INIT: u32 = 26;
    pub const OPENDIR: u32 = 27;
    pub const READDIR: u32 = 28;
    pub const RELEASEDIR: u32 = 29;
    pub const FSYNCDIR: u32 = 30;
    pub const GETLK: u32 = 31;
    pub const SETLK: u32 = 32;
    pub const SETLKW: u32 = 33;
    pub const CREATE: u32 = 35;
    pub const INTERRUPT: u32 = 36;
    pub const DESTROY: u32 = 38;
    pub const BATCH_FORGET: u32 = 42;
    pub const FALLOCATE: u32 = 43;
    pub const READDIRPLUS: u32 = 44;
    pub const RENAME2: u32 = 45;
    pub const LSEEK: u32 = 46;
    pub const TMPFILE: u32 = 51;
}

/// `FUSE_*` flags of INIT, of both words.
pub mod init_flags {
    pub const ASYNC_READ: u64 = 1 << 0;
    pub const POSIX_LOCKS: u64 = 1 << 1;
    pub const BIG_WRITES: u64 = 1 << 5;
    pub const DONT_MASK: u64 = 1 << 6;
    pub const FLOCK_LOCKS: u64 = 1 << 10;
    pub const AUTO_INVAL_DATA: u64 = 1 << 12;
    pub const DO_READDIRPLUS: u64 = 1 << 13;
    pub const READDIRPLUS_AUTO: u64 = 1 << 14;
    pub const ASYNC_DIO: u64 = 1 << 15;
    pub const PARALLEL_DIROPS: u64 = 1 << 18;
    pub const POSIX_ACL: u64 = 1 << 20;
    pub const MAX_PAGES: u64 = 1 << 22;
    pub const CACHE_SYMLINKS: u64 = 1 << 23;
    pub const INIT_EXT: u64 = 1 << 30;
    pub const DIRECT_IO_ALLOW_MMAP: u64 = 1 << 36;
    pub const HAS_RESEND: u64 = 1 << 39;
}

/// `FOPEN_*`.
pub(crate) mod open_flags {
    pub const DIRECT_IO: u32 = 1 << 0;
    pub const KEEP_CACHE: u32 = 1 << 1;
    pub const NOFLUSH: u32 = 1 << 5;
    pub const PARALLEL_DIRECT_WRITES: u32 = 1 << 6;
}

/// `FALLOC_FL_*` of Linux `include/uapi/linux/falloc.h`.
mod fallocate_mode {
    pub const KEEP_SIZE: u32 = 0x01;
    pub const PUNCH_HOLE: u32 = 0x02;
    pub const ZERO_RANGE: u32 = 0x10;
}

/// Error numbers of the kernel; replies contain them negated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(i32)]
pub enum Errno {
    Enoent = 2,
    Eio = 5,
    Einval = 22,
    Enospc = 28,
    Enosys = 38,
    Eopnotsupp = 95,
    Etimedout = 110,
}

/// Why the kernel's bytes are not a valid request; the connection cannot be used after that.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WireError {
    #[error("a request of {length} bytes is shorter than its header")]
    Short { length: usize },
    #[error("the header states {stated} bytes, but the request has {actual}")]
    Length { stated: u32, actual: usize },
    #[error("opcode {opcode} has a body of {actual} bytes, {needed} are needed")]
    Body { opcode: u32, needed: usize, actual: usize },
}

/// One request of the kernel.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    pub unique: u64,
    pub node: u64,
    pub operation: Operation,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Operation {
    Init {
        major: u32,
        minor: u32,
        max_readahead: u32,
        flags: u64,
    },
    Lookup {
        name: Bytes,
    },
    GetAttributes,
    Open,
    Read {
        offset: u64,
        size: u32,
    },
    Write {
        offset: u64,
        data: Bytes,
    },
    Synchronize,
    Allocate {
        offset: u64,
        length: u64,
        zeroes: Zeroes,
    },
    FileSystemStatus,
    Release,
    /// The kernel does not expect a reply.
    Forget,
    /// The kernel asks to abort a request. This may be ignored, and is: a write must not be applied partly.
    Interrupt,
    Destroy,
    Other {
        opcode: u32,
    },
}

/// What an `fallocate` requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Zeroes {
    Punch,
    Zero,
    Unsupported,
}

fn body(opcode: u32, body: &[u8], needed: usize) -> Result<&[u8], WireError> {
    if body.len() < needed { Err(WireError::Body { opcode, needed, actual: body.len() }) } else { Ok(body) }
}

impl Message {
    /// `request` is exactly what one read of the descriptor returned. Its data is shared, not copied.
    ///
    /// # Errors
    /// The bytes break the protocol.
    pub fn decode(request: &Bytes) -> Result<Message, WireError> {
        if request.len() < IN_HEADER_BYTES {
            return Err(WireError::Short { length: request.len() });
        }
        let mut header = &request[..IN_HEADER_BYTES];
        let stated = header.get_u32_le();
        let opcode = header.get_u32_le();
        let unique = header.get_u64_le();
        let node = header.get_u64_le();
        if stated as usize != request.len() {
            return Err(WireError::Length { stated, actual: request.len() });
        }
        let rest = request.slice(IN_HEADER_BYTES..);
        let operation = match opcode {
            // `struct fuse_init_in`, of which old kernels send the first 16 bytes.
            opcodes::INIT => {
                let mut fields = body(opcode, &rest, 16)?;
                let major = fields.get_u32_le();
                let minor = fields.get_u32_le();
                let max_readahead = fields.get_u32_le();
                let low = fields.get_u32_le();
                let high = if fields.len() >= 4 { fields.get_u32_le() } else { 0 };
                Operation::Init { major, minor, max_readahead, flags: u64::from(high) << 32 | u64::from(low) }
            }
            // The name and a zero byte.
            opcodes::LOOKUP => Operation::Lookup { name: rest.slice(..rest.len().saturating_sub(1)) },
            opcodes::GETATTR => Operation::GetAttributes,
            opcodes::OPEN | opcodes::OPENDIR => Operation::Open,
            // `struct fuse_read_in`.
            opcodes::READ => {
                let mut fields = &body(opcode, &rest, 40)?[8..];
                Operation::Read { offset: fields.get_u64_le(), size: fields.get_u32_le() }
            }
            // `struct fuse_write_in` and the data.
            opcodes::WRITE => {
                let mut fields = &body(opcode, &rest, WRITE_IN_BYTES)?[8..];
                let offset = fields.get_u64_le();
                let size = fields.get_u32_le() as usize;
                if rest.len() - WRITE_IN_BYTES != size {
                    return Err(WireError::Body { opcode, needed: WRITE_IN_BYTES + size, actual: rest.len() });
                }
                Operation::Write { offset, data: rest.slice(WRITE_IN_BYTES..) }
            }
            opcodes::FSYNC => Operation::Synchronize,
            // `struct fuse_fallocate_in`.
            opcodes::FALLOCATE => {
                let mut fields = &body(opcode, &rest, 32)?[8..];
                let offset = fields.get_u64_le();
                let length = fields.get_u64_le();
                let mode = fields.get_u32_le();
                let zeroes = match mode & !fallocate_mode::KEEP_SIZE {
                    fallocate_mode::PUNCH_HOLE => Zeroes::Punch,
                    fallocate_mode::ZERO_RANGE => Zeroes::Zero,
                    _ => Zeroes::Unsupported,
                };
                Operation::Allocate { offset, length, zeroes }
            }
            opcodes::STATFS => Operation::FileSystemStatus,
            opcodes::RELEASE | opcodes::RELEASEDIR => Operation::Release,
            opcodes::FORGET | opcodes::BATCH_FORGET => Operation::Forget,
            opcodes::INTERRUPT => Operation::Interrupt,
            opcodes::DESTROY => Operation::Destroy,
            opcode => Operation::Other { opcode },
        };
        Ok(Message { unique, node, operation })
    }
}

/// The header of a reply and, for a read, its data; both are written with one `writev`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reply {
    pub header: Bytes,
    pub data: Bytes,
}

impl Reply {
    /// The number of the kernel's request that this answers; 0 for a notification.
    pub fn unique(&self) -> u64 {
        (&self.header[8..OUT_HEADER_BYTES]).get_u64_le()
    }

    pub fn error(unique: u64, errno: Errno) -> Reply {
        Reply { header: header(0, -(errno as i32), unique).freeze(), data: Bytes::new() }
    }

    pub fn data(unique: u64, data: Bytes) -> Reply {
        Reply { header: header(data.len(), 0, unique).freeze(), data }
    }

    fn fields(unique: u64, fields: &[u8]) -> Reply {
        Reply::with_code(unique, 0, fields)
    }

    /// `code` is a negated error number, or with the `unique` 0 the kind of a notification.
    pub(crate) fn with_code(unique: u64, code: i32, fields: &[u8]) -> Reply {
        let mut out = header(fields.len(), code, unique);
        out.put_slice(fields);
        Reply { header: out.freeze(), data: Bytes::new() }
    }

    pub fn empty(unique: u64) -> Reply {
        Self::fields(unique, &[])
    }

    /// `struct fuse_init_out`.
    pub fn init(unique: u64, minor: u32, max_readahead: u32, flags: u64, max_write: u32) -> Reply {
        /// Requests the kernel keeps in flight for asynchronous I/O.
        const MAX_BACKGROUND: u16 = 256;
        /// The most that the kernel allows by default.
        const MAX_PAGES: u16 = 256;
        let mut out = BytesMut::with_capacity(64);
        out.put_u32_le(KERNEL_VERSION);
        out.put_u32_le(minor);
        out.put_u32_le(max_readahead);
        out.put_u32_le(flags as u32);
        out.put_u16_le(MAX_BACKGROUND);
        out.put_u16_le(MAX_BACKGROUND / 4 * 3);
        out.put_u32_le(max_write);
        out.put_u32_le(1); // time_gran: nanoseconds
        out.put_u16_le(MAX_PAGES);
        out.put_u16_le(0); // map_alignment
        out.put_u32_le((flags >> 32) as u32);
        out.put_bytes(0, 64 - out.len());
        Self::fields(unique, &out)
    }

    /// `struct fuse_entry_out`, never cached, since the size can grow.
    pub fn entry(unique: u64, attributes: &Attributes) -> Reply {
        let mut out = BytesMut::with_capacity(128);
        out.put_u64_le(attributes.node);
        out.put_bytes(0, 32);
        attributes.put(&mut out);
        Self::fields(unique, &out)
    }

    /// `struct fuse_attr_out`, never cached.
    pub fn attributes(unique: u64, attributes: &Attributes) -> Reply {
        let mut out = BytesMut::with_capacity(104);
        out.put_bytes(0, 16);
        attributes.put(&mut out);
        Self::fields(unique, &out)
    }

    /// `struct fuse_open_out`; the handle is the node ID.
    pub fn open(unique: u64, node: u64) -> Reply {
        let mut out = BytesMut::with_capacity(16);
        out.put_u64_le(node);
        out.put_u32_le(open_flags::DIRECT_IO | open_flags::NOFLUSH | open_flags::PARALLEL_DIRECT_WRITES);
        out.put_u32_le(0);
        Self::fields(unique, &out)
    }

    /// `struct fuse_write_out`.
    pub fn written(unique: u64, size: u32) -> Reply {
        let mut out = BytesMut::with_capacity(8);
        out.put_u32_le(size);
        out.put_u32_le(0);
        Self::fields(unique, &out)
    }

    /// `struct fuse_statfs_out`: a file system of `blocks` blocks of 4096 bytes, none of them free.
    pub fn file_system_status(unique: u64, blocks: u64) -> Reply {
        let mut out = BytesMut::with_capacity(80);
        for value in [blocks, 0, 0, 2, 0] {
            out.put_u64_le(value);
        }
        for value in [4096, 255, 4096, 0] {
            out.put_u32_le(value);
        }
        out.put_bytes(0, 24);
        Self::fields(unique, &out)
    }

    /// The notification that the file now has `size_bytes` bytes, with zeroes at its end.
    ///
    /// The kernel also asks for the size, but ignores the answer if a write has finished in the meantime. Data beyond
    /// the end that the kernel knows cannot be read.
    pub fn grown(size_bytes: u64) -> Reply {
        // `struct fuse_notify_store_out`, and the file's last byte.
        let mut out = BytesMut::with_capacity(25);
        out.put_u64_le(FILE_NODE);
        out.put_u64_le(size_bytes - 1);
        out.put_u32_le(1);
        out.put_u32_le(0);
        out.put_u8(0);
        Reply { header: header(out.len(), NOTIFY_STORE, 0).freeze(), data: out.freeze() }
    }

    /// The notification that makes the kernel send unanswered requests again; written before any request is read.
    pub fn resend() -> Reply {
        Reply { header: header(0, NOTIFY_RESEND, 0).freeze(), data: Bytes::new() }
    }
}

pub(crate) fn header(body_bytes: usize, error: i32, unique: u64) -> BytesMut {
    let mut out = BytesMut::with_capacity(OUT_HEADER_BYTES + body_bytes.min(128));
    out.put_u32_le((OUT_HEADER_BYTES + body_bytes) as u32);
    out.put_i32_le(error);
    out.put_u64_le(unique);
    out
}

/// `struct fuse_attr`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Attributes {
    pub node: u64,
    pub size_bytes: u64,
    /// Type and permissions as in `st_mode`.
    pub mode: u32,
}

impl Attributes {
    fn put(&self, out: &mut BytesMut) {
        out.put_u64_le(self.node);
        out.put_u64_le(self.size_bytes);
        out.put_u64_le(self.size_bytes / 512);
        out.put_bytes(0, 3 * 8 + 3 * 4); // times
        out.put_u32_le(self.mode);
        out.put_u32_le(1); // links
        out.put_bytes(0, 3 * 4); // owner, group, device
        out.put_u32_le(4096);
        out.put_u32_le(0); // flags
    }
}

#[cfg(test)]
pub(crate) mod tests;
