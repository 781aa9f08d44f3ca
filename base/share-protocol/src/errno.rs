//! [`Errno`]: why an operation on a file fails.

use serde::{Deserialize, Serialize};

/// An error number of Linux (`include/uapi/asm-generic/errno.h`); the same on every supported architecture.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("error number {0}")]
pub struct Errno(pub u8);

impl Errno {
    pub const PERM: Errno = Errno(1);
    pub const NOENT: Errno = Errno(2);
    pub const INTR: Errno = Errno(4);
    pub const IO: Errno = Errno(5);
    pub const TOOBIG: Errno = Errno(7);
    pub const BADF: Errno = Errno(9);
    pub const AGAIN: Errno = Errno(11);
    pub const EXIST: Errno = Errno(17);
    pub const INVAL: Errno = Errno(22);
    pub const NOSPC: Errno = Errno(28);
    pub const ROFS: Errno = Errno(30);
    pub const RANGE: Errno = Errno(34);
    pub const NAMETOOLONG: Errno = Errno(36);
    pub const NOLCK: Errno = Errno(37);
    pub const NOSYS: Errno = Errno(38);
    pub const NODATA: Errno = Errno(61);
    pub const OPNOTSUPP: Errno = Errno(95);
    pub const STALE: Errno = Errno(116);
}
