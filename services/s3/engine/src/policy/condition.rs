//! [`Condition`]: one operator of a statement with one key and its values.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::net::IpAddr;

use ipnet::IpNet;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use super::json::{malformed, unsupported};
use super::question::Question;
use crate::error::Result;
use crate::origin::Fact;

const KEYS: [(&str, Key, Type); 18] = [
    ("aws:SourceIp", Key::Fact(Fact::SourceIp), Type::Address),
    ("aws:SecureTransport", Key::SecureTransport, Type::Boolean),
    ("aws:Referer", Key::Fact(Fact::Referer), Type::Text),
    ("aws:UserAgent", Key::Fact(Fact::UserAgent), Type::Text),
    ("aws:username", Key::UserName, Type::Text),
    ("aws:CurrentTime", Key::Time, Type::Number),
    ("aws:EpochTime", Key::Time, Type::Number),
    ("s3:TlsVersion", Key::Fact(Fact::TlsVersion), Type::Number),
    ("s3:prefix", Key::Fact(Fact::Prefix), Type::Text),
    ("s3:delimiter", Key::Fact(Fact::Delimiter), Type::Text),
    ("s3:max-keys", Key::Fact(Fact::MaxKeys), Type::Number),
    ("s3:x-amz-acl", Key::Fact(Fact::Acl), Type::Text),
    ("s3:x-amz-copy-source", Key::Fact(Fact::CopySource), Type::Text),
    ("s3:x-amz-metadata-directive", Key::Fact(Fact::MetadataDirective), Type::Text),
    ("s3:x-amz-storage-class", Key::Fact(Fact::StorageClass), Type::Text),
    ("s3:x-amz-server-side-encryption", Key::Fact(Fact::Encryption), Type::Text),
    ("s3:x-amz-server-side-encryption-customer-algorithm", Key::Fact(Fact::CustomerAlgorithm), Type::Text),
    ("aws:PrincipalType", Key::PrincipalType, Type::Text),
];

pub(super) struct Condition {
    key: Key,
    test: Test,
    is_negated: bool,
    /// It holds for a request that lacks the key.
    holds_without_key: bool,
}

#[derive(PartialEq, Eq)]
enum Key {
    Fact(Fact),
    SecureTransport,
    UserName,
    PrincipalType,
    /// In seconds since 1970.
    Time,
    ExistingTag(String),
}

#[derive(PartialEq, Eq)]
enum Type {
    Text,
    Boolean,
    Number,
    Address,
}

/// A value passes if it fits one of those in the list.
enum Test {
    Equals(Vec<String>),
    /// They are in lower case.
    EqualsIgnoringCase(Vec<String>),
    Like(Vec<String>),
    Compares(fn(Ordering) -> bool, Vec<f64>),
    Within(Vec<IpNet>),
    IsAbsent(Vec<bool>),
}

impl Condition {
    pub fn parse(operator: &str, key_name: &str, values: Vec<String>) -> Result<Condition> {
        let (key, key_type) = parse_key(key_name)?;
        let base = operator.trim_suffix("IfExists");
        let is_negated = base.contains("Not");
        let (test, fits_key) = match base {
            "StringEquals" | "StringNotEquals" => (Test::Equals(values), key != Key::Time && key_type != Type::Address),
            "StringEqualsIgnoreCase" | "StringNotEqualsIgnoreCase" => (
                Test::EqualsIgnoringCase(values.iter().map(|value| value.to_lowercase()).collect()),
                key_type == Type::Text,
            ),
            "StringLike" | "StringNotLike" => (Test::Like(values), key_type == Type::Text),
            "Bool" => {
                let values = parse_all(operator, &values, |value| Some(parse_boolean(value)?.to_string()))?;
                (Test::Equals(values), key_type == Type::Boolean)
            }
            "IpAddress" | "NotIpAddress" => {
                (Test::Within(parse_all(operator, &values, parse_network)?), key_type == Type::Address)
            }
            "Null" if base == operator => (Test::IsAbsent(parse_all(operator, &values, parse_boolean)?), true),
            _ => (parse_comparison(base, &values)?, key_type == Type::Number),
        };
        if !fits_key {
            return Err(malformed(format_args!("{operator} cannot be used with {key_name:.80}")));
        }
        Ok(Condition { key, test, is_negated, holds_without_key: is_negated || base != operator })
    }

    pub fn holds(&self, question: &Question<'_>) -> Result<bool> {
        let value = self.key.value(question);
        let passes = match (&self.test, value.as_deref()) {
            // The gateway gives every listing a prefix.
            (Test::IsAbsent(expected), Some("")) if self.key == Key::Fact(Fact::Prefix) => expected.contains(&true),
            (Test::IsAbsent(expected), _) => expected.contains(&value.is_none()),
            (_, None) => return Ok(self.holds_without_key),
            (Test::Equals(texts), Some(value)) => texts.iter().any(|text| text == value),
            (Test::EqualsIgnoringCase(texts), Some(value)) => {
                question.effort.spend(value.len())?;
                texts.contains(&value.to_lowercase())
            }
            (Test::Like(patterns), Some(value)) => question.effort.matches_any(patterns, value)?,
            (Test::Compares(accepts, bounds), Some(value)) => {
                parse_number(value).is_some_and(|number| bounds.iter().any(|bound| accepts(number.total_cmp(bound))))
            }
            (Test::Within(networks), Some(value)) => {
                value.parse::<IpAddr>().is_ok_and(|address| networks.iter().any(|network| network.contains(&address)))
            }
        };
        Ok(passes != self.is_negated)
    }

    pub fn concerns_listing(&self) -> bool {
        matches!(self.key, Key::Fact(Fact::Prefix | Fact::Delimiter | Fact::MaxKeys))
    }

    /// Whether it admits only fixed networks. Amazon S3 does not call such a statement public, up to these sizes.
    pub fn admits_only_known_networks(&self) -> bool {
        let is_narrow = |network: &IpNet| network.prefix_len() >= if network.addr().is_ipv4() { 8 } else { 32 };
        !self.is_negated && matches!(&self.test, Test::Within(networks) if networks.iter().all(is_narrow))
    }
}

impl Key {
    fn value<'a>(&self, question: &Question<'a>) -> Option<Cow<'a, str>> {
        let fact = |requested: &Fact| {
            question.facts.iter().find(|(fact, _)| fact == requested).map(|(_, value)| Cow::from(value))
        };
        match self {
            Key::Fact(requested) => fact(requested),
            Key::SecureTransport => Some(fact(&Fact::TlsVersion).is_some().to_string().into()),
            Key::UserName => question.key_name.map(Cow::from),
            Key::PrincipalType => Some(if question.key_name.is_some() { "User" } else { "Anonymous" }.into()),
            Key::Time => Some((question.now / 1000).to_string().into()),
            Key::ExistingTag(name) => question.existing_tags?.get(name).map(Cow::from),
        }
    }
}

fn parse_key(name: &str) -> Result<(Key, Type)> {
    match name.split_once('/') {
        Some((kind, tag)) if kind.eq_ignore_ascii_case("s3:ExistingObjectTag") => {
            Ok((Key::ExistingTag(tag.into()), Type::Text))
        }
        Some((kind, tag)) if kind.eq_ignore_ascii_case("s3:RequestObjectTag") => {
            Ok((Key::Fact(Fact::Tag(tag.into())), Type::Text))
        }
        _ => {
            let entry = KEYS.into_iter().find(|(known, ..)| known.eq_ignore_ascii_case(name));
            entry.map(|(_, key, key_type)| (key, key_type)).ok_or_else(|| unsupported("the condition key", name))
        }
    }
}

fn parse_comparison(operator: &str, values: &[String]) -> Result<Test> {
    let accepts = match operator.strip_prefix("Numeric").or(operator.strip_prefix("Date")) {
        Some("Equals" | "NotEquals") => Ordering::is_eq,
        Some("LessThan") => Ordering::is_lt,
        Some("LessThanEquals") => Ordering::is_le,
        Some("GreaterThan") => Ordering::is_gt,
        Some("GreaterThanEquals") => Ordering::is_ge,
        _ => return Err(unsupported("the operator", operator)),
    };
    let parse = if operator.starts_with("Date") { parse_date } else { parse_number };
    Ok(Test::Compares(accepts, parse_all(operator, values, parse)?))
}

fn parse_all<T>(operator: &str, values: &[String], parse: impl Fn(&str) -> Option<T>) -> Result<Vec<T>> {
    let invalid = |value| malformed(format_args!("{value:.80} is no value for {operator}"));
    values.iter().map(|value| parse(value.trim()).ok_or_else(|| invalid(value))).collect()
}

fn parse_boolean(text: &str) -> Option<bool> {
    text.to_ascii_lowercase().parse().ok()
}

fn parse_number(text: &str) -> Option<f64> {
    text.parse().ok().filter(|number: &f64| number.is_finite())
}

fn parse_date(text: &str) -> Option<f64> {
    let parse = |text: &str| OffsetDateTime::parse(text, &Rfc3339).ok();
    let time = parse(text).or_else(|| parse(&format!("{text}T00:00:00Z")));
    time.map(|time| time.unix_timestamp() as f64).or_else(|| parse_number(text))
}

fn parse_network(text: &str) -> Option<IpNet> {
    text.parse().ok().or_else(|| text.parse::<IpAddr>().ok().map(IpNet::from))
}
