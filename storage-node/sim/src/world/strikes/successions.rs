//! The leaders on a disk that fails: their first requests to successors are lost, and they must get successors anyway.
//!
//! Almost any later fault wakes the followers of such a leader. So the check at the end of a run is not enough: if the
//! cluster is otherwise well, the next fault waits until the successors have been checked.

use std::time::Duration;

use holdfast_storage_node_shard::ReplicaReport;
use holdfast_types::id::{GroupId, ReplicaId};
use holdfast_types::log::Term;

use crate::host::Host;
use crate::world::{Failure, Timer, World};

/// For how long the node drops its messages of groups, as it does at a full queue. Its heartbeats pass.
const DROPS_FOR_MAX: Duration = Duration::from_millis(200);
/// Time for several repetitions of the request, and for an election.
const SUCCEEDED_WITHIN: Duration = Duration::from_secs(5);

impl World {
    /// The disk of this host has failed in its last step, whose messages are not sent yet.
    pub(crate) fn on_disk_given_up(&mut self, number: usize) {
        if !self.coin() {
            return;
        }
        let until = self.now + self.prng.duration(Duration::ZERO, DROPS_FOR_MAX);
        self.hosts[number].drops_messages_until = until;
        if !self.is_well_without(number) {
            return;
        }
        let led = self.hosts[number].replica_reports().into_iter().filter(|replica| {
            let has_majority_without = replica.voters >= 3 && replica.outgoing.is_empty();
            has_majority_without && self.last_elected(replica.group) == Some((replica.term, replica.replica))
        });
        self.awaiting_successor = led.map(|replica| (replica.group, replica.term)).collect();
        if !self.awaiting_successor.is_empty() {
            self.kill_next_leader = false;
            self.cancel(|timer| *timer == Timer::Fault);
            self.after(SUCCEEDED_WITHIN, Timer::CheckSuccessors);
        }
    }

    pub(crate) fn awaits_successors(&self) -> bool {
        !self.awaiting_successor.is_empty()
    }

    /// Lets the faults continue.
    ///
    /// # Errors
    /// A group that the failed disk led has elected no other leader.
    pub(crate) fn check_successors(&mut self) -> Result<(), Failure> {
        for (group, term) in std::mem::take(&mut self.awaiting_successor) {
            if self.last_elected(group).is_some_and(|(last, _)| last == term) {
                return Err(Failure::Stuck(format!("{group} has no leader since the disk of its leader failed")));
            }
        }
        self.marks.insert("a leader succeeded although its request was lost");
        self.after(Duration::ZERO, Timer::Fault);
        Ok(())
    }

    /// Whether faults still occur, none is in force, and all replicas on other disks can vote.
    fn is_well_without(&self, number: usize) -> bool {
        let is_routine =
            |timer: &Timer| matches!(timer, Timer::Dial(_) | Timer::Work(_) | Timer::Fault | Timer::Report);
        let can_vote = |replica: &ReplicaReport| replica.may_vote && !replica.rebuilding;
        let is_well = |host: &Host| {
            host.is_serving() && host.headers_left.is_none() && host.replica_reports().iter().all(can_vote)
        };
        self.timers.values().any(|timer| *timer == Timer::Fault)
            && self.timers.values().all(is_routine)
            && self.hosts.iter().enumerate().all(|(other, host)| other == number || is_well(host))
    }

    fn last_elected(&self, group: GroupId) -> Option<(Term, ReplicaId)> {
        let mut terms = self.elected.range((group, Term(0))..=(group, Term(u64::MAX)));
        terms.next_back().map(|((_, term), leader)| (*term, *leader))
    }
}
