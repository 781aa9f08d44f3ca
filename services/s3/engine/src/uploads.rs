//! Multipart uploads. A completion copies nothing: the parts become those of the object, and the upload's own row goes.

use std::collections::BTreeMap;

use holdfast_service_journal::row_key::Span;
use serde::{Deserialize, Serialize};

use crate::action::Action;
pub use crate::bodies::PARTS_MAX;
use crate::bodies::{NewBody, NewSlices};
use crate::checksum::{Algorithm, Checksum, ETag};
use crate::error::{Code, Error, Result};
use crate::guard::{Guard, Subject};
use crate::objects::{Name, SEARCHED_VERSIONS_MAX, Written};
use crate::origin::Fact;
use crate::rows::{PARTS, UPLOADS};
use crate::store::{Run, Store, reduce};
pub use crate::stored::Part;
use crate::stored::{Access, Attributes, Bucket, Conditions, Content, Millis, Object, Upload, Version};
use crate::versions::{Id, VersionId, no_key};
use crate::{appended, locks};

/// For all but the last one.
pub const PART_BYTES_MIN: u64 = 5 << 20;

impl Store<'_> {
    pub(crate) fn authorize_upload(
        &self,
        guard: &mut Guard<'_>,
        action: Action,
        key: &String,
        id: Id,
    ) -> Result<Upload> {
        let upload =
            self.get(UPLOADS, &(guard.bucket.id, key, id.sequence))?.filter(|upload| upload.random == id.random);
        if let Some(upload) = &upload {
            guard.replace_facts(Fact::describes_new_object, &upload.facts);
        }
        self.authorize_on_key(guard, action, key)?;
        let upload = upload.ok_or_else(no_upload)?;
        if upload.attributes.need_format_2() {
            self.require_current_gateway()?;
        }
        Ok(upload)
    }

    pub(crate) fn abort_upload(&mut self, bucket: &mut Bucket, key: &String, id: u64, upload: &Upload) -> Result<()> {
        reduce(&mut bucket.usage.bytes, upload.bytes);
        self.delete(UPLOADS, &(bucket.id, key, id))?;
        self.discard_content(Content::Parts(id), upload.bytes)
    }

    /// Gives the listed parts their offsets, and puts the others into the trash. Encrypted ones lose their checksums.
    fn keep_parts(&mut self, upload: u64, listed: &[ListedPart], is_encrypted: bool) -> Result<Vec<Part>> {
        let rows = self.range(PARTS, &Span::within(&upload), PARTS_MAX.into())?;
        let mut unlisted: BTreeMap<u16, Part> = rows.into_iter().map(|((_, number), part)| (number, part)).collect();
        let mut parts = Vec::<Part>::new();
        let mut offset = 0;
        for ListedPart { number, md5, checksum } in listed {
            let is_meant = |part: &Part| {
                let has_checksum = |(algorithm, text): &(Algorithm, String)| {
                    *algorithm == part.checksum.algorithm && part.checksum.matches(text)
                };
                part.md5 == *md5 && checksum.iter().all(has_checksum)
            };
            let invalid =
                || Code::InvalidPart.with(format!("the upload has no part {number} with this ETag and checksum"));
            let part = Part { offset, ..unlisted.remove(number).filter(is_meant).ok_or_else(invalid)? };
            let is_long_enough = parts.last().is_none_or(|former| former.size >= PART_BYTES_MIN);
            Code::EntityTooSmall.unless(is_long_enough, "every part but the last has at least 5 MiB")?;
            let mut row = part.clone();
            if is_encrypted {
                row.checksum.digest.clear();
            }
            self.put(PARTS, &(upload, number), &row)?;
            offset += part.size;
            parts.push(part);
        }
        for (number, part) in unlisted {
            self.delete(PARTS, &(upload, number))?;
            self.discard_content(part.content, part.size)?;
        }
        Ok(parts)
    }
}

pub fn no_upload() -> Error {
    Code::NoSuchUpload.with("the key has no such upload; it may have been completed or aborted")
}

#[derive(Debug, Serialize, Deserialize)]
pub struct CreateUpload {
    pub name: Name,
    pub attributes: Attributes,
    pub algorithm: Option<Algorithm>,
    /// The object is to have the checksum of the checksums of its parts.
    pub is_composite: bool,
    pub conditions: Conditions,
}

impl Run for CreateUpload {
    type Answer = Id;

    fn run(&self, store: &mut Store<'_>) -> Result<Id> {
        let key = &self.name.key;
        let guard = store.guard(&self.name.bucket)?;
        store.authorize_new_object(&guard, key, &self.attributes)?;
        locks::check_new(&guard.bucket, &self.attributes)?;
        store.check_retention_limit(self.attributes.retention)?;
        self.conditions.judge_change(store.current(&guard.bucket, key)?.as_ref().and_then(Version::object_and_time))?;
        let id = Id { sequence: store.new_id(), random: store.context.random };
        let upload = Upload {
            random: id.random,
            created: store.now(),
            used: store.now(),
            bytes: 0,
            algorithm: self.algorithm,
            is_composite: self.is_composite,
            attributes: self.attributes.clone(),
            conditions: self.conditions.clone(),
            parts: 0,
            facts: if store.has_format_2() { guard.facts_of_new_object() } else { Vec::new() },
        };
        store.change_bucket(&guard, |store, bucket| store.put(UPLOADS, &(bucket.id, key, id.sequence), &upload))?;
        Ok(id)
    }
}

/// The commit of a part whose data is durable. It replaces one with the same number. Returns the time.
#[derive(Debug, Serialize, Deserialize)]
pub struct PutPart {
    pub name: Name,
    pub upload: Id,
    pub number: u16,
    pub body: NewBody,
    #[serde(with = "appended")]
    pub slices: NewSlices,
}

impl Run for PutPart {
    type Answer = Millis;

    fn run(&self, store: &mut Store<'_>) -> Result<Millis> {
        Code::InvalidArgument.unless((1..=PARTS_MAX).contains(&self.number), "parts have the numbers 1 to 10,000")?;
        let mut guard = store.guard(&self.name.bucket)?;
        let mut upload = store.authorize_upload(&mut guard, Action::PutObject, &self.name.key, self.upload)?;
        let is_alike = upload.algorithm.is_none_or(|algorithm| algorithm == self.body.checksum.algorithm);
        Code::InvalidRequest.unless(is_alike, "the part has another kind of checksum than its upload")?;
        store.change_bucket(&guard, |store, bucket| {
            let row = (self.upload.sequence, self.number);
            match store.get(PARTS, &row)? {
                Some(former) => {
                    store.discard_content(former.content, former.size)?;
                    reduce(&mut bucket.usage.bytes, former.size);
                    reduce(&mut upload.bytes, former.size);
                }
                None => upload.parts += u16::from(store.has_format_2()),
            }
            let part = Part {
                size: self.body.size(),
                offset: 0,
                content: store.add_body(&self.body.pieces, &self.slices)?,
                md5: self.body.md5,
                checksum: self.body.checksum.clone(),
                modified: store.now(),
            };
            store.put(PARTS, &row, &part)?;
            bucket.usage.bytes += part.size;
            upload.bytes += part.size;
            upload.used = part.modified;
            store.put(UPLOADS, &(bucket.id, &self.name.key, self.upload.sequence), &upload).map(|()| part.modified)
        })
    }
}

/// A repetition gets the same answer, for as long as the version exists.
#[derive(Debug, Serialize, Deserialize)]
pub struct CompleteUpload {
    pub name: Name,
    pub upload: Id,
    pub parts: Vec<ListedPart>,
    pub conditions: Conditions,
    /// What the client expects of the object.
    pub checksum: Option<(Algorithm, String)>,
    pub is_composite: Option<bool>,
    pub size: Option<u64>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ListedPart {
    pub number: u16,
    pub md5: [u8; 16],
    pub checksum: Option<(Algorithm, String)>,
}

impl Run for CompleteUpload {
    type Answer = Written;

    fn run(&self, store: &mut Store<'_>) -> Result<Written> {
        let key = &self.name.key;
        let content = Content::Parts(self.upload.sequence);
        Code::MalformedXML.unless(!self.parts.is_empty(), "a completion lists at least one part")?;
        let is_ordered = self.parts.is_sorted_by(|former, later| former.number < later.number);
        Code::InvalidPartOrder.unless(is_ordered, "the numbers of the parts have to rise")?;
        let etag = ETag::of_parts(&self.parts.iter().map(|part| part.md5).collect::<Vec<_>>());
        let mut guard = store.guard(&self.name.bucket)?;
        let upload = store.authorize_upload(&mut guard, Action::PutObject, key, self.upload);
        store.change_bucket(&guard, |store, bucket| {
            let upload = match upload {
                // A repetition lacks the facts of its upload, which a policy may demand.
                Err(error)
                    if error.code == Code::NoSuchUpload
                        || error.code == Code::AccessDenied && guard.access >= Some(Access::Write) =>
                {
                    let is_result =
                        |it: &Version| it.object.as_ref().is_some_and(|it| (it.content, it.etag) == (content, etag));
                    let former = store.former_versions(bucket, key, SEARCHED_VERSIONS_MAX)?;
                    let result = store.current(bucket, key)?.into_iter().chain(former).find(is_result);
                    return store.written(bucket, key, &result.ok_or(error)?);
                }
                upload => upload?,
            };
            upload.conditions.judge_change(store.current(bucket, key)?.as_ref().and_then(Version::object_and_time))?;
            guard.require_for_attributes(key, &upload.attributes)?;
            let is_encrypted = upload.attributes.key_digest().is_some();
            let parts = store.keep_parts(self.upload.sequence, &self.parts, is_encrypted)?;
            let size = parts.iter().map(|part| part.size).sum();
            let checksum = self.checksum_of(&upload, &parts)?.filter(|_| !is_encrypted);
            let has_size = self.size.is_none_or(|expected| expected == size);
            Code::InvalidRequest.unless(has_size, "the parts do not add up to x-amz-mp-object-size")?;
            store.delete(UPLOADS, &(bucket.id, key, self.upload.sequence))?;
            reduce(&mut bucket.usage.bytes, upload.bytes);
            let object = Object { size, etag, content, checksum, attributes: upload.attributes };
            store.write_object(bucket, key, object, &self.conditions)
        })
    }
}

impl CompleteUpload {
    /// `None`: the parts have different algorithms.
    fn checksum_of(&self, upload: &Upload, parts: &[Part]) -> Result<Option<Checksum>> {
        let algorithm = parts[0].checksum.algorithm;
        let is_composite =
            if upload.algorithm.is_some() { upload.is_composite } else { self.is_composite == Some(true) };
        let digests: Vec<_> = parts.iter().map(|part| (&part.checksum.digest[..], part.size)).collect();
        let is_uniform = parts.iter().all(|part| part.checksum.algorithm == algorithm);
        let checksum = is_uniform.then(|| Checksum::of_parts(algorithm, is_composite, &digests));
        let is_expected = |checksum: &Checksum| {
            self.checksum.iter().all(|(expected, text)| *expected == algorithm && checksum.matches(text))
                && self.is_composite.is_none_or(|is_composite| is_composite == (checksum.parts > 0))
        };
        let is_accepted = checksum.as_ref().map_or(self.checksum.is_none(), is_expected);
        Code::BadDigest.unless(is_accepted, "the parts do not have the checksum of the completion").map(|()| checksum)
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub struct AbortUpload {
    pub name: Name,
    pub upload: Id,
}

impl Run for AbortUpload {
    type Answer = ();

    fn run(&self, store: &mut Store<'_>) -> Result<()> {
        let key = &self.name.key;
        let mut guard = store.guard(&self.name.bucket)?;
        let upload = store.authorize_upload(&mut guard, Action::AbortMultipartUpload, key, self.upload)?;
        store.change_bucket(&guard, |store, bucket| store.abort_upload(bucket, key, self.upload.sequence, &upload))
    }
}

/// Returns the parts with their numbers, and the algorithm that the upload has named.
#[derive(Debug, Serialize, Deserialize)]
pub struct ListParts {
    pub name: Name,
    pub of: PartsOf,
    pub after: u16,
    pub limit: usize,
}

#[derive(Debug, Serialize, Deserialize)]
pub enum PartsOf {
    Upload(Id),
    /// A version, if it still has this content.
    Object(VersionId, Content),
}

impl Run for ListParts {
    type Answer = (Vec<(u16, Part)>, Option<Algorithm>);

    fn run(&self, store: &mut Store<'_>) -> Result<Self::Answer> {
        let key = &self.name.key;
        let mut guard = store.guard(&self.name.bucket)?;
        let mut hides_checksums = false;
        let (upload, algorithm) = match self.of {
            PartsOf::Upload(id) => {
                let upload = store.authorize_upload(&mut guard, Action::ListMultipartUploadParts, key, id)?;
                hides_checksums = upload.attributes.key_digest().is_some();
                (id.sequence, upload.algorithm)
            }
            PartsOf::Object(id, content) => {
                let object = store.version(&guard.bucket, key, Some(id))?.and_then(|version| version.object);
                let subject = Subject { key, attributes: object.as_ref().map(|object| &object.attributes) };
                // The gateway has found the content with one of the two.
                if !guard.allows(Action::GetObjectVersionAttributes, subject)? {
                    guard.require(Action::GetObjectAttributes, subject)?;
                }
                match object.filter(|object| object.content == content).ok_or_else(no_key)?.content {
                    Content::Parts(upload) => (upload, None),
                    Content::Empty | Content::Body(_) => return Ok(Default::default()),
                }
            }
        };
        let mut rows = store.range(PARTS, &Span::within(&upload).after(&(upload, self.after)), self.limit)?;
        if hides_checksums {
            rows.iter_mut().for_each(|(_, part)| part.checksum.digest.clear());
        }
        Ok((rows.into_iter().map(|((_, number), part)| (number, part)).collect(), algorithm))
    }
}
