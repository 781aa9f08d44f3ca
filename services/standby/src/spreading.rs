//! [`Spreading`]: which volume a server offers to the others, so that a pool becomes even again after a restart. Pure.
//!
//! The servers decide this, because only they see all volumes. Several storage nodes would each move one for the same
//! difference, and then move them back.
//!
//! The parts of each store become even first, since they share its load. Then the numbers of all volumes do, by moves that
//! leave each store as even as it is. So no move undoes another.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use holdfast_service_names::Part;
use holdfast_types::id::VolumeId;
use holdfast_wire_api::v1;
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
    /// By any server, since the servers have changed; each with its giver. One that comes back, or that nobody takes, stays.
    offered: BTreeSet<(VolumeId, String)>,
}

#[derive(Clone)]
pub(crate) struct Offer {
    pub volume: VolumeId,
    /// `None`: any server with at least two volumes fewer.
    pub receiver: Option<String>,
}

/// A move that makes the pool more even.
struct Move<'a> {
    volume: VolumeId,
    giver: &'a str,
    receiver: Option<&'a str>,
    /// How many more parts of its store the giver has than the receiver; 1 for a service of one volume.
    excess_parts: isize,
    excess_volumes: isize,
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

    /// Returns what the server `own` offers now.
    pub fn on_view(&mut self, now: Instant, view: &View, own: &str) -> Option<Offer> {
        self.note_changes(now, view);
        if now < self.next_offer_at.max(self.servers_since + self.stable_after) {
            return None;
        }
        // Every server chooses the same move, and only its giver acts.
        let mut moves = useful_moves(view);
        moves.retain(|candidate| !self.offered.contains(&(candidate.volume, candidate.giver.to_owned())));
        let best_move = moves.iter().max_by_key(|candidate| (candidate.excess_parts, candidate.excess_volumes))?;
        self.offered.insert((best_move.volume, best_move.giver.to_owned()));
        self.next_offer_at = now + PAUSE;
        (best_move.giver == own)
            .then(|| Offer { volume: best_move.volume, receiver: best_move.receiver.map(str::to_owned) })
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

fn useful_moves(view: &View) -> Vec<Move<'_>> {
    let mut volume_counts = BTreeMap::<&str, isize>::new();
    let mut part_counts = BTreeMap::<(&str, &str), isize>::new();
    for volume in view.volumes.values() {
        *volume_counts.entry(&volume.holder).or_default() += 1;
        if let Some(store) = store_of(volume) {
            *part_counts.entry((&volume.holder, store)).or_default() += 1;
        }
    }
    let volumes_at = |server| volume_counts.get(server).copied().unwrap_or(0);
    let parts_at = |server, store| part_counts.get(&(server, store)).copied().unwrap_or(0);
    let mut moves = Vec::new();
    for (id, volume) in &view.volumes {
        let giver = volume.holder.as_str();
        // On full disks, a successor may be unable to open it.
        if !volume.may_be_offered || volume.disks_full || !view.servers.contains(giver) {
            continue;
        }
        let store = store_of(volume);
        for receiver in view.servers.iter().map(String::as_str) {
            let excess_parts = store.map_or(1, |store| parts_at(giver, store) - parts_at(receiver, store));
            let excess_volumes = volumes_at(giver) - volumes_at(receiver);
            if excess_parts >= 2 || excess_parts == 1 && excess_volumes >= 2 {
                moves.push(Move {
                    volume: *id,
                    giver,
                    receiver: store.and(Some(receiver)),
                    excess_parts,
                    excess_volumes,
                });
            }
        }
    }
    moves
}

fn store_of(volume: &v1::PoolVolume) -> Option<&str> {
    Part::parse(&volume.service).filter(|part| part.kind.has_parts()).map(|part| part.service)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SERVERS: [&str; 3] = ["a", "b", "c"];

    /// Runs three servers for an hour. `holders` has a letter for each volume. Returns the seconds of the offers.
    fn offers(holders: &str, on_offer: impl FnMut(&mut View, Offer)) -> Vec<u64> {
        run(&mut pool(holders), on_offer)
    }

    fn pool(holders: &str) -> View {
        let mut view = View { servers: SERVERS.map(String::from).into(), ..View::default() };
        for (number, holder) in (1..).zip(holders.chars()) {
            let volume = v1::PoolVolume { holder: holder.into(), may_be_offered: true, ..Default::default() };
            view.volumes.insert(VolumeId::from_bytes([number; 16]).unwrap(), volume);
        }
        view
    }

    fn run(view: &mut View, mut on_offer: impl FnMut(&mut View, Offer)) -> Vec<u64> {
        let start = Instant::now();
        let mut servers = SERVERS.map(|name| (name, Spreading::new(start)));
        let mut seconds = Vec::new();
        for second in 0..3600 {
            let now = start + Duration::from_secs(second);
            for offer in servers.each_mut().map(|(name, server)| server.on_view(now, view, name)).into_iter().flatten()
            {
                seconds.push(second);
                on_offer(view, offer);
            }
        }
        seconds
    }

    fn accept(view: &mut View, offer: Offer) {
        let volume = view.volumes.get_mut(&offer.volume).unwrap();
        volume.holder = offer.receiver.unwrap_or("c".into());
        volume.epoch += 1;
    }

    #[test]
    fn a_server_that_returns_gets_its_part_one_volume_at_a_time() {
        assert_eq!(offers("aaaaabbbbb", accept), [60, 66, 72]);
        assert_eq!(offers("ab", accept), [0; 0]);
    }

    #[test]
    fn the_parts_of_each_store_become_even_also_if_all_servers_have_as_many_volumes() {
        for (holders, parts) in [("aaabbbccc", 3), ("aaaaaaaa", 8), ("ababab", 2), ("aabbccaabbcc", 4)] {
            let mut view = pool(holders);
            for (number, volume) in view.volumes.values_mut().enumerate() {
                volume.service = format!("tables/{}/{}", number / parts, number % parts);
            }
            run(&mut view, accept);
            let holders: Vec<_> = view.volumes.values().map(|volume| volume.holder.as_str()).collect();
            for group in holders.chunks(parts).chain([&holders[..]]) {
                let mut counts = SERVERS.map(|server| group.iter().filter(|holder| **holder == server).count());
                counts.sort_unstable();
                assert!(counts[2] - counts[0] <= 1, "{holders:?}");
            }
        }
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
