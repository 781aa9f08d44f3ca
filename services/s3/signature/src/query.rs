//! The query of a URL, decoded as its signature covers it.

use holdfast_s3_engine::{Code, Result};
use percent_encoding::percent_decode_str;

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
