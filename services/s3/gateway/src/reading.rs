//! Reads objects and their attributes.

use std::ops::Range;

use futures::stream;
use holdfast_s3_data::{Download, Source};
use holdfast_s3_engine::conditions::Conditions;
use holdfast_s3_engine::objects::{Found, GetObject, Selection};
use holdfast_s3_engine::uploads::PartsOf;
use holdfast_s3_engine::versions::{Object, no_key};
use holdfast_s3_engine::{Action, Code, Error, Millis, Result};
use http_body_util::{BodyExt as _, StreamBody};
use hyper::Method;
use hyper::body::Frame;

use crate::attributes::STORED_HEADERS;
use crate::encryption::{OptionalKey, check_key};
use crate::request::Request;
use crate::response::{Answer, Refusal, Response};
use crate::text::{self, http_time, quoted};
use crate::{locks, uploads};

const MARKER: &str = "x-amz-delete-marker";
const ATTRIBUTES: [&str; 5] = ["ETag", "Checksum", "ObjectParts", "StorageClass", "ObjectSize"];
/// How often a read begins again because its object was replaced and freed at once.
const ATTEMPTS_MAX: usize = 4;

pub struct Opened {
    pub found: Found,
    pub object: Object,
    pub range: Range<u64>,
    /// There if the data was asked for.
    pub download: Option<Download>,
}

impl Request<'_> {
    /// The version that the request names.
    pub async fn find_object(&self, action: Action) -> std::result::Result<(Found, Object), Refusal> {
        self.find(GetObject {
            name: self.name.clone(),
            version: self.version()?,
            action: Some(action),
            ..GetObject::default()
        })
        .await
    }

    /// Returns once the first piece is read, so that most failures still become a status.
    pub async fn open(
        &self,
        get: GetObject,
        conditions: &Conditions,
        key: &OptionalKey,
    ) -> std::result::Result<Opened, Refusal> {
        for _ in 0..ATTEMPTS_MAX {
            let (mut found, object) = self.find(get.clone()).await?;
            let modified = found.version.head.modified;
            conditions.judge_read(&object, modified).map_err(|error| unmet(error, &object, modified))?;
            let range = found.range.clone().ok_or_else(|| unsatisfiable(get.selection, object.size))?;
            check_key(key, object.attributes.key_digest())?;
            if !get.reads_data {
                return Ok(Opened { found, object, range, download: None });
            }
            let locations = std::mem::take(&mut found.locations);
            let source = Source { content: object.content, range: range.clone(), locations, key: key.clone() };
            match self.client.download(&self.limits.downloads, source).await {
                Err(error) if error.code == Code::NoSuchKey => {}
                download => return Ok(Opened { found, object, range, download: Some(download?) }),
            }
        }
        Err(Code::SlowDown.with("the object is replaced faster than it can be read").into())
    }

    async fn find(&self, get: GetObject) -> std::result::Result<(Found, Object), Refusal> {
        let names_version = get.version.is_some();
        let is_missing = |error: &Error| (error.code == Code::NoSuchKey).then(|| (MARKER, "false".to_owned()));
        let mut found =
            self.ask(get).await.map_err(|error| Refusal(error.clone(), Vec::from_iter(is_missing(&error))))?;
        if let Some(object) = found.version.object.take() {
            return Ok((found, object));
        }
        let error =
            if names_version { Code::MethodNotAllowed.with("the version is a delete marker") } else { no_key() };
        Err(Refusal(error, vec![(MARKER, "true".into()), ("x-amz-version-id", found.version.head.id().to_string())]))
    }
}

/// GET and HEAD.
pub async fn get(request: &mut Request<'_>) -> Answer {
    let range = request.header("range")?.as_deref().and_then(parse_range);
    let part = request.parsed_parameter("partNumber", text::number)?.map(Selection::Part);
    Code::InvalidRequest.unless(range.and(part).is_none(), "a request has either a range or a partNumber")?;
    let mut get = GetObject {
        name: request.name.clone(),
        version: request.version()?,
        selection: range.or(part).unwrap_or_default(),
        reads_data: request.method == Method::GET,
        is_for_public: true,
        action: None,
    };
    let key = request.key_for_reading()?;
    let conditions = request.conditions("")?;
    let mut opened = request.open(get.clone(), &conditions, &key).await?;
    // The client has a part of another version, so it gets all of this one.
    if request.header("if-range")?.is_some_and(|known| range.is_some() && !is_known(&opened, &known)) {
        drop(opened);
        get.selection = Selection::All;
        opened = request.open(get.clone(), &conditions, &key).await?;
    }
    let mut response = describe(request, &opened)?;
    let Opened { object, range, download, .. } = opened;
    if get.selection != Selection::All && !range.is_empty() {
        response = response
            .status(206)
            .header("content-range", format!("bytes {}-{}/{}", range.start, range.end - 1, object.size));
    }
    if let Some(download) = download {
        let frames = stream::try_unfold(download, |mut download| async {
            let next = download.next().await.inspect_err(|error| tracing::warn!("broke off a download: {error}"))?;
            Ok(next.map(|bytes| (Frame::data(bytes), download)))
        });
        *response.0.body_mut() = StreamBody::new(frames).boxed_unsync();
    }
    Ok(response.maybe("x-amz-mp-parts-count", part.and(Some(object.etag.parts)).filter(|parts| *parts > 0)))
}

pub async fn attributes(request: &mut Request<'_>) -> Answer {
    let asked = request.header("x-amz-object-attributes")?.unwrap_or_default();
    let asked: Vec<_> = asked.split(',').map(str::trim).collect();
    let message = format!("x-amz-object-attributes lists some of {}", ATTRIBUTES.join(", "));
    Code::InvalidArgument.unless(asked.iter().all(|name| ATTRIBUTES.contains(name)), &message)?;
    let (found, object) = request.find_object(Action::GetObjectAttributes).await?;
    check_key(&request.key_for_reading()?, object.attributes.key_digest())?;
    let mut parts = None;
    if asked.contains(&"ObjectParts") && object.etag.parts > 0 {
        let after = request.parsed_header("x-amz-part-number-marker", text::number)?;
        let limit = request.parsed_header("x-amz-max-parts", text::number)?;
        parts = Some(
            uploads::Parts::list(request, PartsOf::Object(found.version.head.id(), object.content), after, limit)
                .await?,
        );
    }
    let response = Response::xml("GetObjectAttributesResponse", |xml| {
        xml.maybe("ETag", asked.contains(&"ETag").then_some(object.etag));
        if let Some(checksum) = object.checksum.as_ref().filter(|_| asked.contains(&"Checksum")) {
            xml.nested("Checksum", |xml| _ = xml.checksum(Some(checksum)).text("ChecksumType", checksum.kind()));
        }
        if let Some(parts) = parts {
            xml.nested("ObjectParts", |xml| parts.write(xml.text("PartsCount", object.etag.parts)));
        }
        xml.maybe("StorageClass", asked.contains(&"StorageClass").then_some("STANDARD"));
        xml.maybe("ObjectSize", asked.contains(&"ObjectSize").then_some(object.size));
    });
    Ok(response
        .header("last-modified", http_time(found.version.head.modified))
        .maybe("x-amz-version-id", found.shown_id))
}

/// `None`: it is not one range of bytes, and so the whole object is sent, as HTTP allows.
pub fn parse_range(header: &str) -> Option<Selection> {
    let number = |text: &str| text.trim().parse::<u128>().ok().map(|number| u64::try_from(number).unwrap_or(u64::MAX));
    match header.trim().to_ascii_lowercase().strip_prefix("bytes=")?.split_once('-')? {
        ("", length) => number(length).map(Selection::Last),
        (first, "") => Some(Selection::Between(number(first)?, u64::MAX)),
        (first, last) => number(first)
            .zip(number(last))
            .filter(|(first, last)| first <= last)
            .map(|(first, last)| Selection::Between(first, last)),
    }
}

fn describe(request: &Request<'_>, Opened { found, object, range, .. }: &Opened) -> Result<Response> {
    let attributes = &object.attributes;
    let response = Response::ok().header("content-type", "binary/octet-stream");
    let mut response = attributes.metadata().fold(response, |response, (name, value)| response.header(name, value));
    for name in STORED_HEADERS.into_iter().filter(|_| !request.query.is_empty()) {
        let replacement = request.parameter(&format!("response-{name}"));
        let is_allowed = replacement.is_none() || request.key.is_some();
        Code::InvalidRequest.unless(is_allowed, "only a signed request replaces headers of the response")?;
        let is_header = replacement.is_none_or(|value| !value.contains(char::is_control));
        Code::InvalidArgument.unless(is_header, "a header of the response has no control characters")?;
        response = response.maybe(name, replacement);
    }
    let shows_checksum =
        request.header("x-amz-checksum-mode")?.is_some_and(|mode| mode.eq_ignore_ascii_case("enabled"));
    let checksum = found.checksum.as_ref().filter(|_| shows_checksum);
    Ok(locks::with_headers(request.with_encryption(response), attributes)
        .header("content-length", range.end - range.start)
        .header("etag", quoted(object.etag))
        .header("last-modified", http_time(found.version.head.modified))
        .header("accept-ranges", "bytes")
        .maybe("x-amz-version-id", found.shown_id)
        .maybe("x-amz-tagging-count", Some(attributes.tags.len()).filter(|count| *count > 0))
        .expiration(found.expiration.as_ref())
        .checksum(checksum)
        .maybe("x-amz-checksum-type", checksum.and(object.checksum.as_ref()).map(|whole| whole.kind())))
}

fn is_known(opened: &Opened, validator: &str) -> bool {
    validator == quoted(opened.object.etag) || validator == http_time(opened.found.version.head.modified)
}

/// A 304 has the headers that a cache updates (RFC 9110, section 15.4.5).
fn unmet(error: Error, object: &Object, modified: Millis) -> Refusal {
    let mut headers = vec![("etag", quoted(object.etag)), ("last-modified", http_time(modified))];
    for name in ["cache-control", "expires"].into_iter().filter(|_| error.code == Code::NotModified) {
        headers.extend(
            object.attributes.metadata().find(|(stored, _)| stored == name).map(|(_, value)| (name, value.clone())),
        );
    }
    Refusal(error, headers)
}

fn unsatisfiable(selection: Selection, size: u64) -> Refusal {
    match selection {
        Selection::Part(number) => Code::InvalidPart.with(format!("the object has no part {number}")).into(),
        _ => Refusal(
            Code::InvalidRange.with(format!("the object has {size} bytes")),
            vec![("content-range", format!("bytes */{size}"))],
        ),
    }
}
