//! Sizes and ages as people read them.
//!
//! A size has no space before its unit, so that it is one column for a script and one argument of the command line,
//! which parses it.

use std::time::Duration;

const SIZE_UNITS: [(u64, &str); 4] = [(1 << 40, "TiB"), (1 << 30, "GiB"), (1 << 20, "MiB"), (1 << 10, "KiB")];
const AGE_UNITS: [(u64, &str); 3] = [(86_400, "d"), (3600, "h"), (60, "m")];
pub const INTERVAL_UNITS: [(&str, u32); 4] = [("d", 86_400), ("h", 3600), ("m", 60), ("s", 1)];

/// A size in the largest unit that fits: `512B`, `4GiB` if it is exact, otherwise the nearest tenth, as in `1.5GiB`.
pub fn format_size(bytes: u64) -> String {
    format_tenths(bytes, |tenfold, unit| (tenfold as f64 / unit as f64).round_ties_even() as u128)
}

/// For available space: rounded down, so that a text never claims more space than there is.
pub fn format_size_down(bytes: u64) -> String {
    format_tenths(bytes, |tenfold, unit| tenfold / unit)
}

/// For needed space: rounded up, so that it never reads like a smaller size that is available.
pub fn format_size_up(bytes: u64) -> String {
    format_tenths(bytes, u128::div_ceil)
}

/// An age in the largest unit of which it has at least two, as kubectl shows it: `90s`, `3m`, `47h`, `2d`.
pub fn format_age(age: Duration) -> String {
    let seconds = age.as_secs();
    match AGE_UNITS.into_iter().find(|(unit, _)| seconds >= 2 * unit) {
        Some((unit, name)) => format!("{}{name}", seconds / unit),
        None => format!("{seconds}s"),
    }
}

/// The seconds of a text such as `12h`; zero for `off`. The error says what to write.
pub fn parse_interval(text: &str) -> Result<u32, &'static str> {
    let text = text.trim().to_ascii_lowercase();
    if matches!(text.as_str(), "off" | "none" | "never" | "0") {
        return Ok(0);
    }
    let in_unit = |(name, unit): (&str, u32)| text.strip_suffix(name)?.trim().parse::<u32>().ok()?.checked_mul(unit);
    INTERVAL_UNITS.into_iter().find_map(in_unit).ok_or("write off, or a whole number with s, m, h or d, such as 12h")
}

/// `divide` rounds. It has 128 bits, because a size times ten may exceed 64.
fn format_tenths(bytes: u64, divide: fn(u128, u128) -> u128) -> String {
    match SIZE_UNITS.into_iter().find(|(unit, _)| bytes >= *unit) {
        Some((unit, name)) if bytes.is_multiple_of(unit) => format!("{}{name}", bytes / unit),
        Some((unit, name)) => {
            let tenths = divide(u128::from(bytes) * 10, u128::from(unit));
            format!("{}.{}{name}", tenths / 10, tenths % 10)
        }
        None => format!("{bytes}B"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;

    #[test]
    fn a_size_has_a_decimal_unless_it_is_exact() {
        let sizes = [0, 1023, 1024, 4 * GIB, 3 * GIB / 2, 4 * GIB - 1, 5 * GIB / 4, 7 * GIB / 4];
        assert_eq!(sizes.map(format_size), ["0B", "1023B", "1KiB", "4GiB", "1.5GiB", "4.0GiB", "1.2GiB", "1.8GiB"]);
    }

    #[test]
    fn bytes_are_rounded_to_the_safe_side() {
        let sizes = [1023, 4 * GIB - 1, 4 * GIB, 4 * GIB + 1, u64::MAX];
        assert_eq!(sizes.map(format_size_down), ["1023B", "3.9GiB", "4GiB", "4.0GiB", "16777215.9TiB"]);
        assert_eq!(sizes.map(format_size_up), ["1023B", "4.0GiB", "4GiB", "4.1GiB", "16777216.0TiB"]);
    }

    #[test]
    fn an_age_has_at_least_two_of_its_unit() {
        let ages = [0, 119, 120, 7199, 7200, 172_799, 172_800].map(Duration::from_secs);
        assert_eq!(ages.map(format_age), ["0s", "119s", "2m", "119m", "2h", "47h", "2d"]);
    }
}
