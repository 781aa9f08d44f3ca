//! Uploads from forms. The fields before the file take the place of headers, and have the signature.

use std::ops::RangeInclusive;
use std::sync::Arc;

use holdfast_s3_engine::objects::Written;
use holdfast_s3_engine::{Code, Error, Result};
use holdfast_s3_signature::{Fields, FormClaim};
use holdfast_service_signature::percent_encode;

use crate::intake::{Destination, Intake};
use crate::multipart::{Event, Multipart, malformed};
use crate::request::{Request, checked_key};
use crate::response::{Answer, Response};
use crate::tags;
use crate::text::{self, quoted};
use crate::vetting::{OF_ACLS, OF_ENCRYPTION, OF_NEW_OBJECTS};
use crate::xml::Element;

/// Of the names and values of all fields but the file. Amazon S3 allows 20 KB.
const FIELDS_BYTES_MAX: usize = 64 << 10;
/// What a field counts beside those.
const FIELD_BYTES: usize = 64;
const FILE: &str = "file";
const FILE_NAME_VARIABLE: &str = "${filename}";

struct Form {
    parser: Multipart,
    fields_bytes: usize,
}

impl Form {
    /// Reads up to the file, and also returns the name of that.
    async fn read_fields(&mut self, request: &mut Request<'_>) -> Result<(Fields, String)> {
        let mut values = Vec::<(String, Vec<u8>)>::new();
        let path = loop {
            match self.next_counted_event(request).await? {
                Event::Field { name, file_name } if name == FILE => break file_name,
                Event::Field { name, .. } => values.push((name, Vec::new())),
                Event::Data(data) => {
                    values.last_mut().into_iter().for_each(|(_, value)| value.extend_from_slice(&data))
                }
                Event::End => return Err(one_file()),
            }
        };
        let mut fields = Fields::new();
        for (name, value) in values {
            let value =
                String::from_utf8(value).map_err(|_| malformed(&format!("the field {name:.80} must be in UTF-8")))?;
            if fields.get(&name).is_some_and(|former| *former != value) {
                return Err(malformed(&format!("the field {name:.80} must not have two values")));
            }
            fields.insert(name, value);
        }
        Ok((fields, path.rsplit(['/', '\\']).next().unwrap_or_default().to_owned()))
    }

    /// Reads to the end of the form. Fields after the file have no effect, such as a button.
    async fn read_file(
        &mut self,
        request: &mut Request<'_>,
        intake: &mut Intake<'_>,
        lengths: RangeInclusive<u64>,
    ) -> Result<()> {
        let message =
            format!("by the policy of the form, the file must have {} to {} bytes", lengths.start(), lengths.end());
        let mut event = self.next_event(request).await?;
        while let Event::Data(data) = event {
            Code::EntityTooLarge.unless(intake.received_bytes + data.len() as u64 <= *lengths.end(), &message)?;
            intake.write(request, &data).await?;
            event = self.next_event(request).await?;
        }
        Code::EntityTooSmall.unless(lengths.contains(&intake.received_bytes), &message)?;
        while event != Event::End {
            if matches!(&event, Event::Field { name, .. } if name == FILE) {
                return Err(one_file());
            }
            event = self.next_counted_event(request).await?;
        }
        // More than a line end would mean that the file had the boundary in it, and is cut.
        let mut rest = Some(self.parser.take_epilogue());
        while let Some(bytes) = rest {
            self.count(bytes.len())?;
            if !bytes.trim_ascii().is_empty() {
                return Err(malformed("nothing must follow its last boundary"));
            }
            rest = request.body.next().await?;
        }
        Ok(())
    }

    async fn next_counted_event(&mut self, request: &mut Request<'_>) -> Result<Event> {
        let event = self.next_event(request).await?;
        self.count(match &event {
            Event::Field { name, .. } => FIELD_BYTES + name.len(),
            Event::Data(data) => data.len(),
            Event::End => 0,
        })?;
        Ok(event)
    }

    async fn next_event(&mut self, request: &mut Request<'_>) -> Result<Event> {
        loop {
            if let Some(event) = self.parser.next_event()? {
                return Ok(event);
            }
            self.parser.push(&request.body.next().await?.ok_or_else(|| malformed("it ends before its last boundary"))?);
        }
    }

    fn count(&mut self, bytes: usize) -> Result<()> {
        self.fields_bytes += bytes;
        let message = "the fields of a form must not exceed 64 KiB, except for the one with the name `file`";
        Code::MaxPostPreDataLengthExceededError.unless(self.fields_bytes <= FIELDS_BYTES_MAX, message)
    }
}

pub async fn post(request: &mut Request<'_>) -> Answer {
    let is_in_fields = request.ignored.iter().all(|name| !name.starts_with("x-amz-server-side-encryption"));
    Code::InvalidRequest.unless(is_in_fields, "a form must ask for encryption in its fields, and not in headers")?;
    let mut form =
        Form { parser: Multipart::new(&request.header("content-type")?.unwrap_or_default())?, fields_bytes: 0 };
    let url_of_bucket = request.url_of_bucket()?;
    let (mut fields, file_name) = form.read_fields(request).await?;
    let lengths = authenticate(request, &mut fields, &file_name).await?;
    take_as_headers(request, &fields)?;
    let destination = Destination::object(request)?;
    let mut attributes = request.attributes(&destination.key)?;
    if let Some(tagging) = fields.get("tagging").filter(|tagging| !tagging.is_empty()) {
        attributes.tags = tags::in_document(&Element::parse(tagging.as_bytes())?, tags::OF_OBJECT_MAX)?;
        request.note_tags(&attributes.tags);
    }
    let expected = request.expected()?;
    let mut intake = request.begin_intake(destination, None, expected.algorithm).await?;
    form.read_file(request, &mut intake, lengths).await?;
    let received = intake.finish(|digests| request.body.verify(&expected, digests)).await?;
    let written = received.commit_object(request, attributes).await?;
    Ok(request.confirm_write(describe_success(request, &fields, &url_of_bucket, &written), &written))
}

/// Gives the request its object and its access key. Returns the lengths that the file may have.
async fn authenticate(request: &mut Request<'_>, fields: &mut Fields, file_name: &str) -> Result<RangeInclusive<u64>> {
    let key_as_sent = fields.remove("key").unwrap_or_default();
    // It is also checked before, since each variable in it becomes a whole name.
    let key = checked_key(key_as_sent.clone())?.replace(FILE_NAME_VARIABLE, file_name);
    Code::InvalidArgument.unless(!key.is_empty(), "a form must have the field key before its file")?;
    request.name.key = checked_key(key)?;
    fields.insert("key".into(), request.name.key.clone());
    let is_of_bucket =
        fields.insert("bucket".into(), request.bucket()).is_none_or(|named| named == request.name.bucket);
    Code::AccessDenied.unless(is_of_bucket, "the field bucket must name the bucket of the URL")?;
    let Some(claim) = FormClaim::of(fields)? else { return Ok(0..=u64::MAX) };
    let verify = |secret: &_| claim.verify(secret, &key_as_sent, text::now());
    let (key, lengths) = request.tenants.authenticate(request.client, claim.key_id, verify).await?;
    request.limits = Arc::clone(&key.limits);
    request.key = Some(key);
    Ok(lengths)
}

/// The headers of the request itself are not signed, so none of them stays.
fn take_as_headers(request: &mut Request<'_>, fields: &Fields) -> Result<()> {
    request.headers.clear();
    for (name, value) in fields {
        match name.as_str() {
            "acl" => request.set_header("x-amz-acl", value)?,
            "expires" => request.set_header(name, value)?,
            _ => _ = request.add_header(name, value)?,
        }
    }
    request.vet_headers("PostObject", &[OF_NEW_OBJECTS, OF_ACLS, OF_ENCRYPTION])
}

fn describe_success(request: &Request<'_>, fields: &Fields, url_of_bucket: &str, written: &Written) -> Response {
    let bucket = &request.name.bucket;
    let key = percent_encode(&request.name.key);
    let is_url =
        |url: &&String| (url.starts_with("https://") || url.starts_with("http://")) && !url.contains(char::is_control);
    if let Some(url) = fields.get("success_action_redirect").or(fields.get("redirect")).filter(is_url) {
        let (url, fragment) = url.split_at(url.find('#').unwrap_or(url.len()));
        let separator = if url.contains('?') { '&' } else { '?' };
        let location = format!("{url}{separator}bucket={bucket}&key={key}&etag=%22{}%22{fragment}", written.etag);
        return Response::ok().status(303).header("location", location);
    }
    let location = format!("{url_of_bucket}/{key}");
    let response = match fields.get("success_action_status").map(|status| status.trim()) {
        Some("200") => Response::ok(),
        Some("201") => Response::xml("PostResponse", |xml| {
            xml.text("Location", &location)
                .text("Bucket", bucket)
                .text("Key", &request.name.key)
                .text("ETag", quoted(written.etag));
        })
        .status(201),
        _ => Response::no_content(),
    };
    response.header("location", location)
}

fn one_file() -> Error {
    Code::InvalidArgument.with("a form must have exactly one field with the name `file`")
}
