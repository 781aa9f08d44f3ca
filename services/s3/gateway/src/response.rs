//! Builds responses.

use std::fmt::Display;

use bytes::Bytes;
use holdfast_s3_engine::checksum::Checksum;
use holdfast_s3_engine::lifecycle::Expiration;
use holdfast_s3_engine::objects::Written;
use holdfast_s3_engine::versions::VersionId;
use holdfast_s3_engine::{Code, Error};
use holdfast_service_signature::percent_encode;
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt as _, Full};
use hyper::StatusCode;
use hyper::header::{HeaderName, HeaderValue};

use crate::text::{http_time, quoted};
use crate::xml::Writer;

/// The one owner that all buckets and objects show.
pub(crate) const OWNER: &str = "holdfast";
const TYPICAL_HEADERS: usize = 12;

/// An error breaks the connection, so that no client takes a part of an object for all of it.
pub type Body = UnsyncBoxBody<Bytes, Error>;

pub(crate) struct Response(pub hyper::Response<Body>);

/// An error, with the headers that go with it.
pub(crate) struct Refusal(pub Error, pub Vec<(&'static str, String)>);

pub(crate) type Answer = Result<Response, Refusal>;

impl Response {
    pub fn ok() -> Response {
        Response::with_bytes(Bytes::new())
    }

    pub fn no_content() -> Response {
        Response::ok().status(204)
    }

    pub fn with_bytes(bytes: Bytes) -> Response {
        let mut response = hyper::Response::new(Full::new(bytes).map_err(|never| match never {}).boxed_unsync());
        response.headers_mut().reserve(TYPICAL_HEADERS);
        Response(response)
    }

    pub fn xml(root: &str, content: impl FnOnce(&mut Writer)) -> Response {
        Response::with_bytes(Writer::document(root, content).into()).header("content-type", "application/xml")
    }

    pub fn of_refusal(Refusal(error, headers): Refusal, request_id: &str) -> Response {
        let response = match error.code {
            Code::NotModified => Response::ok(),
            code => Response::xml("Error", |xml| {
                xml.text("Code", code.name()).text("Message", &error.message).text("RequestId", request_id);
            }),
        };
        headers
            .into_iter()
            .fold(response, |response, (name, value)| response.header(name, value))
            .status(error.code.status())
    }

    pub fn status(mut self, status: u16) -> Response {
        *self.0.status_mut() = StatusCode::from_u16(status).expect("it is a status");
        self
    }

    /// A value with a control character is left out.
    pub fn header(mut self, name: &str, value: impl Display) -> Response {
        if let (Ok(name), Ok(value)) =
            (HeaderName::try_from(name), HeaderValue::try_from(value.to_string().into_bytes()))
        {
            self.0.headers_mut().insert(name, value);
        }
        self
    }

    pub fn maybe(self, name: &str, value: Option<impl Display>) -> Response {
        value.into_iter().fold(self, |response, value| response.header(name, value))
    }

    pub fn checksum(self, checksum: Option<&Checksum>) -> Response {
        let Some(checksum) = checksum else { return self };
        let name = format!("x-amz-checksum-{}", checksum.algorithm.name());
        self.header(&name, checksum).header("x-amz-checksum-type", checksum.kind())
    }

    pub fn expiration(self, expiration: Option<&Expiration>) -> Response {
        let text = |it: &Expiration| {
            format!("expiry-date={}, rule-id={}", quoted(http_time(it.at)), quoted(percent_encode(&it.rule)))
        };
        self.maybe("x-amz-expiration", expiration.map(text))
    }

    pub fn written(self, written: &Written) -> Response {
        // Like Amazon S3 while versioning is suspended.
        self.maybe("x-amz-version-id", written.version.filter(|id| *id != VersionId::Null))
            .expiration(written.expiration.as_ref())
    }
}

impl Writer {
    pub(crate) fn owner(&mut self, name: &str) -> &mut Writer {
        self.nested(name, Writer::owner_fields)
    }

    pub(crate) fn owner_fields(&mut self) {
        self.text("ID", OWNER).text("DisplayName", OWNER);
    }

    pub(crate) fn checksum(&mut self, checksum: Option<&Checksum>) -> &mut Writer {
        checksum.into_iter().fold(self, |xml, it| xml.text(&format!("Checksum{}", it.algorithm.name()), it))
    }
}

/// For a request that reaches no gateway. It closes the connection.
pub fn refuse(error: Error) -> hyper::Response<Body> {
    Response::of_refusal(error.into(), "").header("connection", "close").0
}

impl From<Error> for Refusal {
    fn from(error: Error) -> Refusal {
        Refusal(error, Vec::new())
    }
}
