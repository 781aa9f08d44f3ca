//! Conditions as values: what is true now is merged with the conditions of the previous status.

use holdfast_crds::names::condition;
use holdfast_reasons::{Obstacle, Place, Reason, ReasonCode};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use k8s_openapi::jiff::Timestamp;

/// Longest message that the API server accepts.
const MESSAGE_BYTES_MAX: usize = 4096;
/// Longest reason that we write; the API server accepts 1024 bytes.
const REASON_BYTES_MAX: usize = 64;

/// The conditions of an object, in the order in which they were set.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Conditions {
    entries: Vec<Entry>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Entry {
    kind: &'static str,
    holds: Option<bool>,
    reason: ReasonCode,
    message: String,
}

impl Conditions {
    pub fn set(&mut self, kind: &'static str, holds: bool, reason: impl Into<ReasonCode>, message: impl Into<String>) {
        self.put(kind, Some(holds), reason.into(), message.into());
    }

    pub fn unknown(&mut self, kind: &'static str, reason: impl Into<ReasonCode>, message: impl Into<String>) {
        self.put(kind, None, reason.into(), message.into());
    }

    /// The object is in the state that its spec requests.
    pub fn ready(&mut self, reason: impl Into<ReasonCode>, message: impl Into<String>) {
        self.set(condition::READY, true, reason, message);
    }

    /// The object is making progress and needs no person.
    pub fn reconciling(&mut self, reason: impl Into<ReasonCode>, message: impl Into<String>) {
        let reason = reason.into();
        let message = message.into();
        self.set(condition::READY, false, reason.clone(), message.clone());
        self.set(condition::RECONCILING, true, reason, message);
    }

    /// The object makes no progress until a person acts.
    pub fn stalled(&mut self, reason: impl Into<ReasonCode>, message: impl Into<String>) {
        let reason = reason.into();
        let message = message.into();
        self.set(condition::READY, false, reason.clone(), message.clone());
        self.set(condition::STALLED, true, reason, message);
    }

    /// Stalled or reconciling, as the table of reasons has it for this kind of object.
    pub fn hindered(&mut self, place: fn(&'static str) -> Place, Obstacle { reason, message }: Obstacle) {
        let is_stalled = reason.meanings().iter().any(|meaning| meaning.places.contains(&place(condition::STALLED)));
        if is_stalled { self.stalled(reason, message) } else { self.reconciling(reason, message) }
    }

    pub fn holds(&self, kind: &str) -> bool {
        self.entries.iter().any(|entry| entry.kind == kind && entry.holds == Some(true))
    }

    /// Whether Ready, Reconciling or Stalled was set.
    pub fn is_decided(&self) -> bool {
        self.entries.iter().any(|entry| entry.kind == condition::READY)
    }

    fn put(&mut self, kind: &'static str, holds: Option<bool>, reason: ReasonCode, message: String) {
        #[cfg(test)]
        page::check(kind, &reason);
        let entry = Entry { kind, holds, reason, message: shorten(message) };
        match self.entries.iter_mut().find(|existing| existing.kind == kind) {
            Some(existing) => *existing = entry,
            None => self.entries.push(entry),
        }
    }

    /// Converts to the type of the API. A condition whose status did not change keeps its transition time.
    pub fn merge(&self, before: &[Condition], generation: Option<i64>, now: Timestamp) -> Vec<Condition> {
        self.entries
            .iter()
            .map(|entry| {
                let status = match entry.holds {
                    Some(true) => "True",
                    Some(false) => "False",
                    None => "Unknown",
                };
                let same = before.iter().find(|old| old.type_ == entry.kind && old.status == status);
                Condition {
                    type_: entry.kind.to_owned(),
                    status: status.to_owned(),
                    reason: word(&entry.reason),
                    message: entry.message.clone(),
                    observed_generation: generation,
                    last_transition_time: same.map_or(Time(now), |old| old.last_transition_time.clone()),
                }
            })
            .collect()
    }
}

/// Conditions that deserve an event: their status or reason changed. Conditions that merely disappeared do not.
pub fn changed<'a>(before: &[Condition], after: &'a [Condition]) -> Vec<&'a Condition> {
    after
        .iter()
        .filter(|new| {
            !before.iter().any(|old| old.type_ == new.type_ && old.status == new.status && old.reason == new.reason)
        })
        .collect()
}

/// Whether conditions with the same reasons differ in more than the numbers in their messages. A message of a server may
/// have another time or request identifier in each attempt, and writing it would cause the next attempt at once.
pub fn is_outdated(before: &[Condition], after: &[Condition]) -> bool {
    let words = |condition: &Condition| -> Vec<String> {
        let words = condition.message.split_whitespace().filter(|word| !word.contains(|c: char| c.is_ascii_digit()));
        words.map(str::to_owned).collect()
    };
    before.len() != after.len() || before.iter().zip(after).any(|(old, new)| words(old) != words(new))
}

/// Converts a code that another process sent to the format that the API server requires.
fn word(reason: &ReasonCode) -> String {
    let letters = reason.as_str().chars().filter(char::is_ascii_alphanumeric);
    let word: String = letters.take(REASON_BYTES_MAX).collect();
    if word.is_empty() { Reason::Unknown.to_string() } else { word }
}

fn shorten(mut message: String) -> String {
    if message.len() > MESSAGE_BYTES_MAX {
        let mut end = MESSAGE_BYTES_MAX - 3;
        while !message.is_char_boundary(end) {
            end -= 1;
        }
        message.truncate(end);
        message.push_str("...");
    }
    message
}

#[cfg(test)]
mod page;

#[cfg(test)]
mod tests {
    use super::*;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    #[test]
    fn the_time_is_that_of_the_last_change_of_status() {
        let mut conditions = Conditions::default();
        conditions.reconciling(Reason::WaitingForMembers, "1 of 3");
        let first = conditions.merge(&[], Some(1), at(10));
        conditions.reconciling(Reason::WaitingForMembers, "2 of 3");
        let second = conditions.merge(&first, Some(1), at(20));
        assert!(second.iter().all(|condition| condition.last_transition_time == Time(at(10))));
        assert!(changed(&first, &second).is_empty());
        let mut ready = Conditions::default();
        ready.ready(Reason::Ready, "");
        let third = ready.merge(&second, Some(1), at(30));
        assert_eq!(third.len(), 1, "a condition that is no longer true is removed: {third:?}");
        assert_eq!(third[0].last_transition_time, Time(at(30)));
        assert_eq!(changed(&second, &third).len(), 1);
    }

    #[test]
    fn what_is_stalled_is_not_ready() {
        let mut conditions = Conditions::default();
        conditions.stalled(Reason::ForeignCluster, "é".repeat(5000));
        assert!(conditions.holds(condition::STALLED) && !conditions.holds(condition::READY));
        assert!(
            conditions.merge(&[], None, at(0)).iter().all(|condition| condition.message.len() <= MESSAGE_BYTES_MAX)
        );
    }

    #[test]
    fn codes_of_newer_processes_are_converted_to_valid_reasons() {
        for (code, expected) in [("OfTheNextVersion", "OfTheNextVersion"), ("has spaces", "hasspaces"), ("", "Unknown")]
        {
            let mut conditions = Conditions::default();
            conditions.stalled(ReasonCode::parse(code), "");
            assert_eq!(conditions.merge(&[], None, at(0))[0].reason, expected);
        }
    }
}
