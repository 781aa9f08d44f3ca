//! [`TrimEvery`]: how often a file system is trimmed.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use holdfast_types::units::{INTERVAL_UNITS, parse_interval};

const DAY: u32 = 24 * 3600;
/// After the start of a program, but soon enough for a volume that is never mounted for a whole interval.
const FIRST_DELAY_MAX: Duration = Duration::from_secs(600);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TrimEvery {
    /// Zero: never.
    pub seconds: u32,
}

impl TrimEvery {
    pub fn interval(self) -> Option<Duration> {
        (self.seconds > 0).then(|| Duration::from_secs(self.seconds.into()))
    }

    /// The time from a mount to its first trim.
    pub fn first_delay(self) -> Option<Duration> {
        Some(self.interval()?.min(FIRST_DELAY_MAX))
    }
}

impl Default for TrimEvery {
    fn default() -> TrimEvery {
        TrimEvery { seconds: DAY }
    }
}

impl FromStr for TrimEvery {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<TrimEvery, &'static str> {
        Ok(TrimEvery { seconds: parse_interval(text)? })
    }
}

impl fmt::Display for TrimEvery {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match INTERVAL_UNITS.into_iter().find(|(_, unit)| self.seconds > 0 && self.seconds.is_multiple_of(*unit)) {
            Some((name, unit)) => write!(f, "{}{name}", self.seconds / unit),
            None => f.write_str("off"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_interval_needs_a_unit() {
        let shown = ["24h", " 90 M", "61s", "Off", "0s"].map(|text| text.parse::<TrimEvery>().unwrap().to_string());
        assert_eq!(shown, ["1d", "90m", "61s", "off", "off"]);
        for text in ["", "24", "h", "-1h", "1.5h", "5ms", "99999d", "daily"] {
            assert!(text.parse::<TrimEvery>().is_err(), "{text}");
        }
    }
}
