//! [`Query`]: the values of an address or of a form.

use std::collections::BTreeMap;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

/// What is escaped in a segment of a path.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.');

#[derive(Clone, Debug, Default)]
pub struct Query(BTreeMap<String, String>);

impl Query {
    pub fn parse(encoded: &[u8]) -> Query {
        Query(form_urlencoded::parse(encoded).into_owned().collect())
    }

    /// As it was typed.
    pub fn raw(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    /// Without the spaces around it; empty if it is missing.
    pub fn get(&self, name: &str) -> &str {
        self.raw(name).unwrap_or_default().trim()
    }

    /// An empty value removes the name.
    pub fn with(&self, name: &str, value: &str) -> Query {
        let mut values = self.0.clone();
        values.insert(name.to_owned(), value.to_owned());
        values.retain(|_, value| !value.is_empty());
        Query(values)
    }

    pub fn address(&self, path: &str) -> String {
        match form_urlencoded::Serializer::new(String::new()).extend_pairs(&self.0).finish() {
            encoded if encoded.is_empty() => path.to_owned(),
            encoded => format!("{path}?{encoded}"),
        }
    }
}

pub fn volume_path(name: &str) -> String {
    format!("/volumes/{}", utf8_percent_encode(name, ESCAPED))
}

pub fn node_path(name: &str) -> String {
    format!("/nodes/{}", utf8_percent_encode(name, ESCAPED))
}
