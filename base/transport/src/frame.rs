//! The frame header: sixteen bytes before every meta and payload.
//!
//! ```text
//!  0     2         3       4      6          8             12               16
//!  +-----+---------+-------+------+----------+-------------+----------------+------------+---------------+
//!  | HF  | version | class | kind | flags    | meta length | payload length | meta ...   | payload ...   |
//!  +-----+---------+-------+------+----------+-------------+----------------+------------+---------------+
//! ```
//! Numbers are little-endian. Lengths are checked before anything is allocated for them.

use bytes::Bytes;

pub const HEADER_BYTES: usize = 16;
/// Longest meta: the entry headers of one append, with space to spare.
pub const META_BYTES_MAX: usize = 256 << 10;
/// Longest payload: 4 MiB of data, and space for what a layer above adds to it.
pub const PAYLOAD_BYTES_MAX: usize = (4 << 20) + (64 << 10);
/// Longest meta of the transport's own frames; longer ones are refused until the greeting is complete.
pub(crate) const OWN_META_BYTES_MAX: usize = 1024;
/// Lower kinds are the transport's own; the layers above number theirs from this one on.
pub const KIND_MIN: u16 = 0x0100;
pub(crate) const KIND_HELLO: u16 = 0x0001;
pub(crate) const KIND_CLOSE: u16 = 0x0002;
pub(crate) const KIND_PROBE: u16 = 0x0003;
pub(crate) const KIND_SHARED: u16 = 0x0004;
pub(crate) const KIND_RING: u16 = 0x0005;
pub(crate) const KIND_PIECE: u16 = 0x0006;

const MAGIC: [u8; 2] = *b"HF";
const FRAME_VERSION: u8 = 1;
/// The only flag; the other bits are reserved.
const FLAG_IN_PIECES: u16 = 1;

/// The urgency of a frame. Control frames leave first, and the two other classes share the rest of a connection.
/// Frames of one class keep their order, and no frame overtakes a control frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Class {
    /// Heartbeats, votes, control.
    Control,
    /// Requests and answers that an application waits for.
    Data,
    /// Rebuilds and other background traffic.
    Bulk,
}

impl Class {
    /// Most urgent first.
    pub const ALL: [Class; 3] = [Class::Control, Class::Data, Class::Bulk];

    /// Its place in [`Class::ALL`].
    pub const fn index(self) -> usize {
        match self {
            Class::Control => 0,
            Class::Data => 1,
            Class::Bulk => 2,
        }
    }
}

/// What the layers above exchange. `payload` is separate from `meta` so that bulk data is never copied to build a
/// frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Frame {
    pub kind: u16,
    pub meta: Bytes,
    pub payload: Bytes,
}

impl Frame {
    /// Whether no connection can carry it.
    pub fn is_too_long(&self) -> bool {
        self.meta.len() > META_BYTES_MAX || self.payload.len() > PAYLOAD_BYTES_MAX
    }

    /// Bytes on the wire before encryption.
    pub fn wire_bytes(&self) -> usize {
        HEADER_BYTES + self.meta.len() + self.payload.len()
    }
}

/// Why received bytes are not a valid frame; the connection is closed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    #[error("a frame cannot begin with the bytes {found:02x?}")]
    Magic { found: [u8; 2] },
    #[error("frame version {found} is unknown, this build knows {FRAME_VERSION}")]
    Version { found: u8 },
    #[error("traffic class {found} does not exist")]
    Class { found: u8 },
    #[error("the reserved field contains {found}")]
    Reserved { found: u16 },
    #[error("meta of {length} bytes is longer than {max}")]
    MetaTooLong { length: u32, max: usize },
    #[error("payload of {length} bytes is longer than {max}")]
    PayloadTooLong { length: u32, max: usize },
    #[error("frame kind {kind:#06x} is not allowed at this point")]
    UnexpectedKind { kind: u16 },
    #[error("a frame of the transport itself is malformed")]
    Malformed,
}

/// The longest frame that a header may announce at this point of a connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    pub meta_bytes_max: usize,
    pub payload_bytes_max: usize,
}

impl Limits {
    /// Until the greeting is complete.
    pub const GREETING: Limits = Limits { meta_bytes_max: OWN_META_BYTES_MAX, payload_bytes_max: 0 };
    pub const OPEN: Limits = Limits { meta_bytes_max: META_BYTES_MAX, payload_bytes_max: PAYLOAD_BYTES_MAX };

    pub fn is_greeting(self) -> bool {
        self.payload_bytes_max == 0
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Header {
    pub class: Class,
    pub kind: u16,
    pub meta_length: u32,
    pub payload_length: u32,
    /// Only the meta follows this header. The payload follows in frames of [`KIND_PIECE`] and of the same class.
    pub in_pieces: bool,
}

impl Header {
    /// # Panics
    /// If a length breaks [`Limits::OPEN`]; `Transport::send` refuses such frames.
    pub fn of(class: Class, frame: &Frame) -> Header {
        assert!(frame.meta.len() <= META_BYTES_MAX && frame.payload.len() <= PAYLOAD_BYTES_MAX);
        Header {
            class,
            kind: frame.kind,
            meta_length: frame.meta.len() as u32,
            payload_length: frame.payload.len() as u32,
            in_pieces: false,
        }
    }

    pub const fn encode(&self) -> [u8; HEADER_BYTES] {
        let [m0, m1] = MAGIC;
        let [k0, k1] = self.kind.to_le_bytes();
        let [f0, f1] = if self.in_pieces { FLAG_IN_PIECES.to_le_bytes() } else { [0, 0] };
        let [l0, l1, l2, l3] = self.meta_length.to_le_bytes();
        let [p0, p1, p2, p3] = self.payload_length.to_le_bytes();
        [m0, m1, FRAME_VERSION, self.class.index() as u8, k0, k1, f0, f1, l0, l1, l2, l3, p0, p1, p2, p3]
    }

    pub fn decode(bytes: &[u8; HEADER_BYTES], limits: Limits) -> Result<Header, FrameError> {
        let [m0, m1, version, class, k0, k1, f0, f1, l0, l1, l2, l3, p0, p1, p2, p3] = *bytes;
        if [m0, m1] != MAGIC {
            return Err(FrameError::Magic { found: [m0, m1] });
        }
        if version != FRAME_VERSION {
            return Err(FrameError::Version { found: version });
        }
        let class = *Class::ALL.get(usize::from(class)).ok_or(FrameError::Class { found: class })?;
        let flags = u16::from_le_bytes([f0, f1]);
        let reserved = flags & !FLAG_IN_PIECES;
        if reserved != 0 {
            return Err(FrameError::Reserved { found: reserved });
        }
        let meta_length = u32::from_le_bytes([l0, l1, l2, l3]);
        if meta_length as usize > limits.meta_bytes_max {
            return Err(FrameError::MetaTooLong { length: meta_length, max: limits.meta_bytes_max });
        }
        let payload_length = u32::from_le_bytes([p0, p1, p2, p3]);
        if payload_length as usize > limits.payload_bytes_max {
            return Err(FrameError::PayloadTooLong { length: payload_length, max: limits.payload_bytes_max });
        }
        Ok(Header {
            class,
            kind: u16::from_le_bytes([k0, k1]),
            meta_length,
            payload_length,
            in_pieces: flags == FLAG_IN_PIECES,
        })
    }

    pub fn body_bytes(&self) -> usize {
        self.meta_length as usize + self.payload_length as usize
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headers_have_these_bytes() {
        let header = Header {
            class: Class::Bulk,
            kind: 0x0102,
            meta_length: 0x0304,
            payload_length: 0x0005_0607,
            in_pieces: false,
        };
        let bytes = [b'H', b'F', 1, 2, 2, 1, 0, 0, 4, 3, 0, 0, 7, 6, 5, 0];
        assert_eq!(header.encode(), bytes);
        assert_eq!(Header::decode(&bytes, Limits::OPEN), Ok(header));
        assert_eq!(Header { in_pieces: true, ..header }.encode()[6..8], [1, 0]);
    }

    #[test]
    fn every_refusal_has_its_reason() {
        let good = Header { class: Class::Control, kind: 0x0100, meta_length: 0, payload_length: 0, in_pieces: false }
            .encode();
        let with = |at: usize, value: u8| {
            let mut bytes = good;
            bytes[at] = value;
            Header::decode(&bytes, Limits::OPEN)
        };
        assert_eq!(with(0, b'G'), Err(FrameError::Magic { found: *b"GF" }));
        assert_eq!(with(2, 2), Err(FrameError::Version { found: 2 }));
        assert_eq!(with(3, 3), Err(FrameError::Class { found: 3 }));
        assert_eq!(with(7, 1), Err(FrameError::Reserved { found: 256 }));
        assert_eq!(with(11, 1), Err(FrameError::MetaTooLong { length: 1 << 24, max: META_BYTES_MAX }));
        assert_eq!(with(15, 1), Err(FrameError::PayloadTooLong { length: 1 << 24, max: PAYLOAD_BYTES_MAX }));
        let longest = Header {
            class: Class::Data,
            kind: 0x0100,
            meta_length: META_BYTES_MAX as u32,
            payload_length: PAYLOAD_BYTES_MAX as u32,
            in_pieces: true,
        };
        assert_eq!(Header::decode(&longest.encode(), Limits::OPEN), Ok(longest));
        assert!(Header::decode(&longest.encode(), Limits::GREETING).is_err());
    }
}
