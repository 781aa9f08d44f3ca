//! Parses times, percentages and paths.

use std::ops::RangeInclusive;
use std::path::PathBuf;

pub const SECOND: u64 = 1;
pub const HOUR: u64 = 3600;
pub const DAY: u64 = 24 * HOUR;
const TIME_UNITS: [(u64, &[&str]); 4] = [
    (SECOND, &["seconds", "second", "sec", "s"]),
    (60, &["minutes", "minute", "min", "m"]),
    (HOUR, &["hours", "hour", "h"]),
    (DAY, &["days", "day", "d"]),
];

/// A parser of a time, as a whole number of `unit`. The text may have another unit, as in `90s`, `2h` or `7 days`.
pub fn time<T: TryFrom<u64>>(unit: u64, range: RangeInclusive<u64>) -> impl Fn(&str) -> Result<T, String> + Clone {
    move |text| {
        let name = TIME_UNITS.iter().find(|(seconds, _)| *seconds == unit).map_or("", |(_, names)| names[0]);
        let text = text.trim().to_ascii_lowercase();
        let digits = text.trim_end_matches(|letter: char| letter.is_ascii_alphabetic());
        let typed = TIME_UNITS.iter().find(|(_, names)| names.contains(&&text[digits.len()..]));
        let typed = if digits.len() == text.len() { Some(unit) } else { typed.map(|(seconds, _)| *seconds) };
        let seconds =
            digits.trim_end().parse::<u64>().ok().zip(typed).and_then(|(count, typed)| count.checked_mul(typed));
        let count = seconds.filter(|seconds| seconds.is_multiple_of(unit)).map(|seconds| seconds / unit);
        count.filter(|count| range.contains(count)).and_then(|count| count.try_into().ok()).ok_or_else(|| {
            format!(
                "write a whole number of {name} from {} to {}; the units s, m, h and d are understood",
                range.start(),
                range.end()
            )
        })
    }
}

pub fn overcommit_percent(text: &str) -> Result<u32, String> {
    let percent = text.trim().trim_end_matches('%').trim_end().parse().ok();
    percent.filter(|percent| (100..=1000).contains(percent)).ok_or_else(|| "write a percentage from 100 to 1000".into())
}

/// The path of a file or directory that the command creates.
pub fn new_path(text: &str) -> Result<PathBuf, String> {
    // A time in a name, as in `data-12:00.img`, is no address.
    let is_file_name = !text.contains('/') && !text.starts_with('~');
    let checked = if is_file_name { format!("./{text}") } else { text.to_owned() };
    holdfast_types::paths::check_local(&checked).map(|()| text.into()).map_err(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ordinary_spellings_of_times_and_percentages_are_understood() {
        let hours = time::<u32>(HOUR, 0..=100);
        assert_eq!(["24", "24h", "1 Day", "120m"].map(|text| hours(text).ok()), [24, 24, 24, 2].map(Some));
        assert!(["90m", "5d", "1w", "h", "-1"].iter().all(|text| hours(text).is_err_and(|why| why.contains("hours"))));
        assert!(overcommit_percent("200 %") == Ok(200) && overcommit_percent("2").is_err());
        assert!(new_path("a-12:00.img").is_ok() && new_path("host:/a").is_err() && new_path("~/a").is_err());
    }
}
