//! [`Claims`]: which process counts as a storage node, if several connect with its identity.
//!
//! A process connects only when it has no connection. So a second connection normally comes from a node that has
//! restarted or moved, and the first one is dead: it is replaced at once. But it may also come from a copy of the node,
//! such as a cloned virtual machine. Two things show that both processes run: the first connection goes on delivering,
//! or the process that was displaced comes back. Then the one that was there first stays.
//!
//! Pure: no sockets, no clock. Invariants: at most [`RIVALS_MAX`] rivals are remembered, and none twice.

use std::net::IpAddr;
use std::time::Duration;

use holdfast_types::time::Timestamp;

/// A connection that has delivered something within this time is not replaced: five heartbeats. The kernel closes the
/// connections of a process that ends, and a host needs longer than this to start again.
const ALIVE_WITHIN: Duration = Duration::from_millis(500);
/// What a connection delivers this long after another process first asked for its place was not just on its way.
const PROVEN_AFTER: Duration = Duration::from_secs(2);
/// How long a known copy is still refused after the connection to the original has ended, so that it can restart.
const RESERVED_FOR: Duration = Duration::from_secs(10);
/// How long a process is remembered after its last attempt: three times the longest pause between attempts.
pub(crate) const REMEMBERED_FOR: Duration = Duration::from_secs(15);
const RIVALS_MAX: usize = 8;

/// The processes that have connected with the identity of one node.
#[derive(Debug, Default)]
pub(crate) struct Claims {
    /// The process that was admitted last.
    holder: Option<Process>,
    /// When its connection ended; `None` while it is open.
    closed_at: Option<Timestamp>,
    /// The first process whose open connection was replaced recently, and when.
    displaced: Option<(Process, Timestamp)>,
    rivals: Vec<Rival>,
}

/// One life of a process, as far as its connection shows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Process {
    /// From its greeting. Copies have the same if they were made with their memory, or run an earlier version.
    pub(crate) boot: u64,
    /// `None` if the connection has ended already.
    pub(crate) host: Option<IpAddr>,
}

/// Two processes that run with one identity.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Duplicate {
    pub(crate) admitted: Process,
    pub(crate) refused: Process,
}

/// A process that has asked for the holder's place.
#[derive(Clone, Copy, Debug)]
struct Rival {
    process: Process,
    first_at: Timestamp,
    last_at: Timestamp,
    /// It has run at the same time as a holder.
    is_proven: bool,
    was_refused: bool,
}

impl Claims {
    /// The process that was admitted last.
    pub(crate) fn holder(&self) -> Option<Process> {
        self.holder
    }

    /// Set while a process that runs beside the holder goes on connecting.
    pub(crate) fn duplicate(&self, now: Timestamp) -> Option<Duplicate> {
        let is_active = |rival: &&Rival| rival.is_proven && rival.was_refused && is_recent(rival.last_at, now);
        Some(Duplicate { admitted: self.holder?, refused: self.rivals.iter().find(is_active)?.process })
    }

    /// Returns whether the new connection of `process` takes the place of the present one. `heard_at`: when that one
    /// last delivered something; `None` if it is not open.
    pub(crate) fn on_connected(&mut self, now: Timestamp, process: Process, heard_at: Option<Timestamp>) -> bool {
        assert!(heard_at.is_none() || (self.holder.is_some() && self.closed_at.is_none()), "it was admitted");
        self.rivals.retain(|rival| is_recent(rival.last_at, now));
        self.displaced.take_if(|(_, at)| !is_recent(*at, now));
        let other = self.holder.filter(|holder| *holder != process);
        let is_admitted = match (other, heard_at) {
            (Some(holder), Some(_)) if self.displaced.is_some_and(|(displaced, _)| displaced == process) => {
                self.displaced = None;
                self.note_rival(now, holder).is_proven = true;
                true
            }
            _ if self.must_refuse(now, process, heard_at) => {
                let rival = self.note_rival(now, process);
                rival.was_refused = true;
                rival.is_proven |= heard_at.is_some_and(|at| at >= rival.first_at + PROVEN_AFTER);
                false
            }
            (Some(holder), Some(_)) => {
                self.displaced.get_or_insert((holder, now));
                true
            }
            _ => true,
        };
        if is_admitted {
            (self.holder, self.closed_at) = (Some(process), None);
            self.rivals.retain(|rival| rival.process != process);
        }
        assert!(self.rivals.len() <= RIVALS_MAX && self.holder.is_some());
        is_admitted
    }

    /// The holder's connection has ended.
    pub(crate) fn on_closed(&mut self, now: Timestamp) {
        assert!(self.holder.is_some(), "the connection was admitted");
        self.closed_at = Some(now);
    }

    fn must_refuse(&self, now: Timestamp, process: Process, heard_at: Option<Timestamp>) -> bool {
        let is_copy = self.rivals.iter().any(|rival| rival.process == process && rival.is_proven);
        let is_reserved = self.holder != Some(process) && self.closed_at.is_none_or(|at| now.since(at) < RESERVED_FOR);
        heard_at.is_some_and(|at| now.since(at) < ALIVE_WITHIN) || (is_copy && is_reserved)
    }

    /// The rivals are kept in the order of their last attempts.
    fn note_rival(&mut self, now: Timestamp, process: Process) -> &mut Rival {
        let known = self.rivals.extract_if(.., |rival| rival.process == process).last();
        if self.rivals.len() == RIVALS_MAX {
            self.rivals.remove(0);
        }
        let new = Rival { process, first_at: now, last_at: now, is_proven: false, was_refused: false };
        self.rivals.push(Rival { last_at: now, ..known.unwrap_or(new) });
        self.rivals.last_mut().expect("it was just added")
    }
}

fn is_recent(at: Timestamp, now: Timestamp) -> bool {
    now.since(at) < REMEMBERED_FOR
}

#[cfg(test)]
mod tests {
    use super::*;

    const ORIGINAL: Process = Process { boot: 1, host: None };
    const OTHER: Process = Process { boot: 2, host: None };
    const THIRD: Process = Process { boot: 3, host: None };

    fn at(milliseconds: u64) -> Timestamp {
        Timestamp::ZERO + Duration::from_millis(milliseconds)
    }

    fn connected() -> Claims {
        let mut claims = Claims::default();
        assert!(claims.on_connected(at(0), ORIGINAL, None));
        claims
    }

    fn with_known_copy() -> Claims {
        let mut claims = connected();
        assert!(!claims.on_connected(at(1_000), OTHER, Some(at(950))));
        assert_eq!(claims.duplicate(at(1_000)), None, "the first connection may just have died");
        assert!(!claims.on_connected(at(3_500), OTHER, Some(at(3_450))));
        claims
    }

    #[test]
    fn a_restarted_node_is_admitted_at_once_whether_its_connection_was_closed_or_is_silent() {
        let mut claims = connected();
        claims.on_closed(at(1_000));
        assert!(claims.on_connected(at(1_001), OTHER, None));
        assert!(claims.on_connected(at(3_000), THIRD, Some(at(2_000))));
        assert_eq!(claims.duplicate(at(3_000)), None);
    }

    #[test]
    fn a_copy_is_refused_and_named_until_it_has_stopped() {
        let mut claims = with_known_copy();
        assert!(!claims.on_connected(at(8_000), OTHER, Some(at(4_000))), "also while the original pauses");
        assert_eq!(claims.duplicate(at(8_000)), Some(Duplicate { admitted: ORIGINAL, refused: OTHER }));
        assert_eq!(claims.duplicate(at(8_000) + REMEMBERED_FOR), None);
    }

    #[test]
    fn a_copy_takes_over_only_if_the_original_does_not_return() {
        for returns in [true, false] {
            let mut claims = with_known_copy();
            claims.on_closed(at(4_000));
            assert!(!claims.on_connected(at(5_000), OTHER, None));
            assert!(!returns || claims.on_connected(at(6_000), THIRD, None));
            assert_eq!(claims.on_connected(at(14_000), OTHER, returns.then_some(at(6_000))), !returns);
        }
    }

    /// Nodes that share no group send no heartbeats.
    #[test]
    fn a_silent_original_is_displaced_once_by_each_copy() {
        let mut claims = connected();
        let (mut holder, mut admitted_count) = (ORIGINAL, 0);
        for second in 1..100 {
            let process = [ORIGINAL, OTHER, THIRD][second as usize % 3];
            if process != holder && claims.on_connected(at(second * 1_000), process, Some(at(0))) {
                (holder, admitted_count) = (process, admitted_count + 1);
            }
        }
        assert_eq!((holder, admitted_count), (ORIGINAL, 5));
        assert!(claims.duplicate(at(100_000)).is_some());
    }

    #[test]
    fn a_copy_with_the_same_greeting_does_not_lock_the_original_out() {
        let mut claims = connected();
        for now in [1_000, 4_000] {
            assert!(!claims.on_connected(at(now), ORIGINAL, Some(at(now))));
        }
        assert!(claims.duplicate(at(4_000)).is_some());
        claims.on_closed(at(5_000));
        assert!(claims.on_connected(at(5_020), ORIGINAL, None));
    }
}
