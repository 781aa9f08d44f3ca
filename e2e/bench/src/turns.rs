//! Measures several targets in turn, so that a change in the load of the host affects all alike.

use std::path::Path;
use std::time::Duration;

use anyhow::Result;

/// The options that several kinds of benchmark have in common.
pub struct Options<'a> {
    pub dir: &'a Path,
    pub holdfast: &'a Path,
    pub turns: u32,
    pub length: Duration,
    pub only: &'a str,
}

/// Runs on each target in turn, several times, and returns for each the run with the median rate. For an even number of
/// runs, that is the slower one of the two in the middle.
pub fn in_turn<T, R>(
    targets: &[T],
    turns: u32,
    run: impl Fn(&T) -> Result<R>,
    rate: impl Fn(&R) -> f64,
) -> Result<Vec<R>> {
    let mut runs: Vec<Vec<R>> = targets.iter().map(|_| Vec::new()).collect();
    for _ in 0..turns {
        for (target, runs) in targets.iter().zip(&mut runs) {
            runs.push(run(target)?);
        }
    }
    Ok(runs.into_iter().map(|runs| median(runs, &rate)).collect())
}

pub fn median<R>(mut runs: Vec<R>, figure: impl Fn(&R) -> f64) -> R {
    runs.sort_by(|one, other| figure(one).total_cmp(&figure(other)));
    runs.swap_remove((runs.len() - 1) / 2)
}
