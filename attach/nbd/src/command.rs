//! Validates transmission requests, and converts errors to those of the protocol.

use holdfast_types::block::{Error, REQUEST_BYTES_MAX, ZEROES_BYTES_MAX};

use crate::export::Export;
use crate::option::Negotiated;
use crate::wire::{Errno, PAYLOAD_BYTES_MAX, RequestHeader, command_code, command_flag};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Read,
    Write,
    WriteZeroes,
    Trim,
    Flush,
}

impl Kind {
    /// Maximum length of one request to the volume; longer commands are split.
    pub fn part_bytes_max(self) -> u64 {
        match self {
            Kind::Read | Kind::Write | Kind::Flush => u64::from(REQUEST_BYTES_MAX),
            Kind::WriteZeroes | Kind::Trim => ZEROES_BYTES_MAX,
        }
    }
}

/// A request that failed before it reached the volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Rejected {
    pub errno: Errno,
    pub message: &'static str,
}

const fn invalid(message: &'static str) -> Rejected {
    Rejected { errno: Errno::Invalid, message }
}

/// Checks everything about a request except its payload. The session handles a disconnect itself and never passes one
/// to this function.
pub(crate) fn check(header: &RequestHeader, export: &Export, negotiated: Negotiated) -> Result<Kind, Rejected> {
    let (kind, flags) = match header.command {
        command_code::READ if negotiated.structured => (Kind::Read, command_flag::DF),
        command_code::READ => (Kind::Read, 0),
        command_code::WRITE => (Kind::Write, 0),
        command_code::FLUSH => (Kind::Flush, 0),
        command_code::TRIM => (Kind::Trim, 0),
        command_code::WRITE_ZEROES => (Kind::WriteZeroes, command_flag::NO_HOLE),
        _ => return Err(invalid("unknown command")),
    };
    // "Command flags": FUA is valid with every command once it is offered.
    if header.flags & !(flags | command_flag::FUA) != 0 {
        return Err(invalid("the command does not support one of the flags"));
    }
    let (offset, length) = (header.offset, u64::from(header.length));
    if kind == Kind::Flush {
        return if (offset, length) == (0, 0) {
            Ok(kind)
        } else {
            Err(invalid("offset and length of a flush must be zero"))
        };
    }
    if kind != Kind::Read && export.is_read_only() {
        return Err(Rejected { errno: Errno::Permission, message: "the volume is attached read-only" });
    }
    let geometry = export.geometry();
    let unit = u64::from(geometry.logical_block_bytes);
    if length == 0 || !offset.is_multiple_of(unit) || !length.is_multiple_of(unit) {
        return Err(reject(Error::Misaligned, kind, "offset or length is not a multiple of the minimum block size"));
    }
    if offset.checked_add(length).is_none_or(|end| end > geometry.size_bytes) {
        return Err(reject(Error::OutOfRange, kind, "the range lies beyond the end of the export"));
    }
    if matches!(kind, Kind::Read | Kind::Write) && length > u64::from(PAYLOAD_BYTES_MAX) {
        let message = "longer than 32 MiB";
        // "Structured reply flags": the answer to a read that is too long for one chunk.
        let is_unfragmented = header.flags & command_flag::DF != 0;
        return Err(match is_unfragmented {
            true => Rejected { errno: Errno::Overflow, message },
            false => reject(Error::TooLarge, kind, message),
        });
    }
    Ok(kind)
}

fn reject(error: Error, kind: Kind, message: &'static str) -> Rejected {
    Rejected { errno: errno(error, kind), message }
}

/// "Error values": converts the errors of the volume to the protocol's numbers.
pub(crate) fn errno(error: Error, kind: Kind) -> Errno {
    match (error, kind) {
        (Error::OutOfRange, Kind::Write | Kind::WriteZeroes) => Errno::NoSpace,
        (Error::OutOfRange, Kind::Read | Kind::Trim | Kind::Flush) => Errno::Invalid,
        (Error::Misaligned | Error::TooLarge, _) => Errno::Invalid,
        (Error::NoSpace, _) => Errno::NoSpace,
        // Not ESHUTDOWN, on which clients reconnect: a fenced device stays fenced, and a new connection would fail,
        // too.
        (Error::Fenced | Error::Corrupt | Error::Unavailable, _) => Errno::Io,
    }
}
