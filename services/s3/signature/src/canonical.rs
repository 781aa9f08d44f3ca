//! The canonical form of a request, which its signature covers.

use std::borrow::Cow;

use holdfast_s3_engine::{Code, Result};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
const RESERVED_IN_PATH: &AsciiSet = &RESERVED.remove(b'/');

/// A request without its body.
pub struct Head<'a> {
    pub method: &'a str,
    /// As it was sent.
    pub path: &'a str,
    /// Decoded.
    pub query: &'a [(String, String)],
    /// The names are in lower case.
    pub headers: Vec<(&'a str, &'a [u8])>,
}

impl Head<'_> {
    pub(crate) fn parameter(&self, name: &str) -> Option<&str> {
        self.query.iter().find(|(key, _)| key == name).map(|(_, value)| value.as_str())
    }

    pub(crate) fn values(&self, name: &str) -> impl Iterator<Item = &[u8]> {
        self.headers.iter().filter(move |(key, _)| *key == name).map(|(_, value)| *value)
    }

    /// A second one would let the signature and the server mean different things.
    pub(crate) fn header(&self, name: &str) -> Result<Option<&str>> {
        let mut values = self.values(name);
        let (first, second) = (values.next().map(str::from_utf8).transpose(), values.next());
        first
            .ok()
            .filter(|_| second.is_none())
            .ok_or_else(|| Code::InvalidRequest.with(format!("{name} is given twice, or is no text")))
    }

    /// The path as S3 encodes it, and as it was sent if that differs. Clients sign either.
    pub(crate) fn canonical_paths(&self) -> impl Iterator<Item = Cow<'_, str>> {
        let decoded: Cow<'_, [u8]> = percent_decode_str(self.path).into();
        let encoded = percent_encoding::percent_encode(&decoded, RESERVED_IN_PATH).to_string();
        let sent = (encoded != self.path).then_some(self.path.into());
        std::iter::once(encoded.into()).chain(sent)
    }

    pub(crate) fn canonical(&self, path: &str, signed_headers: &str, payload: &str) -> Vec<u8> {
        let encode = |text: &String| utf8_percent_encode(text, RESERVED).to_string();
        let signed_parameters = self.query.iter().filter(|(key, _)| key != "X-Amz-Signature");
        let mut query: Vec<_> = signed_parameters.map(|(key, value)| (encode(key), encode(value))).collect();
        query.sort();
        let query: Vec<_> = query.iter().map(|(key, value)| format!("{key}={value}")).collect();
        let mut text = format!("{}\n{path}\n{}\n", self.method, query.join("&")).into_bytes();
        for name in signed_headers.split(';') {
            let single_spaced = |value: &[u8]| {
                value.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty()).collect::<Vec<_>>().join(&b' ')
            };
            let values = self.values(name).map(single_spaced).collect::<Vec<_>>().join(&b',');
            [name.as_bytes(), b":", &values, b"\n"].into_iter().for_each(|part| text.extend_from_slice(part));
        }
        text.extend_from_slice(format!("\n{signed_headers}\n{payload}").as_bytes());
        text
    }
}

/// As in a path.
pub fn percent_encode(text: &str) -> String {
    utf8_percent_encode(text, RESERVED_IN_PATH).to_string()
}

/// # Errors
/// A name or a value is not UTF-8.
pub fn split_query(query: &str) -> Result<Vec<(String, String)>> {
    let decode = |text: &str| match percent_decode_str(&text.replace('+', " ")).decode_utf8() {
        Ok(text) => Ok(text.into_owned()),
        Err(_) => Err(Code::InvalidURI.with("the query is not UTF-8")),
    };
    let pairs = query.split('&').filter(|pair| !pair.is_empty()).map(|pair| pair.split_once('=').unwrap_or((pair, "")));
    pairs.map(|(key, value)| Ok((decode(key)?, decode(value)?))).collect()
}
