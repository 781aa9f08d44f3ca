//! Exact decimal numbers of up to 38 digits. They fit an `i128`, so no operation allocates or depends on the exponent.

use std::cmp::Ordering;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::Invalid;

const DIGITS_MAX: u32 = 38;
/// The power of ten of the first digit lies in `[-130, 126)`, which fills one byte.
const POWER_MIN: i64 = -130;

/// Each number has one representation. The fields are the stored format.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
// The alignment of `i128` would make every value half as large again.
#[repr(Rust, packed(8))]
pub struct Number {
    /// The sign and the digits, without zeros at the end.
    coefficient: i128,
    /// The power of ten of the first digit, less `POWER_MIN`. It is 0 for zero.
    magnitude: u8,
}

impl Number {
    const ZERO: Self = Self { coefficient: 0, magnitude: 0 };

    /// Makes `digits` times ten to the power of `exponent`.
    fn new(is_negative: bool, mut digits: u128, mut exponent: i64) -> Result<Self, Invalid> {
        if digits == 0 {
            return Ok(Self::ZERO);
        }
        while digits.is_multiple_of(10) {
            digits /= 10;
            exponent += 1;
        }
        if digits.ilog10() >= DIGITS_MAX {
            return Err(too_precise());
        }
        let power = exponent + i64::from(digits.ilog10());
        let magnitude = u8::try_from(power - POWER_MIN).map_err(|_| {
            Invalid::new(if power > 0 {
                "Number overflow. Attempting to store a number with magnitude larger than supported range"
            } else {
                "Number underflow. Attempting to store a number with magnitude smaller than supported range"
            })
        })?;
        let coefficient = digits.cast_signed();
        Ok(Self { coefficient: if is_negative { -coefficient } else { coefficient }, magnitude })
    }

    /// Rounds up to an integer. Returns `None` if the number is negative or too large.
    pub fn to_seconds(&self) -> Option<u64> {
        let digits = u128::try_from(self.coefficient).ok()?;
        let seconds = if self.exponent() >= 0 {
            digits.checked_mul(power_of_ten(self.exponent())?)?
        } else {
            digits.div_ceil(power_of_ten(-self.exponent()).unwrap_or(u128::MAX))
        };
        seconds.try_into().ok()
    }

    /// Adds without rounding. A sum that is out of range or needs more digits is an error.
    pub fn plus(self, other: Self) -> Result<Self, Invalid> {
        if self == Self::ZERO {
            return Ok(other);
        }
        if other == Self::ZERO {
            return Ok(self);
        }
        if self.exponent() < other.exponent() {
            return other.plus(self);
        }
        // After an overflow the sum has at least 39 digits. Its last one comes from `other`, and so is not zero.
        let scale = power_of_ten(self.exponent() - other.exponent());
        let scaled_digits = scale.and_then(|scale| self.digits().checked_mul(scale)).ok_or_else(too_precise)?;
        let digits = if self.is_negative() == other.is_negative() {
            scaled_digits.checked_add(other.digits()).ok_or_else(too_precise)?
        } else {
            scaled_digits.abs_diff(other.digits())
        };
        let larger_number = if scaled_digits > other.digits() { self } else { other };
        Self::new(larger_number.is_negative(), digits, other.exponent())
    }

    /// Subtracts, with the errors of [`Self::plus`].
    pub fn minus(self, other: Self) -> Result<Self, Invalid> {
        self.plus(Self { coefficient: -other.coefficient, ..other })
    }

    /// Amazon's manual counts a byte for two digits, and one more.
    pub(crate) fn bytes(self) -> usize {
        self.digit_count().div_ceil(2) as usize + 1
    }

    /// See [`crate::Value::key_bytes`].
    pub(crate) fn key_bytes(self) -> Vec<u8> {
        if self == Self::ZERO {
            return vec![2];
        }
        let mut bytes = vec![3, self.magnitude];
        for pair in self.digits().to_string().as_bytes().chunks(2) {
            bytes.push(1 + (pair[0] - b'0') * 10 + pair.get(1).map_or(0, |digit| digit - b'0'));
        }
        bytes.push(0);
        if self.is_negative() {
            bytes.iter_mut().for_each(|byte| *byte = !*byte);
            bytes[0] = 1;
        }
        bytes
    }

    fn is_negative(self) -> bool {
        self.coefficient.is_negative()
    }

    fn digits(self) -> u128 {
        self.coefficient.unsigned_abs()
    }

    fn digit_count(self) -> u32 {
        self.digits().checked_ilog10().unwrap_or(0) + 1
    }

    /// The power of ten of the last digit.
    fn exponent(self) -> i64 {
        if self == Self::ZERO { 0 } else { i64::from(self.magnitude) + POWER_MIN + 1 - i64::from(self.digit_count()) }
    }

    fn padded_coefficient(self) -> i128 {
        self.coefficient * 10_i128.pow(DIGITS_MAX.saturating_sub(self.digit_count()))
    }

    fn signed_magnitude(self) -> i128 {
        self.coefficient.signum() * (i128::from(self.magnitude) + 1)
    }
}

impl From<i64> for Number {
    fn from(integer: i64) -> Self {
        Self::new(integer < 0, integer.unsigned_abs().into(), 0).expect("an i64 has at most 19 digits")
    }
}

impl FromStr for Number {
    type Err = Invalid;

    fn from_str(text: &str) -> Result<Self, Invalid> {
        let not_numeric = || Invalid(format!("The parameter cannot be converted to a numeric value: {text:.200}"));
        let unsigned_text = text.trim_prefix(['+', '-']);
        let (mantissa, exponent) = unsigned_text.split_once(['e', 'E']).unwrap_or((unsigned_text, "0"));
        let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
        let exponent: i32 = exponent.parse().map_err(|_| not_numeric())?;
        let characters = whole.bytes().chain(fraction.bytes());
        let length = whole.len() + fraction.len();
        if length == 0 || !characters.clone().all(|character| character.is_ascii_digit()) {
            return Err(not_numeric());
        }
        let last_zeros = characters.clone().rev().take_while(|character| *character == b'0').count();
        let mut digits = 0_u128;
        for character in characters.take(length - last_zeros) {
            if digits >= const { 10_u128.pow(DIGITS_MAX - 1) } {
                return Err(too_precise());
            }
            digits = digits * 10 + u128::from(character - b'0');
        }
        Self::new(text.starts_with('-'), digits, i64::from(exponent) + last_zeros as i64 - fraction.len() as i64)
    }
}

impl Ord for Number {
    fn cmp(&self, other: &Self) -> Ordering {
        let by_magnitude = self.signed_magnitude().cmp(&other.signed_magnitude());
        by_magnitude.then_with(|| self.padded_coefficient().cmp(&other.padded_coefficient()))
    }
}

impl PartialOrd for Number {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// Writes no exponent, since SDKs parse the text as an integer where the application expects one.
impl fmt::Display for Number {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let sign = if self.is_negative() { "-" } else { "" };
        let digits = self.digits();
        let exponent = self.exponent();
        let places = exponent.unsigned_abs() as usize;
        if exponent >= 0 {
            return write!(formatter, "{sign}{digits}{:0<places$}", "");
        }
        let scale = power_of_ten(-exponent).unwrap_or(u128::MAX);
        write!(formatter, "{sign}{}.{:0places$}", digits / scale, digits % scale)
    }
}

impl fmt::Debug for Number {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, formatter)
    }
}

fn power_of_ten(exponent: i64) -> Option<u128> {
    10_u128.checked_pow(exponent.try_into().ok()?)
}

fn too_precise() -> Invalid {
    Invalid::new("Attempting to store more than 38 significant digits in a Number; round the number first")
}
