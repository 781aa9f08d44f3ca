//! Limits for what can be requested: names, addresses, sizes, numbers of replicas. Every error says what to do instead.

mod balancing;
mod policy;

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

pub use self::balancing::{BalanceMode, BalanceSettings, Goal, MOVES_MAX};
pub use self::policy::Policy;

/// Longest name: that of a DNS label, so that names can be used as host names and object names.
pub const NAME_BYTES_MAX: usize = 63;
/// Longest `host:port` or zone: a DNS name and a port.
pub const TEXT_BYTES_MAX: usize = 261;
/// Smallest volume: a volume below one map leaf would not be worth a group.
pub const SIZE_BYTES_MIN: u64 = 1 << 20;
/// Largest volume; the limit of the block layer.
pub const SIZE_BYTES_MAX: u64 = 64 << 40;
/// Unit of a volume's size: the block in which it is stored and replicated.
pub const SIZE_UNIT_BYTES: u64 = 4096;
/// Maximum number of replicas. More would add latency and no useful safety.
pub const REPLICAS_MAX: u8 = 5;

/// Bounds of the overcommit ratio, in percent of a disk's capacity: no overcommit, up to ten times the capacity.
pub const OVERCOMMIT_PERCENT_MIN: u16 = 100;
pub const OVERCOMMIT_PERCENT_MAX: u16 = 1000;

/// Bounds of an I/O limit. With lower limits, mounting a file system would run into timeouts.
pub const IOPS_MIN: u64 = 10;
pub const IOPS_MAX: u64 = 1_000_000_000;
pub const BYTES_PER_SECOND_MIN: u64 = 64 << 10;
pub const BYTES_PER_SECOND_MAX: u64 = 1_000_000_000_000;

/// Maximum number of labels of one volume, and of bytes of their keys and values together. With the labels of every
/// volume at this limit, the catalogue stays below its own.
pub const LABELS_MAX: usize = 8;
pub const LABELS_BYTES_MAX: usize = 640;

/// Longest wrapped key of a volume. Those of the KMS plugins of clouds have some hundred bytes.
pub const WRAPPED_KEY_BYTES_MAX: usize = 2048;

/// Why a request is invalid, independent of the catalogue.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SpecError {
    #[error("invalid name {name:?}: use 1 to 63 of a-z, 0-9 and '-', starting and ending with a letter or digit")]
    Name { name: String },
    #[error("invalid address {text:?}: use host:port with a port from 1 to 65535")]
    Address { text: String },
    #[error("invalid zone {text:?}: use 1 to 261 printable ASCII characters without spaces")]
    Zone { text: String },
    #[error("{size} bytes are less than the smallest volume, 1 MiB (1048576 bytes)")]
    TooSmall { size: u64 },
    #[error("{size} bytes are more than the largest volume, 64 TiB (70368744177664 bytes)")]
    TooLarge { size: u64 },
    #[error("{size} bytes are less than the {needed} of the snapshot that the volume is created from")]
    SmallerThanOrigin { size: u64, needed: u64 },
    #[error("{size} bytes are not a multiple of 4096; request {up} bytes instead")]
    Unaligned { size: u64, up: u64 },
    #[error("logical blocks of {block} bytes are not supported; use 512 or 4096")]
    LogicalBlock { block: u32 },
    #[error("{replicas} replicas are not supported; use 1 to 5")]
    Replicas { replicas: u8 },
    #[error("an overcommit ratio of {percent} percent is not supported; use 100 to 1000")]
    Overcommit { percent: u16 },
    #[error("a limit of {iops} requests per second is not supported; use 10 to 1000000000")]
    Iops { iops: u64 },
    #[error("a limit of {bytes} bytes per second is not supported; use 65536 to 1000000000000")]
    BytesPerSecond { bytes: u64 },
    #[error("{count} labels are more than the 8 that a volume may have")]
    LabelCount { count: usize },
    #[error("the labels have {bytes} bytes together, more than the 640 that a volume may have")]
    LabelBytes { bytes: usize },
    #[error("invalid label key or value {text:?}: use printable ASCII characters without quotes and backslashes")]
    Label { text: String },
    #[error("invalid wrapped key: use at most 2048 printable ASCII characters without spaces, quotes and backslashes")]
    WrappedKey,
    #[error(
        "the volume is not encrypted, and cannot be encrypted later; restore a backup of it to an encrypted volume"
    )]
    NotEncrypted,
    #[error("invalid set {text:?} of volumes that stay apart: use 1 to 127 printable ASCII characters without spaces")]
    Apart { text: String },
    #[error("{rule}")]
    Balance { rule: &'static str },
}

const _: () =
    assert!(LABELS_MAX == 8 && LABELS_BYTES_MAX == 640 && WRAPPED_KEY_BYTES_MAX == 2048, "SpecError names them");

/// A DNS label: the name of a volume or a node.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Name(String);

impl Name {
    pub fn new(name: &str) -> Result<Name, SpecError> {
        let edge = |b: Option<&u8>| b.is_some_and(|b| b.is_ascii_lowercase() || b.is_ascii_digit());
        let bytes = name.as_bytes();
        let fits = bytes.len() <= NAME_BYTES_MAX
            && edge(bytes.first())
            && edge(bytes.last())
            && bytes.iter().all(|b| edge(Some(b)) || *b == b'-');
        if fits { Ok(Name(name.to_owned())) } else { Err(SpecError::Name { name: name.chars().take(80).collect() }) }
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl TryFrom<String> for Name {
    type Error = SpecError;
    fn try_from(text: String) -> Result<Name, SpecError> {
        Name::new(&text)
    }
}

impl From<Name> for String {
    fn from(name: Name) -> String {
        name.0
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.0)
    }
}

/// `host:port`; an IPv6 address must be in brackets. Does not check whether the host name resolves.
pub fn check_address(text: &str) -> Result<(), SpecError> {
    let refused = || SpecError::Address { text: text.chars().take(80).collect() };
    let (host, port) = text.rsplit_once(':').ok_or_else(refused)?;
    let plain_host = !host.is_empty() && (!host.contains(':') || (host.starts_with('[') && host.ends_with(']')));
    let plain_port = port.bytes().all(|b| b.is_ascii_digit()) && port.parse::<u16>().is_ok_and(|port| port != 0);
    if plain_host && plain_port && is_plain_text(text) { Ok(()) } else { Err(refused()) }
}

pub fn check_zone(text: &str) -> Result<(), SpecError> {
    if is_plain_text(text) { Ok(()) } else { Err(SpecError::Zone { text: text.chars().take(80).collect() }) }
}

fn is_plain_text(text: &str) -> bool {
    (1..=TEXT_BYTES_MAX).contains(&text.len()) && text.bytes().all(|b| b.is_ascii_graphic() && b != b'"' && b != b'\\')
}

/// Notes that people and programs attach to a volume. They have no effect on it.
pub type Labels = BTreeMap<String, String>;

/// Other characters would be escaped in the encoded catalogue, and so longer than counted here.
pub fn check_labels(labels: &Labels) -> Result<(), SpecError> {
    if labels.len() > LABELS_MAX {
        return Err(SpecError::LabelCount { count: labels.len() });
    }
    let bytes = labels.iter().map(|(key, value)| key.len() + value.len()).sum();
    if bytes > LABELS_BYTES_MAX {
        return Err(SpecError::LabelBytes { bytes });
    }
    let plain = |text: &str| text.bytes().all(|b| matches!(b, b' '..=b'~') && b != b'"' && b != b'\\');
    let bad = labels.iter().find_map(|(key, value)| match (plain(key) && !key.is_empty(), plain(value)) {
        (false, _) => Some(key),
        (true, false) => Some(value),
        (true, true) => None,
    });
    bad.map_or(Ok(()), |text| Err(SpecError::Label { text: text.chars().take(80).collect() }))
}

/// The key of an encrypted volume, wrapped by a key that no storage node has.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct WrappedKey(String);

impl WrappedKey {
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl TryFrom<String> for WrappedKey {
    type Error = SpecError;
    fn try_from(text: String) -> Result<WrappedKey, SpecError> {
        let is_plain = text.bytes().all(|b| b.is_ascii_graphic() && b != b'"' && b != b'\\');
        let fits = is_plain && (1..=WRAPPED_KEY_BYTES_MAX).contains(&text.len());
        if fits { Ok(WrappedKey(text)) } else { Err(SpecError::WrappedKey) }
    }
}

impl From<WrappedKey> for String {
    fn from(key: WrappedKey) -> String {
        key.0
    }
}

pub(crate) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// Limits for I/O by the host that has the volume attached, per second; 0: unlimited. Reads and writes are limited
/// separately, each by requests and by bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "[u64; 4]", into = "[u64; 4]")]
pub struct Limits {
    pub read_iops: u64,
    pub write_iops: u64,
    pub read_bytes: u64,
    pub write_bytes: u64,
}

/// Encoded as a short list, because a full catalogue is close to its size limit.
impl From<[u64; 4]> for Limits {
    fn from([read_iops, write_iops, read_bytes, write_bytes]: [u64; 4]) -> Limits {
        Limits { read_iops, write_iops, read_bytes, write_bytes }
    }
}

impl From<Limits> for [u64; 4] {
    fn from(limits: Limits) -> [u64; 4] {
        [limits.read_iops, limits.write_iops, limits.read_bytes, limits.write_bytes]
    }
}

impl Limits {
    pub(crate) fn are_none(&self) -> bool {
        *self == Limits::default()
    }

    pub fn check(&self) -> Result<(), SpecError> {
        let out = |value: u64, min, max| value != 0 && !(min..=max).contains(&value);
        if let Some(iops) = [self.read_iops, self.write_iops].into_iter().find(|v| out(*v, IOPS_MIN, IOPS_MAX)) {
            return Err(SpecError::Iops { iops });
        }
        let rates = [self.read_bytes, self.write_bytes];
        let bad = rates.into_iter().find(|v| out(*v, BYTES_PER_SECOND_MIN, BYTES_PER_SECOND_MAX));
        bad.map_or(Ok(()), |bytes| Err(SpecError::BytesPerSecond { bytes }))
    }
}

/// Which failure domain the replicas of a volume must not share.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Spread {
    /// A node. The replicas are still in as many zones as possible.
    #[default]
    Node,
    /// A node and a zone; nodes without a zone get no replica.
    Zone,
}

impl Spread {
    fn is_node(&self) -> bool {
        *self == Spread::Node
    }
}

/// What the catalogue alone knows of a volume, stored by the volume's replicas, so that a lost catalogue can be rebuilt
/// from them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Description {
    pub replicas: u8,
    #[serde(default, skip_serializing_if = "Spread::is_node")]
    pub spread: Spread,
    #[serde(default, skip_serializing_if = "Labels::is_empty")]
    pub labels: Labels,
    #[serde(default, skip_serializing_if = "Limits::are_none")]
    pub limits: Limits,
    /// The size at creation. A replica that starts at the beginning of the log starts with it.
    pub founding_bytes: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<WrappedKey>,
    /// See [`crate::catalogue::Volume::updates`].
    #[serde(default, skip_serializing_if = "is_default")]
    pub updates: u32,
    #[serde(default, skip_serializing_if = "is_default")]
    pub policy: Policy,
}

impl Description {
    /// `{"replicas":3,...}`, shorter than one KiB without the key because of the limits for labels.
    pub fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("a description is a plain structure with textual keys")
    }

    /// `None`: the bytes are empty, invalid, or of a newer version.
    pub fn decode(bytes: &[u8]) -> Option<Description> {
        let description: Description = serde_json::from_slice(bytes).ok()?;
        let sound = check_replicas(description.replicas).is_ok()
            && check_labels(&description.labels).is_ok()
            && description.policy.check().is_ok()
            && description.limits.check().is_ok()
            && check_size(description.founding_bytes).is_ok();
        sound.then_some(description)
    }
}

/// The desired properties of a volume, except its name. The fields are as requested; [`VolumeSpec::check`] checks them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct VolumeSpec {
    pub size_bytes: u64,
    /// 512 or 4096; cannot be changed.
    pub logical_block_bytes: u32,
    /// Desired number of replicas, each on its own node.
    pub replicas: u8,
    #[serde(default, skip_serializing_if = "Spread::is_node")]
    pub spread: Spread,
}

impl VolumeSpec {
    pub fn check(&self) -> Result<(), SpecError> {
        check_size(self.size_bytes)?;
        if !matches!(self.logical_block_bytes, 512 | 4096) {
            return Err(SpecError::LogicalBlock { block: self.logical_block_bytes });
        }
        check_replicas(self.replicas)
    }
}

pub fn check_replicas(replicas: u8) -> Result<(), SpecError> {
    if (1..=REPLICAS_MAX).contains(&replicas) { Ok(()) } else { Err(SpecError::Replicas { replicas }) }
}

pub fn check_overcommit(percent: u16) -> Result<(), SpecError> {
    let allowed = OVERCOMMIT_PERCENT_MIN..=OVERCOMMIT_PERCENT_MAX;
    if allowed.contains(&percent) { Ok(()) } else { Err(SpecError::Overcommit { percent }) }
}

pub fn check_size(size: u64) -> Result<(), SpecError> {
    if size < SIZE_BYTES_MIN {
        Err(SpecError::TooSmall { size })
    } else if size > SIZE_BYTES_MAX {
        Err(SpecError::TooLarge { size })
    } else if !size.is_multiple_of(SIZE_UNIT_BYTES) {
        Err(SpecError::Unaligned { size, up: size.next_multiple_of(SIZE_UNIT_BYTES) })
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn names_are_dns_labels() {
        let longest = "a".repeat(NAME_BYTES_MAX);
        for name in ["a", "0", "pvc-1", "a--b", longest.as_str()] {
            assert_eq!(Name::new(name).map(|n| n.to_string()), Ok(name.to_owned()));
        }
        let too_long = "a".repeat(NAME_BYTES_MAX + 1);
        for name in ["", "-a", "a-", "A", "a.b", "a b", "é", "a/../b", "a\n", too_long.as_str()] {
            assert!(Name::new(name).is_err(), "{name:?}");
            assert!(serde_json::from_str::<Name>(&serde_json::to_string(name).expect("json")).is_err());
        }
    }

    #[test]
    fn sizes_are_bounded_and_errors_suggest_a_valid_size() {
        assert_eq!(check_size(SIZE_BYTES_MIN), Ok(()));
        assert_eq!(check_size(SIZE_BYTES_MAX), Ok(()));
        assert_eq!(check_size(SIZE_BYTES_MIN - 1), Err(SpecError::TooSmall { size: SIZE_BYTES_MIN - 1 }));
        assert_eq!(check_size(u64::MAX), Err(SpecError::TooLarge { size: u64::MAX }));
        let refused = check_size((1 << 30) + 1).expect_err("unaligned");
        assert_eq!(refused, SpecError::Unaligned { size: (1 << 30) + 1, up: (1 << 30) + 4096 });
    }

    #[test]
    fn addresses_have_a_host_and_a_port() {
        for text in ["node-0:7000", "10.0.0.1:1", "[::1]:65535", "n.svc.cluster.local:7000"] {
            assert_eq!(check_address(text), Ok(()), "{text}");
        }
        for text in ["", "node", ":1", "n:0", "n:65536", "n:+1", "::1:80", "a b:1", "n:1\n", "\"n:1"] {
            assert!(check_address(text).is_err(), "{text:?}");
        }
    }

    #[test]
    fn labels_are_few_short_and_plain() {
        let labels = |pairs: &[(&str, &str)]| pairs.iter().map(|(k, v)| ((*k).into(), (*v).into())).collect::<Labels>();
        assert_eq!(check_labels(&labels(&[("kubernetes.io/pv", "pvc-1"), ("a", ""), ("b", "a name")])), Ok(()));
        for (key, value) in [("", "v"), ("k", "\""), ("k", "\\"), ("k\n", "v"), ("k", "\u{e9}")] {
            assert_matches!(check_labels(&labels(&[(key, value)])), Err(SpecError::Label { .. }), "{key:?}");
        }
        let longest = "v".repeat(LABELS_BYTES_MAX - 1);
        assert_eq!(check_labels(&labels(&[("k", &longest)])), Ok(()));
        assert_matches!(check_labels(&labels(&[("kk", &longest)])), Err(SpecError::LabelBytes { .. }));
        let many = (0..9).map(|n| (n.to_string(), String::new())).collect();
        assert_eq!(check_labels(&many), Err(SpecError::LabelCount { count: 9 }));
    }

    #[test]
    fn limits_are_none_or_in_range() {
        let limits = |values: [u64; 4]| Limits::from(values).check();
        assert_eq!(limits([0; 4]), Ok(()));
        assert_eq!(limits([IOPS_MIN, IOPS_MAX, BYTES_PER_SECOND_MIN, BYTES_PER_SECOND_MAX]), Ok(()));
        assert_eq!(limits([0, IOPS_MIN - 1, 0, 0]), Err(SpecError::Iops { iops: 9 }));
        assert_eq!(limits([IOPS_MAX + 1, 0, 0, 0]), Err(SpecError::Iops { iops: IOPS_MAX + 1 }));
        assert_eq!(limits([0, 0, 1, 0]), Err(SpecError::BytesPerSecond { bytes: 1 }));
        assert_eq!(limits([0, 0, 0, u64::MAX]), Err(SpecError::BytesPerSecond { bytes: u64::MAX }));
    }

    #[test]
    fn blocks_and_replicas_are_checked() {
        let good = VolumeSpec { size_bytes: 1 << 30, logical_block_bytes: 512, replicas: 3, spread: Spread::Node };
        assert_eq!(good.check(), Ok(()));
        assert!(VolumeSpec { logical_block_bytes: 1024, ..good }.check().is_err());
        assert!(VolumeSpec { replicas: 0, ..good }.check().is_err());
        assert!(VolumeSpec { replicas: REPLICAS_MAX + 1, ..good }.check().is_err());
    }
}
