//! [`Pool`]: which of the servers that a storage node hears is to hold a volume that the node leads. Pure.
//!
//! It decides only how soon a service continues. Safety rests on the epoch of the volume: a server that is replaced by
//! mistake is fenced like any other.
//!
//! Silence is counted in ticks, which the heartbeats of all servers drive, and not in time. So a storage node that was paused
//! or cut off itself finds nobody silent.

#![forbid(unsafe_code)]

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use holdfast_service_names::server_address;
use holdfast_types::id::VolumeId;
use holdfast_types::time::Timestamp;

/// The most servers of one pool.
pub const SERVERS_MAX: usize = 64;

/// A little less than the interval of heartbeats, so that each one of a single server counts.
const TICK: Duration = Duration::from_millis(90);

/// After its start, a storage node waits this many ticks for servers that it has not heard yet.
const FIRST_TICKS: u64 = 50;

/// A server gets volumes only if it was heard within this many ticks.
const PRESENT_TICKS: u64 = 2;

/// A server that is not heard for this long is reported as silent, also if no other one can replace it.
const SILENT_AFTER: Duration = Duration::from_secs(2);

/// The servers of one pool, as one storage node hears them.
#[derive(Debug)]
pub struct Pool {
    name: String,
    ticks: u64,
    ticked_at: Option<Timestamp>,
    /// By their names as holders.
    servers: BTreeMap<String, Server>,
}

#[derive(Clone, Debug, Default)]
pub struct Heartbeat {
    pub holder: String,
    /// How many ticks the holder of a volume must have missed before this server replaces it.
    pub patience: u32,
    pub held: u32,
    pub is_leaving: bool,
    /// The volumes that it has lately failed to serve.
    pub failed: BTreeSet<VolumeId>,
    /// It holds this volume, and wants a server with at least two fewer to take it.
    pub offered: Option<VolumeId>,
    /// Only this server is to take it, however many it has.
    pub offered_to: Option<String>,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Refusal {
    OtherPool,
    TooManyServers,
}

#[derive(Debug)]
struct Server {
    last: Heartbeat,
    address: SocketAddr,
    tick: u64,
    heard_at: Timestamp,
}

impl Pool {
    pub fn new(name: String) -> Pool {
        Pool { name, ticks: 0, ticked_at: None, servers: BTreeMap::new() }
    }

    /// The servers that are heard and stay.
    pub fn servers(&self, now: Timestamp) -> impl Iterator<Item = &str> {
        self.servers.values().filter(move |server| server.is_heard(now)).map(|server| server.last.holder.as_str())
    }

    /// Returns whether a tick has passed. Only then can [`Pool::successor`] find a holder silent.
    ///
    /// # Errors
    /// The sender does not become a server of the pool.
    pub fn on_heartbeat(&mut self, now: Timestamp, heartbeat: Heartbeat) -> Result<bool, Refusal> {
        let address = server_address(&self.name, &heartbeat.holder).ok_or(Refusal::OtherPool)?;
        if !self.servers.contains_key(&heartbeat.holder) && self.servers.len() >= SERVERS_MAX {
            self.servers.retain(|_, server| server.is_heard(now));
            if self.servers.len() >= SERVERS_MAX {
                return Err(Refusal::TooManyServers);
            }
        }
        let has_ticked = self.ticked_at.is_none_or(|at| now.since(at) >= TICK);
        if has_ticked {
            (self.ticks, self.ticked_at) = (self.ticks + 1, Some(now));
        }
        // Two processes cannot listen at one address, so the other one has ended.
        let is_new = !self.servers.contains_key(&heartbeat.holder);
        for former in self.servers.values_mut().filter(|server| is_new && server.address == address) {
            former.last.is_leaving = true;
        }
        self.servers
            .insert(heartbeat.holder.clone(), Server { last: heartbeat, address, tick: self.ticks, heard_at: now });
        Ok(has_ticked)
    }

    /// The server that the volume has to be attached to now, if any. A holder from outside of the pool keeps it.
    ///
    /// `part`: the number of the volume among those of its service. It chooses among equal servers, since the leaders of the
    /// other parts decide at the same time, and would all take the same one.
    pub fn successor(&mut self, volume: VolumeId, part: u8, holder: Option<&str>) -> Option<String> {
        if holder.is_some_and(|holder| server_address(&self.name, holder).is_none()) {
            return None;
        }
        let ticks = self.ticks;
        let present = holder.and_then(|holder| self.servers.get(holder));
        let missed = match present {
            Some(server) if !server.last.is_leaving => ticks - server.tick,
            None if holder.is_some() => ticks.saturating_sub(FIRST_TICKS),
            Some(_) | None => u64::MAX,
        };
        let has_failed = |server: &Server| server.last.failed.contains(&volume);
        let holder_has_failed = present.is_some_and(has_failed);
        let offer = present.filter(|server| server.last.offered == Some(volume)).map(|server| server.last.clone());
        if missed < PRESENT_TICKS && !holder_has_failed && offer.is_none() {
            return None;
        }
        let may_replace = |server: &&mut Server| {
            let is_present = !server.last.is_leaving && ticks - server.tick <= PRESENT_TICKS;
            let evens_out = offer.as_ref().is_some_and(|offer| offer.is_offer_for(&server.last));
            let has_cause =
                missed >= u64::from(server.last.patience) || (holder_has_failed || evens_out) && !has_failed(server);
            is_present && has_cause && Some(server.last.holder.as_str()) != holder
        };
        let rank = |server: &Server| (has_failed(server), server.last.held);
        let mut candidates: Vec<_> = self.servers.values_mut().filter(may_replace).collect();
        let best = candidates.iter().map(|server| rank(server)).min()?;
        candidates.retain(|server| rank(server) == best);
        let successor = candidates.swap_remove(usize::from(part) % candidates.len());
        // Until its next heartbeat, so that the volumes of a lost server are spread.
        successor.last.held = successor.last.held.saturating_add(1);
        Some(successor.last.holder.clone())
    }
}

impl Heartbeat {
    fn is_offer_for(&self, other: &Heartbeat) -> bool {
        match &self.offered_to {
            Some(receiver) => *receiver == other.holder,
            None => self.held.saturating_sub(other.held) >= 2,
        }
    }
}

impl Server {
    fn is_heard(&self, now: Timestamp) -> bool {
        !self.last.is_leaving && now.since(self.heard_at) < SILENT_AFTER
    }
}

#[cfg(test)]
mod tests;
