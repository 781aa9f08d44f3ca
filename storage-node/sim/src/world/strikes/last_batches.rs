//! A last batch that is spoiled while the other copies of its writes are away.

use std::time::Duration;

use holdfast_wire_protocol::PROTOCOL_VERSION;

use crate::faults::FaultKind;
use crate::host::Power;
use crate::world::strikes::disks::ROTS_MAX;
use crate::world::{Timer, World};

/// Time to elect another leader, and to write.
const BEHIND_FOR: Duration = Duration::from_secs(1);
/// Time for the hosts that return first to connect and to elect a leader, if they may.
const AWAY_FOR: Duration = Duration::from_secs(2);

impl World {
    /// Turns a host off, so that the next writes need the fragile one.
    pub(super) fn leave_behind(&mut self, number: usize) -> bool {
        if self.occurred(FaultKind::RottenLastBatch) < ROTS_MAX
            && self.hosts[number].end != self.hosts[self.plan.fragile].end
            && self.hosts.iter().all(|host| host.version() == PROTOCOL_VERSION)
            && !self.timers.values().any(|timer| *timer == Timer::RotLastBatch)
            && self.lose(number, Power::Killed, BEHIND_FOR + Duration::from_millis(1))
        {
            self.after(BEHIND_FOR, Timer::RotLastBatch);
        }
        false
    }

    pub(crate) fn rot_last_batch(&mut self) {
        let fragile = self.plan.fragile;
        if self.hosts[fragile].may_fail || !self.lose(fragile, Power::Off, Duration::ZERO) {
            return;
        }
        for number in 0..self.hosts.len() {
            self.lose(number, Power::Off, AWAY_FOR);
        }
        if self.hosts[fragile].rot_last_batch(&mut self.prng) {
            self.count(FaultKind::RottenLastBatch);
        }
    }

    pub(crate) fn note_doubts(&mut self) {
        if self.hosts.iter().any(|host| host.replica_reports().iter().any(|replica| replica.doubt.is_some())) {
            self.marks.insert("an election waiting for doubtful entries");
        }
    }
}
