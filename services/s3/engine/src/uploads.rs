//! Multipart uploads. A completion copies nothing: the parts become those of the object, and the upload's own row goes.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::bodies::NewBody;
pub use crate::bodies::PARTS_MAX;
use crate::checksum::{Algorithm, Checksum, ETag};
use crate::error::{Code, Error, Result};
use crate::locks;
use crate::objects::{Name, SEARCHED_VERSIONS_MAX, Written};
use crate::row_key::Span;
use crate::rows::{PARTS, UPLOADS};
use crate::store::{Run, Store, reduce};
pub use crate::stored::Part;
use crate::stored::{Access, Attributes, Bucket, Conditions, Content, Millis, Object, Upload, Version};
use crate::versions::{Id, VersionId, no_key};

/// For all but the last one.
pub const PART_BYTES_MIN: u64 = 5 << 20;

impl Store<'_> {
    pub(crate) fn upload(&self, bucket: &Bucket, key: &String, id: Id) -> Result<Upload> {
        let upload = self.get(UPLOADS, &(bucket.id, key, id.sequence))?;
        upload.filter(|upload| upload.random == id.random).ok_or_else(no_upload)
    }

    pub(crate) fn abort_upload(&mut self, bucket: &mut Bucket, key: &String, id: u64, upload: &Upload) -> Result<()> {
        reduce(&mut bucket.usage.bytes, upload.bytes);
        self.delete(UPLOADS, &(bucket.id, key, id))?;
        self.discard_content(Content::Parts(id))
    }

    /// Gives the listed parts their offsets, and puts the others into the trash.
    fn keep_parts(&mut self, upload: u64, listed: &[ListedPart]) -> Result<Vec<Part>> {
        let rows = self.range(PARTS, &Span::within(&upload), PARTS_MAX.into())?;
        let mut unlisted: BTreeMap<u16, Part> = rows.into_iter().map(|((_, number), part)| (number, part)).collect();
        let (mut parts, mut offset) = (Vec::<Part>::new(), 0);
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
            self.put(PARTS, &(upload, number), &part)?;
            offset += part.size;
            parts.push(part);
        }
        for (number, part) in unlisted {
            self.delete(PARTS, &(upload, number))?;
            self.discard_content(part.content)?;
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
        let (bucket, _) = store.bucket_for(&self.name.bucket, Access::Write)?;
        locks::check_new(&bucket, &self.attributes)?;
        self.conditions
            .judge_change(store.current(&bucket, &self.name.key)?.as_ref().and_then(Version::object_and_time))?;
        let (id, now) = (Id { sequence: store.new_id(), random: store.context.random }, store.now());
        let (algorithm, is_composite, attributes) = (self.algorithm, self.is_composite, self.attributes.clone());
        let upload = Upload {
            random: id.random,
            created: now,
            used: now,
            bytes: 0,
            algorithm,
            is_composite,
            attributes,
            conditions: self.conditions.clone(),
        };
        store.put(UPLOADS, &(bucket.id, &self.name.key, id.sequence), &upload).map(|()| id)
    }
}

/// The commit of a part whose data is durable. It replaces one with the same number. Returns the time.
#[derive(Debug, Serialize, Deserialize)]
pub struct PutPart {
    pub name: Name,
    pub upload: Id,
    pub number: u16,
    pub body: NewBody,
}

impl Run for PutPart {
    type Answer = Millis;

    fn run(&self, store: &mut Store<'_>) -> Result<Millis> {
        Code::InvalidArgument.unless((1..=PARTS_MAX).contains(&self.number), "parts have the numbers 1 to 10,000")?;
        store.change_bucket(&self.name.bucket, Access::Write, |store, bucket, _| {
            let mut upload = store.upload(bucket, &self.name.key, self.upload)?;
            let is_alike = upload.algorithm.is_none_or(|algorithm| algorithm == self.body.checksum.algorithm);
            Code::InvalidRequest.unless(is_alike, "the part has another kind of checksum than its upload")?;
            let (row, size, modified) = ((self.upload.sequence, self.number), self.body.size(), store.now());
            let former = store.get(PARTS, &row)?;
            former.iter().try_for_each(|former| store.discard_content(former.content))?;
            let (content, checksum) = (store.add_body(&self.body.pieces)?, self.body.checksum.clone());
            store.put(PARTS, &row, &Part { size, offset: 0, content, md5: self.body.md5, checksum, modified })?;
            let replaced_bytes = former.map_or(0, |former| former.size);
            bucket.usage.bytes = bucket.usage.bytes + size - replaced_bytes;
            (upload.bytes, upload.used) = (upload.bytes + size - replaced_bytes, modified);
            store.put(UPLOADS, &(bucket.id, &self.name.key, self.upload.sequence), &upload).map(|()| modified)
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
        let (key, content) = (&self.name.key, Content::Parts(self.upload.sequence));
        Code::MalformedXML.unless(!self.parts.is_empty(), "a completion lists at least one part")?;
        let is_ordered = self.parts.is_sorted_by(|former, later| former.number < later.number);
        Code::InvalidPartOrder.unless(is_ordered, "the numbers of the parts have to rise")?;
        let etag = ETag::of_parts(&self.parts.iter().map(|part| part.md5).collect::<Vec<_>>());
        store.change_bucket(&self.name.bucket, Access::Write, |store, bucket, _| {
            let upload = match store.upload(bucket, key, self.upload) {
                Err(error) if error.code == Code::NoSuchUpload => {
                    let is_result =
                        |it: &Version| it.object.as_ref().is_some_and(|it| (it.content, it.etag) == (content, etag));
                    let former = store.former_versions(bucket, key, SEARCHED_VERSIONS_MAX)?;
                    let result = store.current(bucket, key)?.into_iter().chain(former).find(is_result);
                    return store.written(bucket, key, &result.ok_or(error)?);
                }
                upload => upload?,
            };
            upload.conditions.judge_change(store.current(bucket, key)?.as_ref().and_then(Version::object_and_time))?;
            let parts = store.keep_parts(self.upload.sequence, &self.parts)?;
            let (size, checksum) = (parts.iter().map(|part| part.size).sum(), self.checksum_of(&upload, &parts)?);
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
        store.change_bucket(&self.name.bucket, Access::Write, |store, bucket, _| {
            let upload = store.upload(bucket, &self.name.key, self.upload)?;
            store.abort_upload(bucket, &self.name.key, self.upload.sequence, &upload)
        })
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
        let (bucket, _) = store.bucket_for(&self.name.bucket, Access::Read)?;
        let (upload, algorithm) = match self.of {
            PartsOf::Upload(id) => (id.sequence, store.upload(&bucket, &self.name.key, id)?.algorithm),
            PartsOf::Object(id, content) => {
                let object = store.version(&bucket, &self.name.key, Some(id))?.and_then(|version| version.object);
                match object.filter(|object| object.content == content).ok_or_else(no_key)?.content {
                    Content::Parts(upload) => (upload, None),
                    Content::Empty | Content::Body(_) => return Ok(Default::default()),
                }
            }
        };
        let rows = store.range(PARTS, &Span::within(&upload).after(&(upload, self.after)), self.limit)?;
        Ok((rows.into_iter().map(|((_, number), part)| (number, part)).collect(), algorithm))
    }
}
