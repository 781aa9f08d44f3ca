//! Times and numbers as S3 writes them.

use std::str::FromStr;
use std::sync::LazyLock;
use std::time::SystemTime;

use chrono::format::{Item, StrftimeItems};
use chrono::{DateTime, NaiveDate, SecondsFormat, Utc};
use holdfast_s3_engine::{Code, Millis, Result};

pub fn now() -> Millis {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as Millis
}

/// As in XML.
pub fn iso_time(time: Millis) -> String {
    date_time(time).to_rfc3339_opts(SecondsFormat::Millis, true)
}

pub fn http_time(time: Millis) -> String {
    static FORMAT: LazyLock<Vec<Item<'_>>> =
        LazyLock::new(|| StrftimeItems::new("%a, %d %b %Y %H:%M:%S GMT").collect());
    let mut text = String::with_capacity("Thu, 01 Jan 1970 00:00:00 GMT".len());
    date_time(time).naive_utc().format_with_items(FORMAT.iter()).write_to(&mut text).expect("the format is valid");
    text
}

/// Either of the two forms, or a date alone.
pub fn parse_time(text: &str) -> Option<Millis> {
    let time = DateTime::parse_from_rfc3339(text)
        .or_else(|_| DateTime::parse_from_rfc2822(text))
        .ok()
        .map(|time| time.to_utc());
    let time = time.or_else(|| Some(NaiveDate::from_str(text).ok()?.and_hms_opt(0, 0, 0)?.and_utc()))?;
    Some(time.timestamp_millis().max(0) as Millis)
}

pub fn time(name: &str, text: &str) -> Result<Millis> {
    parse_time(text.trim())
        .ok_or_else(|| Code::InvalidArgument.with(format!("{name} is no time such as 2030-01-31T12:00:00Z")))
}

pub fn number<T: FromStr>(name: &str, text: &str) -> Result<T> {
    text.trim().parse().map_err(|_| Code::InvalidArgument.with(format!("{name} is no whole number in its range")))
}

pub fn boolean(name: &str, text: &str) -> Result<bool> {
    text.trim().to_ascii_lowercase().parse().map_err(|_| Code::InvalidArgument.with(format!("{name} is true or false")))
}

pub fn quoted(value: impl std::fmt::Display) -> String {
    format!("\"{value}\"")
}

fn date_time(time: Millis) -> DateTime<Utc> {
    DateTime::from_timestamp_millis(time as i64).unwrap_or_default()
}
