//! The versions of one key: which of them is current, and what replaces or removes one.

use std::cmp::Reverse;
use std::fmt;
use std::str::FromStr;

use holdfast_service_journal::row_key::Span;
use serde::{Deserialize, Serialize};

use crate::error::{Code, Error, Result};
use crate::rows::{CURRENT, FORMER, FORMER_NULL};
use crate::store::{Store, reduce};
pub use crate::stored::{Attributes, Head, Object, Summary, Version};
use crate::stored::{Bucket, Millis, Versioning};

/// Of a version or an upload. Clients see 32 hexadecimal digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Id {
    pub(crate) sequence: u64,
    pub(crate) random: u64,
}

/// What clients call a version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum VersionId {
    /// The one that was written without versioning.
    Null,
    Of(Id),
}

impl Head {
    pub fn id(&self) -> VersionId {
        self.random.map_or(VersionId::Null, |random| VersionId::Of(Id { sequence: self.sequence, random }))
    }

    /// Clients of a bucket that never had versioning get none.
    pub(crate) fn shown_id(&self, bucket: &Bucket) -> Option<VersionId> {
        (bucket.versioning != Versioning::Never).then(|| self.id())
    }
}

impl Version {
    pub fn object_and_time(&self) -> Option<(&Object, Millis)> {
        Some((self.object.as_ref()?, self.head.modified))
    }

    pub(crate) fn attributes(&self) -> Option<&Attributes> {
        self.object.as_ref().map(|object| &object.attributes)
    }

    fn is_current(&self) -> bool {
        self.object.is_some() && self.head.replaced.is_none()
    }
}

impl Store<'_> {
    pub(crate) fn current(&self, bucket: &Bucket, key: &String) -> Result<Option<Version>> {
        self.get(CURRENT, &(bucket.id, key))
    }

    /// The newest `limit` ones.
    pub(crate) fn former_versions(&self, bucket: &Bucket, key: &String, limit: usize) -> Result<Vec<Version>> {
        let limit = if bucket.versioning == Versioning::Never { 0 } else { limit };
        Ok(self.range(FORMER, &Span::within(&(bucket.id, key)), limit)?.into_iter().map(|(_, row)| row).collect())
    }

    /// Without an identifier, the newest one.
    pub(crate) fn version(&self, bucket: &Bucket, key: &String, id: Option<VersionId>) -> Result<Option<Version>> {
        if let Some(current) = self.current(bucket, key)?.filter(|current| id.is_none_or(|id| id == current.head.id()))
        {
            return Ok(Some(current));
        }
        let sequence = match id {
            _ if bucket.versioning == Versioning::Never => None,
            None => return Ok(self.former_versions(bucket, key, 1)?.pop()),
            Some(VersionId::Null) => self.get(FORMER_NULL, &(bucket.id, key))?,
            Some(VersionId::Of(id)) => Some(id.sequence),
        };
        let former = sequence.map(|sequence| self.get(FORMER, &(bucket.id, key, Reverse(sequence)))).transpose()?;
        Ok(former.flatten().filter(|former| Some(former.head.id()) == id))
    }

    /// Makes an object or a delete marker the newest version.
    pub(crate) fn add_version(&mut self, bucket: &mut Bucket, key: &String, object: Option<Object>) -> Result<Version> {
        let is_versioned = bucket.versioning == Versioning::Enabled;
        if !is_versioned && let Some(null) = self.version(bucket, key, Some(VersionId::Null))? {
            self.delete_and_reduce_usage(bucket, key, &null)?;
        }
        if bucket.versioning != Versioning::Never
            && let Some(newest) = self.version(bucket, key, None)?.filter(|newest| newest.head.replaced.is_none())
        {
            self.set_replaced(bucket, key, newest, Some(self.now()))?;
        }
        debug_assert!(!matches!(self.current(bucket, key), Ok(Some(_))), "a current version must not be overwritten");
        let random = is_versioned.then_some(self.context.random);
        let version =
            Version { head: Head { sequence: self.new_id(), random, modified: self.now(), replaced: None }, object };
        if let Some(object) = &version.object {
            (bucket.usage.bytes, bucket.usage.objects) = (bucket.usage.bytes + object.size, bucket.usage.objects + 1);
        }
        self.save_version(bucket, key, &version).map(|()| version)
    }

    /// What a deletion without a version does. Returns the delete marker, if the bucket has those.
    pub(crate) fn hide_key(&mut self, bucket: &mut Bucket, key: &String) -> Result<Option<Version>> {
        if bucket.versioning != Versioning::Never {
            return self.add_version(bucket, key, None).map(Some);
        }
        self.current(bucket, key)?
            .map_or(Ok(()), |current| self.delete_and_reduce_usage(bucket, key, &current))
            .map(|()| None)
    }

    /// The next older version takes its place. The caller has checked its locks.
    pub(crate) fn delete_and_promote_older(
        &mut self,
        bucket: &mut Bucket,
        key: &String,
        version: &Version,
    ) -> Result<()> {
        self.delete_and_reduce_usage(bucket, key, version)?;
        if version.head.replaced.is_none()
            && let Some(next) = self.former_versions(bucket, key, 1)?.pop()
        {
            self.set_replaced(bucket, key, next, None)?;
        }
        Ok(())
    }

    pub(crate) fn save_version(&mut self, bucket: &Bucket, key: &String, version: &Version) -> Result<()> {
        if version.is_current() {
            return self.put(CURRENT, &(bucket.id, key), version);
        }
        if version.head.id() == VersionId::Null {
            self.put(FORMER_NULL, &(bucket.id, key), &version.head.sequence)?;
        }
        self.put(FORMER, &(bucket.id, key, Reverse(version.head.sequence)), version)
    }

    /// Deletes its rows, and puts its data into the trash.
    pub(crate) fn move_version_to_trash(&mut self, bucket_id: u64, key: &String, version: &Version) -> Result<()> {
        self.delete_version_rows(bucket_id, key, version)?;
        version.object.as_ref().map_or(Ok(()), |object| self.discard_content(object.content, object.size))
    }

    fn delete_and_reduce_usage(&mut self, bucket: &mut Bucket, key: &String, version: &Version) -> Result<()> {
        if let Some(object) = &version.object {
            reduce(&mut bucket.usage.bytes, object.size);
            reduce(&mut bucket.usage.objects, 1);
        }
        self.move_version_to_trash(bucket.id, key, version)
    }

    fn set_replaced(&mut self, bucket: &Bucket, key: &String, mut version: Version, at: Option<Millis>) -> Result<()> {
        self.delete_version_rows(bucket.id, key, &version)?;
        version.head.replaced = at;
        self.save_version(bucket, key, &version)
    }

    fn delete_version_rows(&mut self, bucket_id: u64, key: &String, version: &Version) -> Result<()> {
        if version.is_current() {
            return self.delete(CURRENT, &(bucket_id, key));
        }
        if version.head.id() == VersionId::Null {
            self.delete(FORMER_NULL, &(bucket_id, key))?;
        }
        self.delete(FORMER, &(bucket_id, key, Reverse(version.head.sequence)))
    }
}

pub fn no_key() -> Error {
    Code::NoSuchKey.with("the bucket has no object with this key")
}

impl fmt::Display for Id {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}{:016x}", self.sequence, self.random)
    }
}

impl FromStr for Id {
    type Err = ();

    fn from_str(text: &str) -> std::result::Result<Id, ()> {
        let number = u128::from_str_radix(text, 16).ok().filter(|_| text.len() == 32).ok_or(())?;
        Ok(Id { sequence: (number >> 64) as u64, random: number as u64 })
    }
}

impl fmt::Display for VersionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            VersionId::Null => f.write_str("null"),
            VersionId::Of(id) => id.fmt(f),
        }
    }
}

impl FromStr for VersionId {
    type Err = ();

    fn from_str(text: &str) -> std::result::Result<VersionId, ()> {
        if text == "null" { Ok(VersionId::Null) } else { text.parse().map(VersionId::Of) }
    }
}
