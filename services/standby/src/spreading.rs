//! [`Spreading`]: which volume a server offers to the others, so that a pool becomes even again after a restart. Pure.
//!
//! The servers decide this, because only they see all volumes. Several storage nodes would each move one for the same
//! difference, and then move them back.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use holdfast_types::id::VolumeId;
use tokio::time::Instant;

use crate::view::View;

/// The servers must have stayed the same for the first of these, which outlasts a step of an update. It doubles up to the
/// second if they change again after offers, as when a server dies of its volumes.
const STABLE_AFTER: Range<Duration> = Duration::from_secs(60)..Duration::from_secs(60 * 60);
/// Between any change of a holder and the next offer, so that one service pauses at a time.
const PAUSE: Duration = Duration::from_secs(5);

pub(crate) struct Spreading {
    servers: BTreeSet<String>,
    servers_since: Instant,
    stable_after: Duration,
    epochs: Vec<u64>,
    next_offer_at: Instant,
    /// Since the servers have changed. One that comes back, or that nobody takes, stays.
    offered: BTreeSet<VolumeId>,
}

impl Spreading {
    pub fn new(now: Instant) -> Spreading {
        Spreading {
            servers: BTreeSet::new(),
            servers_since: now,
            stable_after: STABLE_AFTER.start,
            epochs: Vec::new(),
            next_offer_at: now,
            offered: BTreeSet::new(),
        }
    }

    /// Returns the volume that the server `own` offers now.
    pub fn on_view(&mut self, now: Instant, view: &View, own: &str) -> Option<VolumeId> {
        self.note_changes(now, view);
        if now < self.next_offer_at.max(self.servers_since + self.stable_after) {
            return None;
        }
        let count = |server: &str| view.volumes.values().filter(|volume| volume.holder == server).count();
        let fullest = view.servers.iter().max_by_key(|server| count(server))?;
        let is_uneven = view.servers.iter().any(|server| count(server) + 2 <= count(own));
        if fullest != own || !is_uneven {
            return None;
        }
        // On full disks, a successor may be unable to open it.
        let movable = view
            .volumes
            .iter()
            .filter(|(_, volume)| volume.holder == own && volume.may_be_offered && !volume.disks_full);
        let id = movable.map(|(id, _)| *id).find(|id| !self.offered.contains(id))?;
        self.offered.insert(id);
        self.next_offer_at = now + PAUSE;
        Some(id)
    }

    fn note_changes(&mut self, now: Instant, view: &View) {
        if view.servers != self.servers {
            if now > self.servers_since + 2 * STABLE_AFTER.end {
                self.stable_after = STABLE_AFTER.start;
            } else if !self.offered.is_empty() {
                self.stable_after = STABLE_AFTER.end.min(2 * self.stable_after);
            }
            self.servers.clone_from(&view.servers);
            self.servers_since = now;
            self.offered.clear();
        }
        let epochs: Vec<u64> = view.volumes.values().map(|volume| volume.epoch).collect();
        if epochs != self.epochs {
            self.epochs = epochs;
            self.next_offer_at = now + PAUSE;
        }
    }
}

#[cfg(test)]
mod tests {
    use holdfast_wire_api::v1;

    use super::*;

    const SERVERS: [&str; 3] = ["a", "b", "c"];

    /// Runs three servers for an hour. `holders` has a letter for each volume. Returns the seconds of the offers.
    fn offers(holders: &str, mut on_offer: impl FnMut(&mut View, VolumeId)) -> Vec<u64> {
        let mut view = View { servers: SERVERS.map(String::from).into(), ..View::default() };
        for (number, holder) in (1..).zip(holders.chars()) {
            let volume = v1::PoolVolume { holder: holder.into(), may_be_offered: true, ..Default::default() };
            view.volumes.insert(VolumeId::from_bytes([number; 16]).unwrap(), volume);
        }
        let start = Instant::now();
        let mut servers = SERVERS.map(|name| (name, Spreading::new(start)));
        let mut seconds = Vec::new();
        for second in 0..3600 {
            let now = start + Duration::from_secs(second);
            for id in servers.each_mut().map(|(name, server)| server.on_view(now, &view, name)).into_iter().flatten() {
                seconds.push(second);
                on_offer(&mut view, id);
            }
        }
        seconds
    }

    fn give_to_c(view: &mut View, id: VolumeId) {
        let volume = view.volumes.get_mut(&id).unwrap();
        volume.holder = "c".into();
        volume.epoch += 1;
    }

    #[test]
    fn a_server_that_returns_gets_its_part_one_volume_at_a_time() {
        assert_eq!(offers("aaaaabbbbb", give_to_c), [60, 66, 72]);
        assert_eq!(offers("ab", give_to_c), [0; 0]);
    }

    #[test]
    fn a_volume_that_nobody_takes_is_offered_once() {
        assert_eq!(offers("aab", |_, _| {}), [60, 65]);
    }

    #[test]
    fn a_server_that_dies_of_each_volume_gets_them_ever_more_seldom() {
        let restart_c = |view: &mut View, _| {
            let former = view.servers.pop_last().unwrap();
            view.servers.insert(former + "+");
        };
        assert_eq!(offers("aab", restart_c), [60, 181, 422, 903, 1864]);
    }
}
