//! Writes objects and parts, from the body of a request or from another object.

use holdfast_s3_engine::objects::{Change, ChangeObject, GetObject, Selection, Written};
use holdfast_s3_engine::origin::Fact;
use holdfast_s3_engine::uploads::PARTS_MAX;
use holdfast_s3_engine::versions::Id;
use holdfast_s3_engine::{Action, Code, Result};

use crate::intake::{Destination, Intake, Received};
use crate::reading::{Opened, parse_range};
use crate::request::body::named_algorithm;
use crate::request::{Request, name_in, version_id};
use crate::response::{Answer, Refusal, Response};
use crate::text::{self, iso_time, quoted};

const METADATA_DIRECTIVE: &str = "x-amz-metadata-directive";

impl Request<'_> {
    pub async fn change_object(&self, change: Change) -> Answer {
        let version = self.change(ChangeObject { name: self.name.clone(), version: self.version()?, change }).await?;
        Ok(Response::ok().maybe("x-amz-version-id", version))
    }

    pub fn confirm_write(&self, response: Response, written: &Written) -> Response {
        self.with_encryption(response)
            .header("etag", quoted(written.etag))
            .checksum(written.checksum.as_ref())
            .written(written)
    }

    async fn receive(&mut self, destination: Destination) -> Result<Received> {
        self.refuse_strangers().await?;
        let size = self.size()?;
        let expected = self.expected()?;
        let mut intake = self.begin_intake(destination, size, expected.algorithm).await?;
        while let Some(bytes) = self.body.next().await? {
            intake.write(self, &bytes).await?;
        }
        intake.finish(|digests| self.body.verify(&expected, digests)).await
    }

    async fn receive_copy(&self, source: &mut Opened, mut intake: Intake<'_>) -> Result<Received> {
        while let Some(download) = &mut source.download
            && let Some(bytes) = download.next().await?
        {
            intake.write(self, &bytes).await?;
        }
        intake.finish(|_| Ok(())).await
    }

    fn source(&mut self, selection: Selection) -> Result<GetObject> {
        let source = self.header("x-amz-copy-source")?.unwrap_or_default();
        let (path, version) =
            source.rsplit_once("?versionId=").map_or((&*source, None), |(path, version)| (path, Some(version)));
        let name = name_in(path, None)?;
        let version = version.map(|version| version_id("versionId", version)).transpose()?;
        Code::InvalidArgument.unless(!name.key.is_empty(), "x-amz-copy-source is BUCKET/KEY")?;
        self.note_fact(Fact::CopySource, Some(format_args!("{}/{}", name.bucket, name.key)));
        Ok(GetObject { name, version, selection, reads_data: true, is_for_public: true, action: None })
    }

    async fn open_source(&self, source: GetObject) -> std::result::Result<Opened, Refusal> {
        self.refuse_strangers().await?;
        let opened = self.open(source, &self.conditions("x-amz-copy-source-")?, &self.key_of_source()?).await;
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

pub async fn put(request: &mut Request<'_>) -> Answer {
    let destination = Destination::object(request)?;
    let attributes = request.attributes(&destination.key)?;
    let written = request.receive(destination).await?.commit_object(request, attributes).await?;
    Ok(request.confirm_write(Response::ok(), &written))
}

pub async fn put_part(request: &mut Request<'_>) -> Answer {
    let (upload, number) = request.part()?;
    let destination = Destination::part(upload, number, request.key_for_writing()?);
    let received = request.receive(destination).await?;
    // A client lists the checksums that it has got in its completion, and one that has sent none does not expect any.
    let checksum = request.expected()?.algorithm.map(|_| &received.checksum);
    let response = Response::ok().header("etag", quoted(received.etag)).checksum(checksum);
    received.commit_part(request, upload, number).await?;
    Ok(request.with_encryption(response))
}

/// The bytes pass through the gateway, so the copy shares nothing with its source.
pub async fn copy(request: &mut Request<'_>) -> Answer {
    let destination = Destination::object(request)?;
    let mut attributes = request.attributes(&destination.key)?;
    let mut source = request.source(Selection::All)?;
    let algorithm = request.parsed_header("x-amz-checksum-algorithm", named_algorithm)?;
    let replaces_headers = request.replaces(METADATA_DIRECTIVE)?;
    let replaces_tags = request.replaces("x-amz-tagging-directive")?;
    request.note_header(Fact::MetadataDirective, METADATA_DIRECTIVE);
    let is_same =
        (&source.name.bucket, &source.name.key, source.version) == (&request.name.bucket, &request.name.key, None);
    let changes_storage =
        algorithm.is_some() || request.asks_for_encryption() || request.has_header("x-amz-storage-class");
    let changes = replaces_headers || replaces_tags || changes_storage;
    Code::InvalidRequest.unless(!is_same || changes, "a copy of an object onto itself has to replace its metadata")?;
    // Within a bucket, policies and lifecycle rules may depend on the tags. Strangers can copy a public object without them.
    if !replaces_tags && source.name.bucket == request.name.bucket {
        source.action = Some(Action::GetObjectTagging);
    }
    let _turn = request.limits.copies.wait_for(1).await;
    let mut source = request.open_source(source).await?;
    if !replaces_headers {
        attributes.copy_metadata_from(&source.object.attributes);
    }
    if !replaces_tags {
        attributes.tags.clone_from(&source.object.attributes.tags);
        request.note_tags(&attributes.tags);
    }
    if is_same {
        destination.conditions.judge_change(Some((&source.object, source.found.version.head.modified)))?;
    }
    let algorithm = algorithm.or(source.object.checksum.as_ref().map(|checksum| checksum.algorithm));
    let intake = request.begin_intake(destination, Some(source.object.size), algorithm).await?;
    let mut received = request.receive_copy(&mut source, intake).await?;
    // Otherwise a change of the metadata would undo a write that came meanwhile.
    if is_same {
        received.conditions.if_match = Some(source.object.etag.to_string());
    }
    let written = match received.commit_object(request, attributes).await {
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
    Ok(request.with_encryption(response).written(&written).maybe("x-amz-copy-source-version-id", source.found.shown_id))
}

pub async fn copy_part(request: &mut Request<'_>) -> Answer {
    let (upload, number) = request.part()?;
    let destination = Destination::part(upload, number, request.key_for_writing()?);
    let (selection, end) = match request.header("x-amz-copy-source-range")?.as_deref().map(parse_range) {
        None => (Selection::All, 0),
        Some(Some(Selection::Between(first, last))) if last < u64::MAX => (Selection::Between(first, last), last + 1),
        Some(_) => return Err(Code::InvalidArgument.with("x-amz-copy-source-range is bytes=FIRST-LAST").into()),
    };
    let source = request.source(selection)?;
    let _turn = request.limits.copies.wait_for(1).await;
    let mut source = request.open_source(source).await?;
    Code::InvalidRange.unless(end <= source.object.size, "the range reaches beyond the end of the source")?;
    let intake = request.begin_intake(destination, Some(source.range.end - source.range.start), None).await?;
    let algorithm = intake.algorithm;
    let received = request.receive_copy(&mut source, intake).await?;
    let etag = quoted(received.etag);
    let checksum = algorithm.map(|_| received.checksum.clone());
    let modified = received.commit_part(request, upload, number).await?;
    let response = Response::xml("CopyPartResult", |xml| {
        xml.text("ETag", etag).text("LastModified", iso_time(modified)).checksum(checksum.as_ref());
    });
    Ok(request.with_encryption(response).maybe("x-amz-copy-source-version-id", source.found.shown_id))
}
