//! Checks a history of puts and gets. Every answer has a revision, so the order of the operations is known, and the check
//! needs no search: that order has to agree with real time and with the values.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Result, ensure};

/// An operation that was answered. Its times count from the start of the workload.
#[derive(Clone, Debug)]
pub(crate) struct Operation {
    pub began: Duration,
    pub ended: Duration,
    pub is_put: bool,
    pub key: String,
    /// No two puts have the same. Empty: the key does not exist.
    pub value: String,
    pub revision: i64,
}

/// A put as a watcher has seen it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Change {
    pub revision: i64,
    pub key: String,
    pub value: String,
}

#[derive(Clone, Copy, Debug)]
pub struct Summary {
    pub puts: usize,
    pub gets: usize,
    /// The longest time between two acknowledged puts.
    pub longest_gap: Duration,
}

/// `changes`: all after the revision `start`, at which none of the keys existed.
pub(crate) fn check(start: i64, mut operations: Vec<Operation>, changes: &[Change]) -> Result<Summary> {
    let (mut by_key, mut values) = (BTreeMap::<&str, BTreeMap<i64, &str>>::new(), BTreeSet::new());
    for (change, revision) in changes.iter().zip(start + 1..) {
        ensure!(change.revision == revision, "the watcher got {change:?} in place of revision {revision}");
        ensure!(values.insert(&change.value), "{change:?} took effect twice");
        by_key.entry(&change.key).or_default().insert(revision, &change.value);
    }
    operations.sort_by_key(|operation| operation.ended);
    // For each operation, the highest revision of those that have ended up to it.
    let mut highest = Vec::<i64>::new();
    for operation in &operations {
        let latest =
            by_key.get(operation.key.as_str()).and_then(|changes| changes.range(..=operation.revision).next_back());
        let (written_at, value) = latest.map_or((start, ""), |(revision, value)| (*revision, *value));
        let is_in_history = operation.revision <= start + changes.len() as i64
            && (!operation.is_put || written_at == operation.revision);
        ensure!(is_in_history && value == operation.value, "{operation:?} is not in the history, which has {latest:?}");
        let earlier = operations.partition_point(|other| other.ended < operation.began);
        let known = highest[..earlier].last().copied().unwrap_or(start);
        ensure!(
            operation.revision >= known + i64::from(operation.is_put),
            "{operation:?} began after revision {known} was known"
        );
        highest.push(highest.last().map_or(start, |last| *last).max(operation.revision));
    }
    let puts: Vec<Duration> = operations.iter().filter(|operation| operation.is_put).map(|put| put.ended).collect();
    let longest_gap = puts.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or_default();
    Ok(Summary { puts: puts.len(), gets: operations.len() - puts.len(), longest_gap })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn operation(began: u64, is_put: bool, value: &str, revision: i64) -> Operation {
        let (began, ended) = (Duration::from_secs(began), Duration::from_secs(began + 2));
        Operation { began, ended, is_put, key: "k".into(), value: value.into(), revision }
    }

    fn is_accepted(last: Operation, changes: &[(i64, &str)]) -> bool {
        let change =
            |(revision, value): &(i64, &str)| Change { revision: *revision, key: "k".into(), value: (*value).into() };
        let operations = vec![operation(0, true, "a", 2), operation(10, true, "b", 3), last];
        check(1, operations, &changes.iter().map(change).collect::<Vec<_>>()).is_ok()
    }

    #[test]
    fn stale_reads_lost_puts_and_faulty_watches_are_found() {
        let (changes, fresh) = ([(2, "a"), (3, "b")], operation(20, false, "b", 3));
        assert!(is_accepted(fresh.clone(), &changes));
        assert!(is_accepted(operation(11, false, "a", 2), &changes), "it overlaps the second put");
        assert!(!is_accepted(operation(20, false, "a", 2), &changes), "a stale read");
        assert!(!is_accepted(operation(20, false, "a", 3), &changes), "a wrong value");
        assert!(!is_accepted(operation(20, true, "c", 3), &[(2, "a"), (3, "c")]), "a lost put");
        assert!(!is_accepted(fresh.clone(), &[(3, "b")]), "a missed event");
        assert!(!is_accepted(fresh, &[(2, "a"), (3, "b"), (4, "b")]), "a doubled put");
    }
}
