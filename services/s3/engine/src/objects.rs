//! Writing, reading and deleting objects.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use crate::bodies::{Located, NewBody};
use crate::checksum::{Algorithm, Checksum, ETag};
use crate::error::{Code, Result};
use crate::lifecycle::Expiration;
use crate::locks::{self};
use crate::rows::PARTS;
use crate::store::{Run, Store};
use crate::stored::{
    Access, Attributes, Bucket, Conditions, Content, Millis, Object, Retention, Tags, Usage, Version, Versioning,
};
use crate::versions::{Id, VersionId, no_key};

/// The deletions of one call. A gateway makes several calls for more.
pub const DELETIONS_MAX: usize = 100;
/// How far a request searches among the former versions of a key.
pub(crate) const SEARCHED_VERSIONS_MAX: usize = 100;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Name {
    pub bucket: String,
    pub key: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Written {
    pub version: Option<VersionId>,
    pub modified: Millis,
    pub etag: ETag,
    pub checksum: Option<Checksum>,
    pub expiration: Option<Expiration>,
}

impl Store<'_> {
    pub(crate) fn write_object(
        &mut self,
        bucket: &mut Bucket,
        key: &String,
        mut object: Object,
        conditions: &Conditions,
    ) -> Result<Written> {
        conditions.judge_change(self.current(bucket, key)?.as_ref().and_then(Version::object_and_time))?;
        locks::apply_default(bucket, &mut object.attributes, self.now())?;
        let version = self.add_version(bucket, key, Some(object))?;
        self.written(bucket, key, &version)
    }

    pub(crate) fn written(&self, bucket: &Bucket, key: &str, version: &Version) -> Result<Written> {
        let (object, modified) = version.object_and_time().ok_or_else(no_key)?;
        let (etag, checksum) = (object.etag, object.checksum.clone());
        let expiration = self.expiration(bucket, key, version)?;
        Ok(Written { version: version.head.shown_id(bucket), modified, etag, checksum, expiration })
    }

    fn existing_version(&self, bucket: &Bucket, key: &String, id: Option<VersionId>) -> Result<Version> {
        let missing = || if id.is_some() { Code::NoSuchVersion.with("the key has no such version") } else { no_key() };
        self.version(bucket, key, id)?.ok_or_else(missing)
    }

    fn delete_object(
        &mut self,
        bucket: &mut Bucket,
        access: Access,
        deletion: &Deletion,
        bypasses: bool,
    ) -> Result<Deleted> {
        let Deletion { key, version: id, conditions } = deletion;
        let Some(id) = *id else {
            if *conditions != Conditions::default() {
                let former = self.former_versions(bucket, key, SEARCHED_VERSIONS_MAX)?;
                let newest = self.current(bucket, key)?.into_iter().chain(former).find(|it| it.object.is_some());
                let Some(newest) = newest else { return Ok(Deleted::default()) };
                conditions.judge_change(newest.object_and_time())?;
            }
            let marker = self.hide_key(bucket, key)?;
            return Ok(Deleted { is_marker: marker.is_some(), version: marker.map(|marker| marker.head.id()) });
        };
        let may_destroy = access == Access::Owner || bucket.versioning == Versioning::Never;
        Code::AccessDenied.unless(may_destroy, "deleting a version needs the access `owner`")?;
        let Some(version) = self.version(bucket, key, Some(id))? else {
            return Ok(Deleted { is_marker: false, version: Some(id) });
        };
        if let Some((object, modified)) = version.object_and_time() {
            conditions.judge_change(Some((object, modified)))?;
            locks::check_removal(&object.attributes, self.context.date, bypasses)?;
        }
        self.delete_and_promote_older(bucket, key, &version)?;
        Ok(Deleted { is_marker: version.object.is_none(), version: Some(id) })
    }
}

/// Refuses a write before its data is sent, if its commit would be refused now. Returns the algorithm of the upload.
#[derive(Debug, Serialize, Deserialize)]
pub struct PrepareWrite {
    pub name: Name,
    pub size: u64,
    pub conditions: Conditions,
    /// The upload and the number of a part.
    pub part: Option<(Id, u16)>,
}

impl Run for PrepareWrite {
    type Answer = Option<Algorithm>;

    fn run(&self, store: &mut Store<'_>) -> Result<Option<Algorithm>> {
        let (bucket, _) = store.bucket_for(&self.name.bucket, Access::Write)?;
        let (replaced_bytes, added_objects, algorithm) = if let Some((id, number)) = self.part {
            let algorithm = store.upload(&bucket, &self.name.key, id)?.algorithm;
            (store.get(PARTS, &(id.sequence, number))?.map_or(0, |part| part.size), 0, algorithm)
        } else {
            let current = store.current(&bucket, &self.name.key)?;
            self.conditions.judge_change(current.as_ref().and_then(Version::object_and_time))?;
            let null = store.version(&bucket, &self.name.key, Some(VersionId::Null))?;
            let replaced = null.and_then(|null| null.object).filter(|_| bucket.versioning != Versioning::Enabled);
            (replaced.as_ref().map_or(0, |object| object.size), u64::from(replaced.is_none()), None)
        };
        let Usage { bytes, objects } = bucket.usage;
        bucket.check_quota(Usage { bytes: bytes + self.size - replaced_bytes, objects: objects + added_objects })?;
        store.check_space(self.size).map(|()| algorithm)
    }
}

/// The commit of an object whose data is durable.
#[derive(Debug, Serialize, Deserialize)]
pub struct PutObject {
    pub name: Name,
    pub body: NewBody,
    pub attributes: Attributes,
    pub conditions: Conditions,
}

impl Run for PutObject {
    type Answer = Written;

    fn run(&self, store: &mut Store<'_>) -> Result<Written> {
        store.change_bucket(&self.name.bucket, Access::Write, |store, bucket, _| {
            let object = Object {
                size: self.body.size(),
                etag: ETag { md5: self.body.md5, parts: 0 },
                content: store.add_body(&self.body.pieces)?,
                checksum: Some(self.body.checksum.clone()),
                attributes: self.attributes.clone(),
            };
            store.write_object(bucket, &self.name.key, object, &self.conditions)
        })
    }
}

/// Which bytes of an object are meant.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Selection {
    #[default]
    All,
    /// The first and the last one.
    Between(u64, u64),
    Last(u64),
    Part(u16),
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct GetObject {
    pub name: Name,
    pub version: Option<VersionId>,
    pub selection: Selection,
    pub reads_data: bool,
    /// Whether anybody may ask this of a public bucket.
    pub is_for_public: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Found {
    pub version: Version,
    pub shown_id: Option<VersionId>,
    pub has_lock: bool,
    pub expiration: Option<Expiration>,
    /// `None`: the object does not have what was selected.
    pub range: Option<Range<u64>>,
    /// That of the selected bytes, if there is one.
    pub checksum: Option<Checksum>,
    /// The first pieces of the range.
    pub pieces: Vec<Located>,
}

impl Run for GetObject {
    type Answer = Found;

    fn run(&self, store: &mut Store<'_>) -> Result<Found> {
        let Name { bucket: name, key } = &self.name;
        let (bucket, is_stranger) = match store.bucket_for(name, Access::Read) {
            Err(error) if error.code == Code::AccessDenied && self.is_for_public && self.version.is_none() => {
                (Some(store.bucket(name)?).filter(|bucket| bucket.is_public).ok_or(error)?, true)
            }
            found => (found?.0, false),
        };
        let mut version = store.existing_version(&bucket, key, self.version)?;
        let (mut range, mut checksum, mut pieces) = (None, None, Vec::new());
        if let Some(object) = &version.object {
            (range, checksum) = select(store, object, self.selection)?;
            if let Some(range) = range.clone().filter(|_| self.reads_data) {
                pieces = store.locate(object.content, range)?;
            }
        }
        let expiration = store.expiration(&bucket, key, &version)?;
        if let Some(object) = version.object.as_mut().filter(|_| is_stranger) {
            object.attributes.tags.clear();
        }
        let (shown_id, has_lock) = (version.head.shown_id(&bucket), bucket.lock.is_some());
        Ok(Found { version, shown_id, has_lock, expiration, range, checksum, pieces })
    }
}

fn select(store: &Store<'_>, object: &Object, selection: Selection) -> Result<(Option<Range<u64>>, Option<Checksum>)> {
    let range = match (selection, object.content) {
        (Selection::Part(number), Content::Parts(upload)) => {
            let part = store.get(PARTS, &(upload, number))?;
            return Ok(part.map(|part| (part.offset..part.offset + part.size, part.checksum)).unzip());
        }
        (Selection::All | Selection::Part(1), _) => return Ok((Some(0..object.size), object.checksum.clone())),
        (Selection::Part(_), _) => 0..0,
        (Selection::Between(first, last), _) => first..object.size.min(last.saturating_add(1)),
        (Selection::Last(length), _) => object.size.saturating_sub(length)..object.size,
    };
    Ok((Some(range).filter(|range| !range.is_empty()), None))
}

/// Returns the version that was changed.
#[derive(Debug, Serialize, Deserialize)]
pub struct ChangeObject {
    pub name: Name,
    pub version: Option<VersionId>,
    pub change: Change,
}

#[derive(Debug, Serialize, Deserialize)]
pub enum Change {
    Tags(Tags),
    Retention { retention: Option<Retention>, bypasses_governance: bool },
    LegalHold(bool),
}

impl Run for ChangeObject {
    type Answer = Option<VersionId>;

    fn run(&self, store: &mut Store<'_>) -> Result<Option<VersionId>> {
        let (bucket, access) = store.bucket_for(&self.name.bucket, Access::Write)?;
        let mut version = store.existing_version(&bucket, &self.name.key, self.version)?;
        let is_marker =
            || if self.version.is_some() { Code::MethodNotAllowed.with("it is a delete marker") } else { no_key() };
        let attributes = &mut version.object.as_mut().ok_or_else(is_marker)?.attributes;
        match &self.change {
            Change::Tags(tags) => attributes.tags = tags.clone(),
            Change::Retention { retention, bypasses_governance } => {
                locks::check_enabled(bucket.lock.is_some())?;
                let bypasses = *bypasses_governance && access == Access::Owner;
                locks::check_change(attributes.retention, *retention, &store.context, bypasses)?;
                attributes.retention = *retention;
            }
            Change::LegalHold(is_on) => {
                locks::check_enabled(bucket.lock.is_some())?;
                Code::AccessDenied
                    .unless(*is_on || access == Access::Owner, "ending a legal hold needs the access `owner`")?;
                attributes.legal_hold = Some(*is_on);
            }
        }
        store.save_version(&bucket, &self.name.key, &version).map(|()| version.head.shown_id(&bucket))
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub struct DeleteObjects {
    pub bucket: String,
    /// At most [`DELETIONS_MAX`].
    pub deletions: Vec<Deletion>,
    pub bypasses_governance: bool,
}

/// It succeeds if there is nothing to delete, whatever its conditions.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Deletion {
    pub key: String,
    pub version: Option<VersionId>,
    pub conditions: Conditions,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Deleted {
    /// A delete marker was added or removed.
    pub is_marker: bool,
    pub version: Option<VersionId>,
}

impl Run for DeleteObjects {
    type Answer = Vec<Result<Deleted>>;

    fn run(&self, store: &mut Store<'_>) -> Result<Self::Answer> {
        store.change_bucket(&self.bucket, Access::Write, |store, bucket, access| {
            let delete = |deletion| match store.delete_object(bucket, access, deletion, self.bypasses_governance) {
                // Only these come before any change.
                Err(error) if !matches!(error.code, Code::AccessDenied | Code::PreconditionFailed) => Err(error),
                outcome => Ok(outcome),
            };
            self.deletions.iter().map(delete).collect()
        })
    }
}
