//! Writes objects and parts, from the body of a request or from another object.

use holdfast_s3_data::Stored;
use holdfast_s3_engine::bodies::{BODY_BYTES_MAX, NewBody};
use holdfast_s3_engine::checksum::{Algorithm, Checksum, ETag};
use holdfast_s3_engine::conditions::Conditions;
use holdfast_s3_engine::objects::{Change, ChangeObject, GetObject, PrepareWrite, PutObject, Selection};
use holdfast_s3_engine::uploads::{PARTS_MAX, PutPart};
use holdfast_s3_engine::versions::Id;
use holdfast_s3_engine::{Call, Code, Result};

use crate::attributes::ENCRYPTION;
use crate::reading::{Opened, parse_range};
use crate::request::body::{Digests, named_algorithm};
use crate::request::{Request, name_in, version_id};
use crate::response::{Answer, Refusal, Response};
use crate::text::{self, iso_time, quoted};

/// A longer body is asked for only when the index would take it. For a shorter one that call would cost more than it saves.
const UNPREPARED_BYTES_MAX: u64 = 64 << 10;
/// A body of unknown length is compared with the quota after each of this many bytes.
const UNCHECKED_BYTES_MAX: u64 = 16 << 20;

/// Data that is durable and verified.
struct Received {
    stored: Stored,
    md5: [u8; 16],
    checksum: Checksum,
}

impl Request<'_> {
    pub async fn change_object(&self, change: Change) -> Answer {
        let version = self.change(ChangeObject { name: self.name.clone(), version: self.version()?, change }).await?;
        Ok(Response::ok().maybe("x-amz-version-id", version))
    }

    /// Returns the algorithm of the upload of a part.
    pub async fn prepare(
        &self,
        size: u64,
        conditions: &Conditions,
        part: Option<(Id, u16)>,
    ) -> Result<Option<Algorithm>> {
        Code::EntityTooLarge
            .unless(size <= BODY_BYTES_MAX, "one request writes at most 5 GiB: use a multipart upload")?;
        self.ask(PrepareWrite { name: self.name.clone(), size, conditions: conditions.clone(), part }).await
    }

    async fn receive(&mut self, conditions: &Conditions, part: Option<(Id, u16)>) -> Result<Received> {
        self.require_signature()?;
        let (size, expected, mut of_upload) = (self.size()?, self.expected()?, None);
        if part.is_some() || size.is_none_or(|size| size > UNPREPARED_BYTES_MAX) {
            of_upload = self.prepare(size.unwrap_or(0), conditions, part).await?;
        }
        let (mut digests, mut checked_bytes) = (Digests::new(expected.algorithm.or(of_upload)), 0);
        let mut upload = self.client.upload(&self.limits.uploads, size).await?;
        while let Some(bytes) = self.body.next().await? {
            digests.update(&bytes);
            upload.write(&bytes).await?;
            if size.is_none() && self.body.received_bytes >= checked_bytes + UNCHECKED_BYTES_MAX {
                checked_bytes = self.body.received_bytes;
                // Only the quota counts here, since the body has taken its space in the store already.
                let refusal = self.prepare(upload.written_bytes(), conditions, part).await.err();
                refusal.filter(|error| error.code != Code::InsufficientStorage).map_or(Ok(()), Err)?;
            }
        }
        let digests = digests.finish();
        self.body.verify(&expected, &digests)?;
        Ok(Received { stored: upload.finish().await?, md5: digests.0, checksum: digests.1 })
    }

    async fn receive_copy(&self, source: &mut Opened, algorithm: Option<Algorithm>) -> Result<Received> {
        let mut digests = Digests::new(algorithm);
        let mut upload = self.client.upload(&self.limits.uploads, Some(source.range.end - source.range.start)).await?;
        while let Some(download) = &mut source.download
            && let Some(bytes) = download.next().await?
        {
            digests.update(&bytes);
            upload.write(&bytes).await?;
        }
        let (md5, checksum) = digests.finish();
        Ok(Received { stored: upload.finish().await?, md5, checksum })
    }

    fn source(&self, selection: Selection) -> Result<GetObject> {
        let source = self.header("x-amz-copy-source")?.unwrap_or_default();
        let (path, version) =
            source.rsplit_once("?versionId=").map_or((&*source, None), |(path, version)| (path, Some(version)));
        let (name, version) =
            (name_in(path, None)?, version.map(|version| version_id("versionId", version)).transpose()?);
        Code::InvalidArgument.unless(!name.key.is_empty(), "x-amz-copy-source is BUCKET/KEY")?;
        Ok(GetObject { name, version, selection, reads_data: true, is_for_public: true })
    }

    async fn open_source(&self, source: GetObject) -> std::result::Result<Opened, Refusal> {
        self.require_signature()?;
        let opened = self.open(source, &self.conditions("x-amz-copy-source-")?).await;
        opened.map_err(|Refusal(error, _)| match error.code {
            Code::NotModified => Code::PreconditionFailed.with("the source is one that the condition excludes").into(),
            Code::MethodNotAllowed => Code::InvalidRequest.with("the source is a delete marker").into(),
            _ => error.into(),
        })
    }

    /// Whether the copy takes something from the request, and not from the source.
    fn replaces(&self, directive: &str) -> Result<bool> {
        let value = self.header(directive)?.unwrap_or_else(|| "COPY".into());
        Code::InvalidArgument
            .unless(value == "COPY" || value == "REPLACE", &format!("{directive} is COPY or REPLACE"))?;
        Ok(value == "REPLACE")
    }

    fn part(&self) -> Result<(Id, u16)> {
        let number =
            self.parsed_parameter("partNumber", text::number)?.filter(|number| (1..=PARTS_MAX).contains(number));
        Ok((self.upload()?, number.ok_or_else(|| Code::InvalidArgument.with("partNumber is 1 to 10,000"))?))
    }
}

impl Received {
    fn etag(&self) -> String {
        quoted(ETag { md5: self.md5, parts: 0 })
    }

    async fn commit<C: Call>(self, request: &Request<'_>, call: impl FnOnce(NewBody) -> C) -> Result<C::Answer> {
        let Received { stored, md5, checksum } = self;
        stored.commit(&request.caller, |pieces| call(NewBody { pieces, md5, checksum })).await
    }
}

pub async fn put(request: &mut Request<'_>) -> Answer {
    let (name, attributes, conditions) = (request.name.clone(), request.attributes()?, request.conditions("")?);
    let received = request.receive(&conditions, None).await?;
    let written = received.commit(request, |body| PutObject { name, body, attributes, conditions }).await?;
    let response = Response::ok().header("etag", quoted(written.etag)).checksum(written.checksum.as_ref());
    Ok(response.written(&written).maybe(ENCRYPTION, request.encryption()))
}

pub async fn put_part(request: &mut Request<'_>) -> Answer {
    let (name, (upload, number)) = (request.name.clone(), request.part()?);
    let received = request.receive(&Conditions::default(), Some((upload, number))).await?;
    // A client lists the checksums that it has got in its completion, and one that has sent none does not expect any.
    let checksum =
        Some(received.checksum.clone()).filter(|_| request.expected().is_ok_and(|it| it.algorithm.is_some()));
    let response = Response::ok().header("etag", received.etag()).checksum(checksum.as_ref());
    received.commit(request, |body| PutPart { name, upload, number, body }).await?;
    Ok(response.maybe(ENCRYPTION, request.encryption()))
}

/// The bytes pass through the gateway, so the copy shares nothing with its source.
pub async fn copy(request: &mut Request<'_>) -> Answer {
    let (name, mut attributes, mut conditions) = (request.name.clone(), request.attributes()?, request.conditions("")?);
    let (source, algorithm) =
        (request.source(Selection::All)?, request.parsed_header("x-amz-checksum-algorithm", named_algorithm)?);
    let (replaces_headers, replaces_tags) =
        (request.replaces("x-amz-metadata-directive")?, request.replaces("x-amz-tagging-directive")?);
    // No object has annotations. The aws CLI excludes them in every copy.
    request.accept_only("x-amz-object-annotation-directive", &["COPY", "EXCLUDE"])?;
    let is_same = (&source.name.bucket, &source.name.key, source.version) == (&name.bucket, &name.key, None);
    let changes =
        replaces_headers || replaces_tags || algorithm.is_some() || request.headers.contains_key("x-amz-storage-class");
    Code::InvalidRequest.unless(!is_same || changes, "a copy of an object onto itself has to replace its metadata")?;
    let _turn = request.limits.wait_for_turn_to_copy().await;
    let mut source = request.open_source(source).await?;
    request.prepare(source.object.size, &conditions, None).await?;
    if !replaces_headers {
        attributes.headers.clone_from(&source.object.attributes.headers);
    }
    if !replaces_tags {
        attributes.tags.clone_from(&source.object.attributes.tags);
    }
    let algorithm = algorithm.or(source.object.checksum.as_ref().map(|checksum| checksum.algorithm));
    let received = request.receive_copy(&mut source, algorithm).await?;
    // Otherwise a change of the metadata would undo a write that came meanwhile.
    if is_same {
        conditions.if_match = Some(source.object.etag.to_string());
    }
    let written = match received.commit(request, |body| PutObject { name, body, attributes, conditions }).await {
        Err(error) if is_same && error.code == Code::PreconditionFailed => {
            Err(Code::SlowDown.with("the object was replaced during its copy"))
        }
        outcome => outcome,
    }?;
    let response = Response::xml("CopyObjectResult", |xml| {
        xml.text("ETag", quoted(written.etag))
            .text("LastModified", iso_time(written.modified))
            .checksum(written.checksum.as_ref());
    });
    Ok(response
        .written(&written)
        .maybe("x-amz-copy-source-version-id", source.found.shown_id)
        .maybe(ENCRYPTION, request.encryption()))
}

pub async fn copy_part(request: &mut Request<'_>) -> Answer {
    let (name, (upload, number)) = (request.name.clone(), request.part()?);
    let (selection, end) = match request.header("x-amz-copy-source-range")?.as_deref().map(parse_range) {
        None => (Selection::All, 0),
        Some(Some(Selection::Between(first, last))) if last < u64::MAX => (Selection::Between(first, last), last + 1),
        Some(_) => return Err(Code::InvalidArgument.with("x-amz-copy-source-range is bytes=FIRST-LAST").into()),
    };
    let _turn = request.limits.wait_for_turn_to_copy().await;
    let mut source = request.open_source(request.source(selection)?).await?;
    Code::InvalidRange.unless(end <= source.object.size, "the range reaches beyond the end of the source")?;
    let algorithm =
        request.prepare(source.range.end - source.range.start, &Conditions::default(), Some((upload, number))).await?;
    let received = request.receive_copy(&mut source, algorithm).await?;
    let (etag, checksum) = (received.etag(), algorithm.map(|_| received.checksum.clone()));
    let modified = received.commit(request, |body| PutPart { name, upload, number, body }).await?;
    let response = Response::xml("CopyPartResult", |xml| {
        xml.text("ETag", etag).text("LastModified", iso_time(modified)).checksum(checksum.as_ref());
    });
    Ok(response.maybe("x-amz-copy-source-version-id", source.found.shown_id))
}
