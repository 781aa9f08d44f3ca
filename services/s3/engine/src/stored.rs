//! The values of the rows, in the format of postcard. That has the fields of a struct in their order, and the position of a
//! variant. So no type here may change, except that an enum may gain variants at its end, and a row may get [`appended`] fields.
//! Those belong to the format 2, and have their defaults while a store has the format 1.

use std::collections::BTreeMap;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::appended;
use crate::checksum::{Algorithm, Checksum, ETag};
use crate::origin::Facts;

/// Milliseconds since 1970.
pub type Millis = u64;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct State {
    /// Random, and also in the header of each data volume. Zero: the store is new.
    pub store_id: u128,
    pub(crate) last_id: u64,
    /// Of all other rows.
    pub index_bytes: u64,
    pub buckets: u64,
    pub(crate) access_keys: u64,
    /// See [`crate::Context::date`].
    pub date: Millis,
    /// Shorter in tests; zero: a day.
    pub(crate) day: Millis,
    /// From part 1 on.
    pub data_volumes: Vec<Space>,
}

/// What the format 2 adds to the [`State`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateExtension {
    pub limits: Limits,
    /// The sum of those of all entries of the trash.
    pub trash_bytes: u64,
    /// Buckets from this name on may have rows that are not counted yet.
    pub(crate) uncounted_from: Option<String>,
}

/// What the owner of a store allows its tenants.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limits {
    pub public_access: PublicAccess,
    /// Zero: no further bucket gets Object Lock.
    pub retention_days: Option<u32>,
    /// The quota of each namespace; zero: none.
    pub namespace_bytes: u64,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits { public_access: PublicAccess::Get, retention_days: None, namespace_bytes: 0 }
    }
}

/// What may be granted to everybody. Each includes the former ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum PublicAccess {
    #[default]
    None,
    /// Reading current objects by their keys.
    Get,
    List,
    Write,
}

/// What one or more buckets take.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Taken {
    pub bytes: u64,
    pub row_bytes: u64,
    pub buckets: u64,
}

/// The segments of one data volume.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Space {
    pub segments: u32,
    /// Those from this number on were never granted, and have no row.
    pub(crate) unused_from: u32,
    /// With the unused ones.
    pub(crate) free: u32,
}

/// Each includes the former ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Access {
    Read,
    Write,
    Owner,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct AccessKey {
    pub name: String,
    pub secret: String,
    pub may_create_buckets: bool,
    /// By the name of the bucket, with its identifier.
    pub(crate) buckets: BTreeMap<String, (u64, Access)>,
    /// What the buckets that it creates allow.
    #[serde(with = "appended")]
    pub public_access: PublicAccess,
    /// Buckets up to this identifier are older than the key. A deleted key with the same identifier may have created them.
    #[serde(with = "appended")]
    pub(crate) created_after: u64,
}

pub type Tags = BTreeMap<String, String>;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bucket {
    pub(crate) id: u64,
    pub created: Millis,
    /// The access key that has created it, which is its owner.
    pub creator: Option<String>,
    /// Only claims of this namespace take it.
    pub namespace: String,
    pub versioning: Versioning,
    pub lock: Option<ObjectLock>,
    pub is_public: bool,
    /// A zero is no limit.
    pub quota: Usage,
    pub usage: Usage,
    #[serde(with = "appended")]
    pub extension: BucketExtension,
}

/// What the format 2 adds to a [`Bucket`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BucketExtension {
    /// What its clients may grant to everybody.
    pub public_access: PublicAccess,
    /// Its claim was deleted. Nothing in it expires or is granted until it has one again.
    pub is_released: bool,
    pub has_policy: bool,
    pub acl: Acl,
    pub block: Option<PublicAccessBlock>,
    pub ownership: Option<Ownership>,
    /// A setting of lifecycles that has no effect without transitions. Terraform waits until it reads it back.
    pub transition_minimum_varies: bool,
    /// What its counted rows take in the index.
    pub row_bytes: u64,
    pub(crate) counted: Counted,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Counted {
    /// The rows with lower keys than this.
    Below(Vec<u8>),
    All,
}

impl Counted {
    pub fn includes(&self, key: &[u8]) -> bool {
        !matches!(self, Counted::Below(end) if key >= end.as_slice())
    }
}

impl Default for Counted {
    fn default() -> Counted {
        Counted::Below(Vec::new())
    }
}

/// The canned ACLs that differ in a store, where all objects have one owner.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Acl {
    #[default]
    Private,
    PublicRead,
    PublicReadWrite,
    /// Every key of the store may read.
    AuthenticatedRead,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PublicAccessBlock {
    /// New public ones are refused.
    pub blocks_acls: bool,
    pub ignores_acls: bool,
    /// A new public one is refused.
    pub blocks_policy: bool,
    /// Its public statements are ignored, and so is [`Bucket::is_public`].
    pub restricts_policy: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Ownership {
    BucketOwnerEnforced,
    BucketOwnerPreferred,
    ObjectWriter,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Versioning {
    #[default]
    Never,
    Enabled,
    Suspended,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Usage {
    /// Of versions and parts.
    pub bytes: u64,
    /// Versions that are no delete markers.
    pub objects: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Configuration {
    Cors(Vec<CorsRule>),
    Lifecycle(Vec<Rule>),
    Tags(Tags),
    /// As the client has sent it.
    Policy(String),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ConfigurationKind {
    Cors = 0,
    Lifecycle = 1,
    Tags = 2,
    Policy = 3,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CorsRule {
    pub id: Option<String>,
    pub origins: Vec<String>,
    pub methods: Vec<String>,
    pub headers: Vec<String>,
    pub exposed_headers: Vec<String>,
    pub max_age_seconds: Option<u32>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rule {
    pub id: String,
    pub is_enabled: bool,
    pub filter: Filter,
    /// It was given in the former way, with a prefix in place of a filter, and is returned like that.
    pub has_bare_prefix: bool,
    pub expiry: Option<Expiry>,
    /// A version expires this many days after it was replaced.
    pub noncurrent_days: Option<u32>,
    /// The newest replaced versions stay all the same.
    pub kept_versions: Option<u32>,
    pub upload_days: Option<u32>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Filter {
    pub prefix: String,
    pub tags: Tags,
    pub larger_than: Option<u64>,
    pub smaller_than: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Expiry {
    Days(u32),
    Date(Millis),
    /// Whether a delete marker expires that is the only version of its key.
    LoneMarkers(bool),
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Scan {
    /// When the next one begins.
    pub(crate) due: Millis,
    pub(crate) position: Option<Position>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Position {
    pub(crate) bucket: String,
    pub(crate) stage: ScanStage,
    /// The key of the next row, in the table of the stage.
    pub(crate) from: Vec<u8>,
}

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) enum ScanStage {
    #[default]
    Uploads,
    Former,
    Current,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObjectLock {
    /// For new versions that name no retention.
    pub default: Option<(Mode, Period)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Mode {
    /// An owner of the bucket can bypass it.
    Governance,
    Compliance,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Period {
    Days(u32),
    Years(u32),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Retention {
    pub mode: Mode,
    pub until: Millis,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Version {
    pub head: Head,
    /// `None`: it is a delete marker.
    pub object: Option<Object>,
}

/// The first fields of a [`Version`], for those who read many.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Summary {
    pub head: Head,
    /// Its size and its ETag.
    pub object: Option<(u64, ETag)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Head {
    pub(crate) sequence: u64,
    /// `None`: its identifier is `null`.
    pub(crate) random: Option<u64>,
    pub modified: Millis,
    /// When it ceased to be the newest version.
    pub replaced: Option<Millis>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Object {
    pub size: u64,
    pub etag: ETag,
    pub content: Content,
    pub checksum: Option<Checksum>,
    pub attributes: Attributes,
}

/// What a client gives an object beside its data.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attributes {
    /// They are sent back with the object. The names are in lower case. The module `attributes` keeps further ones here.
    pub headers: Vec<(String, String)>,
    pub tags: Tags,
    pub retention: Option<Retention>,
    pub legal_hold: Option<bool>,
}

/// Times are compared in whole seconds, as HTTP has them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Conditions {
    pub if_match: Option<String>,
    pub if_none_match: Option<String>,
    pub if_modified_since: Option<Millis>,
    pub if_unmodified_since: Option<Millis>,
    pub if_modified_at: Option<Millis>,
    pub if_size: Option<u64>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Upload {
    pub random: u64,
    pub created: Millis,
    /// When it got its last part.
    pub used: Millis,
    /// Of its parts.
    pub bytes: u64,
    pub algorithm: Option<Algorithm>,
    pub(crate) is_composite: bool,
    pub(crate) attributes: Attributes,
    /// They have to hold at its completion too.
    pub(crate) conditions: Conditions,
    /// The number of those that it has got in the format 2.
    #[serde(with = "appended")]
    pub(crate) parts: u16,
    /// What the request that created it has specified for the object.
    #[serde(with = "appended")]
    pub(crate) facts: Facts,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Part {
    pub size: u64,
    /// In the object, once there is one.
    pub(crate) offset: u64,
    pub(crate) content: Content,
    pub md5: [u8; 16],
    pub checksum: Checksum,
    pub modified: Millis,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Content {
    Empty,
    Body(u64),
    /// The parts of this upload.
    Parts(u64),
}

/// Bytes that never change, at an address that no others ever have.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Piece {
    pub grant: Grant,
    pub offset: u32,
    pub length: u32,
    /// XXH3, little-endian.
    pub hash: [u8; 8],
}

/// What verifies and decrypts each slice of a piece by itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Slices {
    /// The first bytes of the hash of each, as it is stored.
    pub hashes: Vec<[u8; 4]>,
    pub encryption: Option<Encryption>,
}

/// `services/s3/data/src/customer_key.rs` specifies the cipher.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Encryption {
    pub salt: [u8; 16],
    pub tags: Vec<[u8; 16]>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Trash {
    pub(crate) since: Millis,
    pub item: Item,
    /// The data that it keeps.
    #[serde(with = "appended")]
    pub bytes: u64,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum Item {
    Content(Content),
    /// All rows of the bucket with this identifier.
    Bucket(u64),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct SegmentId {
    /// That of its data volume, from 1.
    pub part: u8,
    pub number: u32,
}

/// A segment in one generation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Grant {
    pub segment: SegmentId,
    pub generation: u32,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Segment {
    pub generation: u32,
    pub stage: Stage,
    /// About the bytes of the pieces that bodies have in it.
    pub weight: u32,
    /// The weight that it has lost in this generation.
    #[serde(with = "appended")]
    pub freed: u32,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Stage {
    #[default]
    Free,
    Granted(u64),
    /// It is dead if it has no weight.
    Sealed,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct StoredAnswer {
    pub(crate) number: u64,
    pub(crate) answer: Vec<u8>,
}

pub fn encode(value: &impl Serialize) -> Vec<u8> {
    // Most values are short, and growing a vector from nothing costs more than encoding them.
    let mut buffer = [0; 512];
    if let Ok(bytes) = postcard::to_slice(value, &mut buffer) {
        return bytes.to_vec();
    }
    postcard::to_vec(value).expect("every sequence has a length")
}

/// Bytes that follow the value are ignored.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    postcard::from_bytes(bytes).ok()
}
