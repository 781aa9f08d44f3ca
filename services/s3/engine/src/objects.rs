//! Writes and reads objects, and changes their attributes.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use crate::action::Action;
use crate::bodies::{Locations, NewBody, NewSlices};
use crate::checksum::{Algorithm, Checksum, ETag};
use crate::error::{Code, Error, Result};
use crate::guard::{Guard, Subject};
use crate::lifecycle::Expiration;
use crate::origin::Fact;
use crate::rows::PARTS;
use crate::store::{Run, Store};
use crate::stored::{
    Acl, Attributes, Bucket, Conditions, Content, Millis, Object, PublicAccess, Retention, Tags, Version, Versioning,
};
use crate::versions::{Id, VersionId, no_key};
use crate::{appended, locks};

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
        if *conditions != Conditions::default() {
            conditions.judge_change(self.current(bucket, key)?.as_ref().and_then(Version::object_and_time))?;
        }
        locks::apply_default(bucket, &mut object.attributes, self.now())?;
        self.check_retention_limit(object.attributes.retention)?;
        let version = self.add_version(bucket, key, Some(object))?;
        self.written(bucket, key, &version)
    }

    pub(crate) fn written(&self, bucket: &Bucket, key: &str, version: &Version) -> Result<Written> {
        let (object, modified) = version.object_and_time().ok_or_else(no_key)?;
        let (etag, checksum) = (object.etag, object.checksum.clone());
        let expiration = self.expiration(bucket, key, version)?;
        Ok(Written { version: version.head.shown_id(bucket), modified, etag, checksum, expiration })
    }

    pub(crate) fn authorize_new_object(
        &mut self,
        guard: &Guard<'_>,
        key: &String,
        attributes: &Attributes,
    ) -> Result<()> {
        self.authorize_on_key(guard, Action::PutObject, key)?;
        if attributes.need_format_2() {
            self.require_format_2()?;
        }
        guard.require_for_attributes(key, attributes)
    }
}

fn no_version(id: Option<VersionId>) -> Error {
    if id.is_some() { Code::NoSuchVersion.with("the key has no such version") } else { no_key() }
}

/// Refuses a write before its data is sent, if its commit would be refused now.
#[derive(Debug, Serialize, Deserialize)]
pub struct PrepareWrite {
    pub name: Name,
    pub size: u64,
    pub conditions: Conditions,
    /// The upload and the number of a part.
    pub part: Option<(Id, u16)>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Prepared {
    /// That of the upload of a part.
    pub algorithm: Option<Algorithm>,
    /// Likewise.
    #[serde(with = "appended")]
    pub key_digest: Option<String>,
    /// The quotas of bytes that apply, each with a name for whose it is.
    #[serde(with = "appended")]
    pub quotas: Vec<(String, u64)>,
}

impl Run for PrepareWrite {
    type Answer = Prepared;

    fn run(&self, store: &mut Store<'_>) -> Result<Prepared> {
        let key = &self.name.key;
        let mut guard = store.guard(&self.name.bucket)?;
        let mut later = guard.bucket.clone();
        let mut prepared = Prepared::default();
        let replaced_bytes = if let Some((id, number)) = self.part {
            let upload = store.authorize_upload(&mut guard, Action::PutObject, key, id)?;
            prepared.algorithm = upload.algorithm;
            prepared.key_digest = upload.attributes.key_digest().map(str::to_owned);
            store.get(PARTS, &(id.sequence, number))?.map(|part| part.size)
        } else {
            store.authorize_on_key(&guard, Action::PutObject, key)?;
            self.conditions.judge_change(store.current(&later, key)?.as_ref().and_then(Version::object_and_time))?;
            let null = store.version(&later, key, Some(VersionId::Null))?;
            let replaced = null.and_then(|null| null.object).filter(|_| later.versioning != Versioning::Enabled);
            later.usage.objects += u64::from(replaced.is_none());
            replaced.map(|object| object.size)
        };
        later.usage.bytes = later.usage.bytes + self.size - replaced_bytes.unwrap_or(0);
        store.check_quotas(&guard.bucket, &later)?;
        store.check_space(self.size)?;
        prepared.quotas.extend(store.namespace_quota(&later.namespace).map(|quota| (later.tenant(), quota)));
        prepared.quotas.extend((later.quota.bytes > 0).then_some((guard.name, later.quota.bytes)));
        Ok(prepared)
    }
}

/// The commit of an object whose data is durable.
#[derive(Debug, Serialize, Deserialize)]
pub struct PutObject {
    pub name: Name,
    pub body: NewBody,
    pub attributes: Attributes,
    pub conditions: Conditions,
    #[serde(with = "appended")]
    pub slices: NewSlices,
}

impl Run for PutObject {
    type Answer = Written;

    fn run(&self, store: &mut Store<'_>) -> Result<Written> {
        let guard = store.guard(&self.name.bucket)?;
        store.authorize_new_object(&guard, &self.name.key, &self.attributes)?;
        store.change_bucket(&guard, |store, bucket| {
            let object = Object {
                size: self.body.size(),
                etag: ETag { md5: self.body.md5, parts: 0 },
                content: store.add_body(&self.body.pieces, &self.slices)?,
                // It would give a short encrypted object away.
                checksum: self.attributes.key_digest().is_none().then(|| self.body.checksum.clone()),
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
    /// The action is `GetObject`.
    pub is_for_public: bool,
    /// Any other action. Earlier versions do not name it. A read with `GetObjectTagging` fails rather than hide the tags.
    #[serde(with = "appended")]
    pub action: Option<Action>,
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
    pub locations: Locations,
    /// Its bucket lets everybody read all objects.
    #[serde(with = "appended")]
    pub is_public: bool,
}

impl Run for GetObject {
    type Answer = Found;

    fn run(&self, store: &mut Store<'_>) -> Result<Found> {
        let key = &self.name.key;
        let mut guard = store.guard(&self.name.bucket)?;
        let version = store.version(&guard.bucket, key, self.version)?;
        let subject = Subject { key, attributes: version.as_ref().and_then(Version::attributes) };
        let shows_tags = self.authorize(&mut guard, subject)?;
        let version = version.ok_or_else(|| no_version(self.version))?;
        let mut found = Found {
            shown_id: version.head.shown_id(&guard.bucket),
            has_lock: guard.bucket.lock.is_some(),
            expiration: store.expiration(&guard.bucket, key, &version)?,
            range: None,
            checksum: None,
            locations: Locations::default(),
            is_public: guard.bucket.is_public,
            version,
        };
        let Some(object) = &mut found.version.object else { return Ok(found) };
        if object.attributes.need_format_2() {
            store.require_current_gateway()?;
        }
        if !shows_tags {
            object.attributes.tags.clear();
        }
        let is_encrypted = object.attributes.key_digest().is_some();
        let (range, checksum) = select(store, object, self.selection)?;
        if let Some(range) = range.clone().filter(|_| self.reads_data) {
            found.locations = store.locate(object.content, range, is_encrypted)?;
        }
        Ok(Found { range, checksum: checksum.filter(|_| !is_encrypted), ..found })
    }
}

impl GetObject {
    /// Returns whether the caller may also see the tags.
    fn authorize(&self, guard: &mut Guard<'_>, subject: Subject<'_>) -> Result<bool> {
        let action =
            if self.is_for_public { Action::GetObject } else { self.action.unwrap_or(Action::GetObjectTagging) };
        let names_version = self.version.is_some();
        // Asking for the attributes alone avoids no denial.
        if action == Action::GetObjectAttributes {
            guard.require_no_denial(Action::GetObject, subject)?;
        }
        if let Err(refusal) = guard.require(action.with_version(names_version), subject) {
            // A client that may list a key may learn that it has no object.
            guard.replace_facts(|fact| *fact == Fact::Prefix, &[(Fact::Prefix, subject.key.to_owned())]);
            if names_version || subject.attributes.is_some() || !guard.allows(Action::ListBucket, Subject::BUCKET)? {
                return Err(refusal);
            }
            return Err(no_key());
        }
        let has_tags = subject.attributes.is_some_and(|attributes| !attributes.tags.is_empty());
        let reading_tags = Action::GetObjectTagging.with_version(names_version);
        if has_tags && self.is_for_public && self.action == Some(Action::GetObjectTagging) {
            guard.require(reading_tags, subject)?;
        }
        Ok(has_tags && guard.allows(reading_tags, subject)?)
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
    Acl(Acl),
    DeleteTags,
}

impl Run for ChangeObject {
    type Answer = Option<VersionId>;

    fn run(&self, store: &mut Store<'_>) -> Result<Option<VersionId>> {
        let key = &self.name.key;
        let guard = store.guard(&self.name.bucket)?;
        let version = store.version(&guard.bucket, key, self.version)?;
        let action =
            self.change.action().with_version(self.version.is_some() && guard.bucket.versioning != Versioning::Never);
        guard.require(action, Subject { key, attributes: version.as_ref().and_then(Version::attributes) })?;
        let mut version = version.ok_or_else(|| no_version(self.version))?;
        let is_marker =
            || if self.version.is_some() { Code::MethodNotAllowed.with("it is a delete marker") } else { no_key() };
        self.apply(store, &guard, &mut version.object.as_mut().ok_or_else(is_marker)?.attributes)?;
        let save = |store: &mut Store<'_>, bucket: &mut Bucket| store.save_version(bucket, key, &version);
        match self.change {
            Change::Tags(_) => store.change_bucket(&guard, save)?,
            _ => store.change_bucket_beyond_quota(&guard, save)?,
        }
        Ok(version.head.shown_id(&guard.bucket))
    }
}

impl ChangeObject {
    fn apply(&self, store: &mut Store<'_>, guard: &Guard<'_>, attributes: &mut Attributes) -> Result<()> {
        match &self.change {
            Change::Tags(tags) => attributes.tags = tags.clone(),
            Change::DeleteTags => attributes.tags.clear(),
            Change::Retention { retention, bypasses_governance } => {
                locks::check_enabled(guard.bucket.lock.is_some())?;
                let subject = Subject { key: &self.name.key, attributes: Some(attributes) };
                let bypasses = *bypasses_governance && guard.allows(Action::BypassGovernanceRetention, subject)?;
                locks::check_change(attributes.retention, *retention, &store.context, bypasses)?;
                store.check_retention_limit(*retention)?;
                attributes.retention = *retention;
            }
            Change::LegalHold(is_on) => {
                locks::check_enabled(guard.bucket.lock.is_some())?;
                attributes.legal_hold = Some(*is_on);
            }
            Change::Acl(acl) => {
                store.require_format_2()?;
                guard.check_new_acl(*acl, PublicAccess::Get)?;
                let message =
                    "all objects of the bucket are public, and only its claim or an administrator changes that";
                Code::NotImplemented.unless(*acl != Acl::Private || !guard.bucket.is_public, message)?;
                attributes.set_acl(*acl);
            }
        }
        Ok(())
    }
}

impl Change {
    fn action(&self) -> Action {
        match self {
            Change::DeleteTags => Action::DeleteObjectTagging,
            Change::Tags(_) => Action::PutObjectTagging,
            Change::Retention { .. } => Action::PutObjectRetention,
            Change::LegalHold(true) => Action::PutObjectLegalHold,
            Change::LegalHold(false) => Action::EndLegalHold,
            Change::Acl(_) => Action::PutObjectAcl,
        }
    }
}
