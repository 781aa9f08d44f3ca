//! Checks that requests are strictly serializable. Each change appends its number to the list of each of its items, so the
//! final lists give the order of all changes, and a read shows which of them it follows.

use std::collections::BTreeMap;

use tokio::time::Instant;

/// The list of each item.
pub type Lists = BTreeMap<u64, Vec<u64>>;

/// Its number is its place in the history.
#[derive(Clone, Debug)]
pub struct Operation {
    pub began: Instant,
    pub fate: Fate,
    pub changed_items: Vec<u64>,
    pub read_lists: Lists,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    Unknown,
    Refused,
    Acknowledged(Instant),
}

/// # Panics
/// A change is lost, repeated or torn, or no order of the operations agrees with their results and their times.
pub fn check(history: &[Operation], lists: &Lists) {
    let mut successors = vec![Vec::new(); history.len()];
    for pair in lists.values().flat_map(|list| list.windows(2)) {
        successors[pair[0] as usize].push(pair[1] as usize);
    }
    for (number, operation) in history.iter().enumerate() {
        let count_in = |item| lists[item].iter().filter(|entry| **entry == number as u64).count();
        let is_in_each = |times| operation.changed_items.iter().all(|item| count_in(item) == times);
        let is_right = match operation.fate {
            Fate::Unknown => is_in_each(0) || is_in_each(1),
            Fate::Refused => is_in_each(0),
            Fate::Acknowledged(_) => is_in_each(1),
        };
        assert!(is_right, "the change {number} is lost, repeated or torn: {operation:?}");
        for (item, list) in &operation.read_lists {
            assert!(lists[item].starts_with(list), "the read {number} has seen changes that are lost");
            if let Some(last) = list.last() {
                successors[*last as usize].push(number);
            }
            successors[number].extend(lists[item].get(list.len()).map(|next| *next as usize));
        }
    }
    check_order(history, &successors);
}

/// Gives each operation the earliest instant at which it can have taken effect.
fn check_order(history: &[Operation], successors: &[Vec<usize>]) {
    let mut predecessors = vec![0; history.len()];
    successors.iter().flatten().for_each(|successor| predecessors[*successor] += 1);
    let mut earliest: Vec<_> = history.iter().map(|operation| operation.began).collect();
    let mut ready: Vec<_> = (0..history.len()).filter(|number| predecessors[*number] == 0).collect();
    while let Some(number) = ready.pop() {
        if let Fate::Acknowledged(ended) = history[number].fate {
            assert!(earliest[number] <= ended, "the operation {number} follows one that began after its end");
        }
        for &successor in &successors[number] {
            earliest[successor] = earliest[successor].max(earliest[number]);
            predecessors[successor] -= 1;
            if predecessors[successor] == 0 {
                ready.push(successor);
            }
        }
    }
    assert!(predecessors.iter().all(|count| *count == 0), "operations follow each other in a cycle");
}
