//! The canonical form of a request, which its signature covers.

use std::borrow::Cow;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

use crate::Error;

const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
const RESERVED_IN_PATH: &AsciiSet = &RESERVED.remove(b'/');
const USUAL_CANONICAL_BYTES: usize = 512;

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
    pub fn parameter(&self, name: &str) -> Option<&str> {
        self.query.iter().find(|(key, _)| key == name).map(|(_, value)| value.as_str())
    }

    pub fn values(&self, name: &str) -> impl Iterator<Item = &[u8]> {
        self.headers.iter().filter(move |(key, _)| *key == name).map(|(_, value)| *value)
    }

    /// A second one would let the signature and the server mean different things.
    pub fn header(&self, name: &str) -> Result<Option<&str>, Error> {
        let mut values = self.values(name);
        match values.next().map(str::from_utf8).transpose() {
            Ok(value) if values.next().is_none() => Ok(value),
            _ => Err(Error::AmbiguousHeader(name.into())),
        }
    }

    /// The path as S3 encodes it, and as it was sent if that differs. Clients sign either.
    pub fn canonical_paths(&self) -> impl Iterator<Item = Cow<'_, str>> {
        let decoded: Cow<'_, [u8]> = percent_decode_str(self.path).into();
        let encoded = percent_encoding::percent_encode(&decoded, RESERVED_IN_PATH).to_string();
        let sent = (encoded != self.path).then_some(self.path.into());
        std::iter::once(encoded.into()).chain(sent)
    }

    /// The query without the signature, encoded and sorted.
    pub fn canonical_query(&self) -> String {
        let encode = |text: &String| utf8_percent_encode(text, RESERVED).to_string();
        let signed_parameters = self.query.iter().filter(|(key, _)| key != "X-Amz-Signature");
        let mut query: Vec<_> = signed_parameters.map(|(key, value)| (encode(key), encode(value))).collect();
        query.sort();
        let query: Vec<_> = query.iter().map(|(key, value)| format!("{key}={value}")).collect();
        query.join("&")
    }

    pub(crate) fn canonical(&self, path: &str, signed_headers: &str, payload: &str) -> Vec<u8> {
        let mut text = Vec::with_capacity(USUAL_CANONICAL_BYTES);
        append(&mut text, &[self.method, "\n", path, "\n", &self.canonical_query(), "\n"]);
        for name in signed_headers.split(';') {
            append(&mut text, &[name, ":"]);
            for (position, value) in self.values(name).enumerate() {
                if position > 0 {
                    text.push(b',');
                }
                append_single_spaced(&mut text, value);
            }
            text.push(b'\n');
        }
        append(&mut text, &["\n", signed_headers, "\n", payload]);
        text
    }
}

/// As in a path.
pub fn percent_encode(text: &str) -> String {
    utf8_percent_encode(text, RESERVED_IN_PATH).to_string()
}

fn append(text: &mut Vec<u8>, parts: &[&str]) {
    parts.iter().for_each(|part| text.extend_from_slice(part.as_bytes()));
}

fn append_single_spaced(text: &mut Vec<u8>, value: &[u8]) {
    for (position, word) in value.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty()).enumerate() {
        if position > 0 {
            text.push(b' ');
        }
        text.extend_from_slice(word);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_headers_are_joined_and_their_spaces_reduced() {
        let query = [("b".into(), "1 2".into()), ("a".into(), String::new())];
        let head = Head { method: "PUT", path: "/", query: &query, headers: vec![("x", b" 1 \t 2 "), ("x", b"3")] };
        assert_eq!(head.canonical("/", "x;y", "HASH"), b"PUT\n/\na=&b=1%202\nx:1 2,3\ny:\n\nx;y\nHASH");
        assert_eq!(head.header("x"), Err(Error::AmbiguousHeader("x".into())));
    }
}
