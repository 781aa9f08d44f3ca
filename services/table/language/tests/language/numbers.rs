//! Numbers against arithmetic on columns of digits, as on paper.

use holdfast_table_language::{Number, Value};
use proptest::prelude::*;

/// The columns on each side of the decimal point.
const PLACES: usize = 200;

/// Nines and zeros cause carries and cancellations. Exponents are near each other or near a limit.
pub fn texts() -> impl Strategy<Value = String> {
    "-?([0-9]{1,3}|[0-9]{1,38}|[09]{36,38}|9{38}|1)e(-?[0-2]|3[6-9]|8[78]|-130|-129)"
}

/// The digits from the last one on, each with the sign of the number.
fn columns(text: &str) -> Vec<i32> {
    let (digits, exponent) = text.trim_start_matches('-').split_once('e').unwrap();
    let sign = if text.starts_with('-') { -1 } else { 1 };
    let mut columns = vec![0; PLACES.strict_add_signed(exponent.parse().unwrap())];
    columns.extend(digits.bytes().rev().map(|digit| sign * i32::from(digit - b'0')));
    columns.resize(2 * PLACES, 0);
    columns
}

/// The text of `left + factor * right`.
fn naive_sum(left: &str, factor: i32, right: &str) -> String {
    let sums: Vec<i32> = columns(left).iter().zip(columns(right)).map(|(left, right)| left + factor * right).collect();
    let sign = sums.iter().rfind(|sum| **sum != 0).map_or(1, |sum| sum.signum());
    let mut carry = 0;
    let mut digits = String::new();
    for sum in sums {
        let total = sign * sum + carry;
        digits.insert_str(0, &total.rem_euclid(10).to_string());
        carry = total.div_euclid(10);
    }
    let (whole, fraction) = digits.split_at(PLACES);
    let text = format!("{}{:0>1}.{fraction}", if sign < 0 { "-" } else { "" }, whole.trim_start_matches('0'));
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}

fn parse(text: &str) -> Number {
    text.parse().unwrap()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2000))]

    #[test]
    fn sums_and_differences_are_exact_or_refused(left in texts(), right in texts()) {
        for (factor, result) in [(1, parse(&left).plus(parse(&right))), (-1, parse(&left).minus(parse(&right)))] {
            let sum = naive_sum(&left, factor, &right);
            prop_assert_eq!(result.map(|number| number.to_string()), sum.parse::<Number>().map(|_| sum));
        }
    }

    #[test]
    fn numbers_and_their_keys_sort_by_value(left in texts(), right in texts()) {
        // A minus sorts before the digits, and every positive text after "0".
        let order = naive_sum(&left, -1, &right).as_str().cmp("0");
        prop_assert_eq!(parse(&left).cmp(&parse(&right)), order);
        let left_key = Value::Number(parse(&left)).key_bytes();
        let right_key = Value::Number(parse(&right)).key_bytes();
        prop_assert_eq!(left_key.cmp(&right_key), order);
        prop_assert_eq!(left_key.starts_with(&right_key), order.is_eq());
    }

    #[test]
    fn an_accepted_text_means_what_it_means_as_a_float(text in "[-+0-9.eE_ ]{0,8}") {
        if let Ok(number) = text.parse::<Number>() {
            prop_assert_eq!(number.to_string().parse::<f64>(), text.parse::<f64>());
        }
    }
}

#[test]
fn syntax_range_and_precision_are_checked() {
    for text in ["1e-130", "9.9e125", "0e1000", "+.5", "5.", &"9".repeat(38), &format!("001.{}", "0".repeat(999))] {
        assert!(text.parse::<Number>().is_ok(), "{text}");
    }
    let refusals = [
        ("numeric", vec!["", ".", "-", "1_0", " 1", "1e", "e1", "--1", "1.2.3", "NaN", "1e99999999999999999999"]),
        ("underflow", vec!["9e-131", "1e-1000000"]),
        ("overflow", vec!["1e126", "-10e125", "1e2147483647"]),
        ("38 significant", vec!["100000000000000000000000000000000000001"]),
    ];
    for (cause, texts) in refusals {
        for text in texts {
            assert!(text.parse::<Number>().unwrap_err().0.contains(cause), "{text}");
        }
    }
}

#[test]
fn seconds_are_rounded_up() {
    let seconds = ["0", "1e-130", "1.01", "17e8", "-0.1", "2e19", "1e125"].map(|text| parse(text).to_seconds());
    assert_eq!(seconds, [Some(0), Some(1), Some(2), Some(1_700_000_000), None, None, None]);
}
