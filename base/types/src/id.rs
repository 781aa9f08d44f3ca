//! Identifiers of clusters, nodes, disks, volumes, replicas and groups.
//!
//! Every identifier is a random 128-bit value that is never reused: a disk that was wiped gets a new `DiskId`, a
//! replica that is created again gets a new `ReplicaId`. Nothing here generates randomness; the caller passes in 16
//! random bytes.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Bytes of an encoded identifier, big-endian.
pub const ID_BYTES: usize = 16;

/// Why a text is not an identifier.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text:?} is not an identifier: 32 hexadecimal digits, hyphens allowed, not all zero")]
pub struct ParseIdError {
    pub text: String,
}

fn parse(text: &str) -> Result<u128, ParseIdError> {
    let refused = || ParseIdError { text: text.chars().take(80).collect() };
    let digits: String = text.chars().filter(|c| *c != '-').collect();
    if digits.len() != 2 * ID_BYTES || !digits.bytes().all(|b| b.is_ascii_hexdigit()) {
        return Err(refused());
    }
    match u128::from_str_radix(&digits, 16) {
        Ok(value) if value != 0 => Ok(value),
        _ => Err(refused()),
    }
}

fn format(value: u128, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    let hex = format!("{value:032x}");
    write!(f, "{}-{}-{}-{}-{}", &hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..])
}

macro_rules! identifier {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(u128);

        impl $name {
            /// Makes the identifier from 16 random bytes; `None` for all zeroes, which means "no identifier" on disk.
            pub const fn from_bytes(bytes: [u8; ID_BYTES]) -> Option<Self> {
                match u128::from_be_bytes(bytes) {
                    0 => None,
                    value => Some(Self(value)),
                }
            }

            pub const fn to_bytes(self) -> [u8; ID_BYTES] {
                self.0.to_be_bytes()
            }

            pub const fn as_u128(self) -> u128 {
                self.0
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                format(self.0, f)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{}(", stringify!($name))?;
                format(self.0, f)?;
                f.write_str(")")
            }
        }

        impl FromStr for $name {
            type Err = ParseIdError;
            fn from_str(text: &str) -> Result<Self, ParseIdError> {
                parse(text).map(Self)
            }
        }

        impl Serialize for $name {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.collect_str(self)
            }
        }

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                let text = std::borrow::Cow::<'de, str>::deserialize(deserializer)?;
                text.parse().map_err(serde::de::Error::custom)
            }
        }
    };
}

identifier!(
    /// A cluster; created once by `init`.
    ClusterId
);
identifier!(
    /// A storage node; created together with its certificate.
    NodeId
);
identifier!(
    /// A formatted disk; formatting it again creates a new identifier.
    DiskId
);
identifier!(
    /// A replicated volume.
    VolumeId
);
identifier!(
    /// One replica of one group on one disk.
    ReplicaId
);

identifier!(
    /// A snapshot of one volume. The requester chooses the identifier, so repeating the request is harmless.
    SnapshotId
);

/// Disks that one storage node can serve at the same time; they are numbered from 0.
pub const NODE_DISKS_MAX: u8 = 32;
/// Where the number of a disk is in the identifier of its shard.
const DISK_NUMBER_SHIFT: u32 = 64;

impl NodeId {
    /// The identifier under which the shard of a disk is a member of Raft groups: for disk 0 that of the storage node,
    /// for any other disk one that differs from it in five bits only. Node identifiers are random, so no other storage
    /// node has it.
    pub const fn of_disk(self, number: u8) -> NodeId {
        assert!(number < NODE_DISKS_MAX, "a storage node has fewer disks");
        NodeId(self.0 ^ (number as u128) << DISK_NUMBER_SHIFT)
    }

    /// The number of the disk whose shard has the identifier `shard`, if that disk belongs to this storage node.
    pub const fn disk_number(self, shard: NodeId) -> Option<u8> {
        let number = (self.0 ^ shard.0).rotate_right(DISK_NUMBER_SHIFT);
        if number < NODE_DISKS_MAX as u128 { Some(number as u8) } else { None }
    }
}

/// The latest time that fits an identifier, in milliseconds since 1970: the year 10889.
const UNIX_MS_MAX: u64 = (1 << 48) - 1;
/// Version 7 and the variant of RFC 9562, and the mask of the bits that they occupy.
const TIMED: u128 = (0x7 << 76) | (0b10 << 62);
const TIMED_MASK: u128 = (0xf << 76) | (0b11 << 62);

impl SnapshotId {
    /// A UUID of version 7 (RFC 9562, section 5.7): 48 bits of time, then 74 random ones. So every replica knows when
    /// the snapshot was taken, and the identifiers of a volume's snapshots sort by time.
    pub fn taken_at(unix_ms: u64, random: [u8; ID_BYTES]) -> SnapshotId {
        let random = u128::from_be_bytes(random) & !TIMED_MASK & (u128::MAX >> 48);
        SnapshotId(u128::from(unix_ms.min(UNIX_MS_MAX)) << 80 | TIMED | random)
    }

    /// The time in a version 7 identifier, in milliseconds since 1970; `None` for an identifier of another kind.
    pub fn unix_ms(self) -> Option<u64> {
        (self.0 & TIMED_MASK == TIMED).then_some((self.0 >> 80) as u64)
    }
}

/// A consensus group: one shard of one volume, or the metadata plane.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct GroupId {
    pub volume: VolumeId,
    pub shard: u16,
}

impl GroupId {
    /// Bytes of an encoded group: the volume, then the shard, big-endian.
    pub const BYTES: usize = ID_BYTES + 2;

    /// The shard number of the metadata plane's group; no volume uses it.
    const METADATA_SHARD: u16 = u16::MAX;

    /// The first shard of a volume; it owns the attachment epoch.
    pub const fn first(volume: VolumeId) -> Self {
        GroupId { volume, shard: 0 }
    }

    /// The group of the metadata plane: every cluster has one, named after the cluster.
    pub const fn metadata(cluster: ClusterId) -> Self {
        GroupId { volume: VolumeId(cluster.0), shard: Self::METADATA_SHARD }
    }

    pub const fn is_metadata(self) -> bool {
        self.shard == Self::METADATA_SHARD
    }

    pub fn to_bytes(self) -> [u8; Self::BYTES] {
        let mut bytes = [0; Self::BYTES];
        bytes[..ID_BYTES].copy_from_slice(&self.volume.to_bytes());
        bytes[ID_BYTES..].copy_from_slice(&self.shard.to_be_bytes());
        bytes
    }

    /// `None` where the volume is all zeroes.
    pub fn from_bytes(bytes: [u8; Self::BYTES]) -> Option<Self> {
        let mut volume = [0; ID_BYTES];
        volume.copy_from_slice(&bytes[..ID_BYTES]);
        let shard = u16::from_be_bytes([bytes[ID_BYTES], bytes[ID_BYTES + 1]]);
        VolumeId::from_bytes(volume).map(|volume| GroupId { volume, shard })
    }
}

impl fmt::Display for GroupId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_metadata() { f.write_str("metadata") } else { write!(f, "{}/{}", self.volume, self.shard) }
    }
}

impl fmt::Debug for GroupId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "GroupId({self})")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_and_bytes_round_trip() {
        let id = VolumeId::from_bytes(*b"0123456789abcdef").expect("not zero");
        assert_eq!(id.to_string().parse::<VolumeId>(), Ok(id));
        assert_eq!(id.to_string(), "30313233-3435-3637-3839-616263646566");
        let group = GroupId { volume: id, shard: 7 };
        assert_eq!(GroupId::from_bytes(group.to_bytes()), Some(group));
    }

    #[test]
    fn the_shards_of_a_nodes_disks_have_identifiers_of_their_own() {
        let node = NodeId::from_bytes(*b"0123456789abcdef").expect("not zero");
        let other = NodeId::from_bytes(*b"0123456789abcdeg").expect("not zero");
        assert_eq!(node.of_disk(0), node);
        for number in 0..NODE_DISKS_MAX {
            assert_eq!(node.disk_number(node.of_disk(number)), Some(number));
            assert_eq!(other.disk_number(node.of_disk(number)), None);
        }
        let beyond = NodeId(node.0 ^ u128::from(NODE_DISKS_MAX) << DISK_NUMBER_SHIFT);
        assert_eq!(node.disk_number(beyond), None);
    }

    #[test]
    fn a_snapshots_identifier_has_the_time_it_was_taken() {
        let id = SnapshotId::taken_at(0x0123_4567_89ab, [0xff; 16]);
        assert_eq!(id.to_string(), "01234567-89ab-7fff-bfff-ffffffffffff");
        assert_eq!(id.unix_ms(), Some(0x0123_4567_89ab));
        assert_eq!(SnapshotId::taken_at(u64::MAX, [0; 16]).unix_ms(), Some(UNIX_MS_MAX));
        assert!(SnapshotId::taken_at(1, [0xff; 16]) < SnapshotId::taken_at(2, [0; 16]));
        assert_eq!(SnapshotId::from_bytes([0x11; 16]).expect("not zero").unix_ms(), None);
    }

    #[test]
    fn zero_and_hostile_texts_are_refused() {
        assert_eq!(VolumeId::from_bytes([0; 16]), None);
        for text in ["", "../../etc", "00000000000000000000000000000000", "+1234567890123456789012345678901", "é"] {
            assert!(text.parse::<VolumeId>().is_err(), "{text}");
        }
    }
}
