//! Parses sizes, rate limits, times and percentages.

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
/// Sizes of volumes and disks are multiples of this.
const BLOCK_BYTES: u128 = 4096;
/// Maximum number of digits after the decimal point. No size in whole blocks needs more.
const DECIMALS_MAX: usize = 15;

/// Parses a size such as `4096`, `4Ki`, `4 KiB`, `4k` or `1.5Gi`. Decimal units such as `GB` are refused, so that no
/// user gets a smaller volume than expected. A size with a fraction is rounded up to whole blocks.
pub fn size(text: &str) -> Result<u64, String> {
    let wrong = || format!("invalid size {text:?}: use a size such as 512MiB or 4GiB");
    let text = text.trim();
    let digits = text.trim_end_matches(|c: char| c.is_ascii_alphabetic());
    let shift = match text[digits.len()..].to_ascii_lowercase().as_str() {
        "" | "b" => 0,
        "k" | "ki" | "kib" => 10,
        "m" | "mi" | "mib" => 20,
        "g" | "gi" | "gib" => 30,
        "t" | "ti" | "tib" => 40,
        _ => return Err(format!("unknown unit {:?}: use Ki, Mi, Gi or Ti", &text[digits.len()..])),
    };
    let (whole, fraction) = digits.trim_end().split_once('.').unwrap_or((digits.trim_end(), ""));
    let is_number = |digits: &str| digits.bytes().all(|byte| byte.is_ascii_digit());
    if whole.is_empty() || !is_number(whole) || !is_number(fraction) || fraction.len() > DECIMALS_MAX {
        return Err(wrong());
    }
    let too_large = || format!("{text:?} is too large");
    let whole: u64 = whole.parse().map_err(|_| too_large())?;
    let mut bytes = u128::from(whole) << shift;
    if !fraction.is_empty() {
        let parts: u128 = fraction.parse().map_err(|_| wrong())?;
        bytes += (parts << shift).div_ceil(10_u128.pow(fraction.len() as u32));
        bytes = bytes.next_multiple_of(BLOCK_BYTES);
    }
    u64::try_from(bytes).map_err(|_| too_large())
}

/// Parses a limit in operations per second. Zero means no limit.
pub fn limit(text: &str) -> Result<u64, String> {
    rate_of(text, |text| text.parse().map_err(|_| format!("{text:?} is not a whole number")))
}

pub fn rate(text: &str) -> Result<u64, String> {
    rate_of(text, size)
}

fn rate_of(text: &str, parse: impl Fn(&str) -> Result<u64, String>) -> Result<u64, String> {
    let text = text.trim();
    match text.strip_suffix("/s").unwrap_or(text).trim_end() {
        text if text.eq_ignore_ascii_case("none") => Ok(0),
        text => parse(text).and_then(|limit| match limit {
            0 => Err("a limit of 0 would block all requests; use none to remove the limit".to_owned()),
            limit => Ok(limit),
        }),
    }
}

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
    fn a_limit_is_a_number_or_none() {
        assert_eq!((limit("100"), limit("none"), rate("1Mi"), rate("none")), (Ok(100), Ok(0), Ok(1 << 20), Ok(0)));
        assert!(limit("0").is_err() && limit("1k").is_err() && rate("0").is_err() && rate("-1").is_err());
    }

    #[test]
    fn ordinary_spellings_of_rates_times_and_percentages_are_understood() {
        assert_eq!((rate("50MiB/s"), rate(" None"), limit("100/s")), (Ok(50 << 20), Ok(0), Ok(100)));
        let hours = time::<u32>(HOUR, 0..=100);
        assert_eq!(["24", "24h", "1 Day", "120m"].map(|text| hours(text).ok()), [24, 24, 24, 2].map(Some));
        assert!(["90m", "5d", "1w", "h", "-1"].iter().all(|text| hours(text).is_err_and(|why| why.contains("hours"))));
        assert!(overcommit_percent("200 %") == Ok(200) && overcommit_percent("2").is_err());
        assert!(new_path("a-12:00.img").is_ok() && new_path("host:/a").is_err() && new_path("~/a").is_err());
    }

    #[test]
    fn sizes_are_binary() {
        assert_eq!(size("4096"), Ok(4096));
        assert_eq!(size("4Gi"), Ok(4 << 30));
        assert_eq!(size("16M"), Ok(16 << 20));
        assert_eq!((size(" 512 mib "), size("4gib"), size("1 TiB")), (Ok(512 << 20), Ok(4 << 30), Ok(1 << 40)));
        assert_eq!((size("1.5Gi"), size("3.4GiB"), size("0.001Mi")), (Ok(3 << 29), Ok(3_650_723_840), Ok(4096)));
        assert!(
            [".5Gi", "1.5.5Gi", "1,5Gi", "", " ", "Gi", "1e3", "+1", "1.0000000000000001Gi"]
                .iter()
                .all(|s| size(s).is_err())
        );
        assert!(size("4GB").is_err());
        assert!(size("-1").is_err());
        assert!(size("99999999999Ti").is_err());
    }
}
