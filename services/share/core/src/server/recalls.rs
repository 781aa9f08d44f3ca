//! [`Recalls`]: those that their hosts have not confirmed, and whose leases have not ended either.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use holdfast_wire_share::file::Node;
use holdfast_wire_share::lease::Item;

#[derive(Default)]
pub(super) struct Recalls {
    last_number: u64,
    pending: BTreeMap<u64, Recall>,
    by_node: BTreeSet<(Option<Node>, u64)>,
    by_deadline: BTreeSet<(Duration, u64)>,
    has_ended: bool,
}

struct Recall {
    /// The index of the session.
    index: usize,
    items: Vec<Item>,
    deadline: Duration,
}

impl Recalls {
    pub fn deadline(&self) -> Option<Duration> {
        self.by_deadline.first().map(|(deadline, _)| *deadline)
    }

    pub fn is_pending(&self, number: u64) -> bool {
        self.pending.contains_key(&number)
    }

    /// The recalls for which an answer about these items to this session has to wait.
    ///
    /// The session's own recalls arrive before the answer. Only a name takes its kernel some time to forget.
    pub fn awaited(&self, index: usize, items: &[Item]) -> Vec<u64> {
        let mut numbers = Vec::new();
        for item in items {
            for (_, number) in self.by_node.range((item.node(), 0)..=(item.node(), u64::MAX)) {
                let recall = &self.pending[number];
                let is_in_the_way = |recalled: &Item| {
                    recalled.overlaps(item) && (recall.index != index || matches!(recalled, Item::Name(..)))
                };
                if recall.items.iter().any(is_in_the_way) {
                    numbers.push(*number);
                }
            }
        }
        numbers
    }

    /// Returns its number. Without a deadline, nothing waits for it.
    pub fn add(&mut self, index: usize, items: &[Item], deadline: Option<Duration>) -> u64 {
        self.last_number += 1;
        let number = self.last_number;
        if let Some(deadline) = deadline {
            self.by_node.extend(items.iter().map(|item| (item.node(), number)));
            self.by_deadline.insert((deadline, number));
            self.pending.insert(number, Recall { index, items: items.to_vec(), deadline });
        }
        number
    }

    pub fn confirm(&mut self, index: usize, number: u64) {
        match self.pending.get(&number).filter(|recall| recall.index == index) {
            Some(recall) if recall.items == [Item::Everything] => self.remove_up_to(index, number),
            Some(_) => self.remove(number),
            None => {}
        }
    }

    pub fn remove_session(&mut self, index: usize) {
        self.remove_up_to(index, self.last_number);
    }

    pub fn expire(&mut self, now: Duration) {
        while let Some(&(_, number)) = self.by_deadline.first().filter(|(deadline, _)| *deadline <= now) {
            self.remove(number);
        }
    }

    /// Returns whether one has ended since the last call.
    pub fn take_has_ended(&mut self) -> bool {
        std::mem::take(&mut self.has_ended)
    }

    fn remove_up_to(&mut self, index: usize, last_number: u64) {
        let of_session = self.pending.range(..=last_number).filter(|(_, recall)| recall.index == index);
        for number in of_session.map(|(number, _)| *number).collect::<Vec<_>>() {
            self.remove(number);
        }
    }

    fn remove(&mut self, number: u64) {
        let recall = self.pending.remove(&number).expect("the caller has found it");
        self.has_ended = true;
        self.by_deadline.remove(&(recall.deadline, number));
        for item in recall.items {
            self.by_node.remove(&(item.node(), number));
        }
    }
}
