//! Runs a simulation with many seeds.
//!
//! | `HOLDFAST_SEEDS` | Runs |
//! |---|---|
//! | not set | the usual seeds of each test |
//! | `N` | N seeds, from the first of the usual ones |
//! | `M-N` | the seeds from M to N, both included |

#![forbid(unsafe_code)]

use std::ops::RangeInclusive;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

const VARIABLE: &str = "HOLDFAST_SEEDS";

/// Calls `simulate` with each seed, and returns the number of seeds.
///
/// # Panics
/// If `simulate` does, after printing how to repeat that seed. If `HOLDFAST_SEEDS` is invalid or selects no seed.
pub fn for_each_seed(usual_seeds: RangeInclusive<u64>, mut simulate: impl FnMut(u64)) -> u64 {
    let seeds = match std::env::var_os(VARIABLE) {
        None => usual_seeds,
        Some(text) => text.to_str().and_then(|text| parse(text, *usual_seeds.start())).unwrap_or_else(|| {
            panic!("{VARIABLE}={text:?} is invalid: use N for N seeds, or M-N for the seeds from M to N")
        }),
    };
    let mut seed_count = 0;
    for seed in seeds {
        if let Err(panic) = catch_unwind(AssertUnwindSafe(|| simulate(seed))) {
            eprintln!("seed {seed} failed; to repeat it, run this test with {VARIABLE}={seed}-{seed}");
            resume_unwind(panic);
        }
        seed_count += 1;
    }
    seed_count
}

/// An empty range is refused: a test would pass with it, and prove nothing.
fn parse(text: &str, first_usual_seed: u64) -> Option<RangeInclusive<u64>> {
    let seeds = match text.split_once('-') {
        Some((first, last)) => first.parse().ok()?..=last.parse().ok()?,
        None => first_usual_seed..=first_usual_seed.checked_add(text.parse::<u64>().ok()?.checked_sub(1)?)?,
    };
    (!seeds.is_empty()).then_some(seeds)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_count_begins_at_the_usual_seeds_and_a_range_is_exact() {
        assert_eq!(parse("60", 1), Some(1..=60));
        assert_eq!(parse("60", 1000), Some(1000..=1059));
        assert_eq!(parse("7-9", 1000), Some(7..=9));
        assert_eq!(parse("7-7", 1), Some(7..=7));
    }

    #[test]
    fn anything_else_is_refused() {
        for text in ["", "0", "9-7", "many", "-5", "5-", "1-2-3", "1..5", "1,000", " 5", "18446744073709551615"] {
            assert_eq!(parse(text, 1000), None, "{text:?}");
        }
    }
}
