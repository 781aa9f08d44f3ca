//! Parses sizes and rate limits.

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
    match text.trim_suffix("/s").trim_end() {
        text if text.eq_ignore_ascii_case("none") => Ok(0),
        text => parse(text).and_then(|limit| match limit {
            0 => Err("a limit of 0 would block all requests; use none to remove the limit".to_owned()),
            limit => Ok(limit),
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limit_is_a_number_or_none() {
        assert_eq!((limit("100"), limit("none"), rate("1Mi"), rate("none")), (Ok(100), Ok(0), Ok(1 << 20), Ok(0)));
        assert_eq!((rate("50MiB/s"), rate(" None"), limit("100/s")), (Ok(50 << 20), Ok(0), Ok(100)));
        assert!(limit("0").is_err() && limit("1k").is_err() && rate("0").is_err() && rate("-1").is_err());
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
