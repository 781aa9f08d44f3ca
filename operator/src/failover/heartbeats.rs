//! Which kubelets have stopped to renew their Leases, by the operator's own clock. Pure.
//!
//! kubelet renews the Lease of its Kubernetes node four times within its duration, every 10 s by default. The time in a
//! Lease is that of another clock, so only its changes count, and the time at which they were observed. Silence counts
//! only while the observation has no gap and more than half of all nodes renew their Leases. Otherwise the API server
//! or the network failed, and all nodes are observed afresh.
//!
//! One silent node is a dead node. Several nodes that fell silent at the same time are a network that is parted, or a
//! rack without power. To distinguish the two, the others must have renewed their Leases after the silent one was due,
//! or have accepted a connection in a [`Probe`].

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use k8s_openapi::api::coordination::v1::LeaseSpec;
use k8s_openapi::jiff::{SignedDuration, Timestamp};

/// kubelet's default `nodeLeaseDurationSeconds`.
const LEASE_SECONDS: u64 = 40;
/// Renewals within the duration of a Lease.
const RENEWALS: u64 = 4;
/// A longer time between two ticks means that this process did not run.
const GAP_MAX: Duration = Duration::from_secs(5);
/// Nodes whose last renewals are closer together may have fallen silent for the same reason. Renewals of nodes that are
/// cut off at the same time are up to 10 s apart; the rest is for clocks that differ.
const TOGETHER: SignedDuration = SignedDuration::from_secs(20);
/// One of so many nodes may fall silent together with others. One node always may.
const SHARE: usize = 4;

/// The Leases of all kubelets.
pub struct Heartbeats {
    kube_nodes: BTreeMap<String, Heartbeat>,
    /// Silence counts from this time at the earliest.
    observed_since: Instant,
    ticked_at: Instant,
    last_probe: Option<Probe>,
}

/// An attempt to connect to all kubelets.
pub struct Probe {
    pub begun_at: Instant,
    /// By Kubernetes node.
    pub has_accepted: BTreeMap<String, bool>,
}

struct Heartbeat {
    /// By the clock of the Kubernetes node.
    renewed: Option<Timestamp>,
    /// When the last renewal was observed; `None`: the Lease has not changed since it was first read.
    heard_at: Option<Instant>,
    known_since: Instant,
    renewed_every: Duration,
}

/// A Kubernetes node whose kubelet has missed a renewal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Silence {
    pub kube_node: String,
    pub lasts: Duration,
    /// The last renewal, by which a later one is recognised.
    pub renewed: Option<Timestamp>,
    pub company: Company,
}

/// What the other nodes did since.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Company {
    /// Too few of them have renewed their Leases since, but the others still have time.
    Unknown,
    Alone,
    /// So many of so many nodes fell silent together.
    Many {
        silent: usize,
        of: usize,
    },
}

impl Heartbeat {
    /// Time without a renewal after which kubelet is late: it varies its interval by 4 %.
    fn late_after(&self) -> Duration {
        self.renewed_every + self.renewed_every / 10
    }

    fn is_regular(&self, now: Instant) -> bool {
        self.heard_at.is_some_and(|heard_at| now.duration_since(heard_at) <= self.renewed_every * 3 / 2)
    }
}

impl Heartbeats {
    pub fn new(now: Instant) -> Heartbeats {
        Heartbeats { kube_nodes: BTreeMap::new(), observed_since: now, ticked_at: now, last_probe: None }
    }

    /// A Lease as it was read, whether it changed or not.
    pub fn on_lease(&mut self, kube_node: &str, lease: &LeaseSpec, now: Instant) {
        let renewed = lease.renew_time.as_ref().map(|time| time.0);
        let seconds = lease.lease_duration_seconds.and_then(|seconds| u64::try_from(seconds).ok());
        let seconds = seconds.filter(|seconds| *seconds > 0).unwrap_or(LEASE_SECONDS);
        let renewed_every = Duration::from_millis(seconds * 1000 / RENEWALS);
        match self.kube_nodes.get_mut(kube_node) {
            Some(known) => {
                if known.renewed != renewed {
                    known.heard_at = Some(now);
                }
                known.renewed = renewed;
                known.renewed_every = renewed_every;
            }
            None => {
                let heartbeat = Heartbeat { renewed, heard_at: None, known_since: now, renewed_every };
                self.kube_nodes.insert(kube_node.to_owned(), heartbeat);
            }
        }
    }

    pub fn on_deleted(&mut self, kube_node: &str) {
        self.kube_nodes.remove(kube_node);
    }

    /// All Leases were read again: others no longer exist.
    pub fn on_listed(&mut self, all: &BTreeSet<String>) {
        self.kube_nodes.retain(|kube_node, _| all.contains(kube_node));
    }

    pub fn on_probe(&mut self, probe: Probe) {
        self.last_probe = Some(probe);
    }

    /// Renewals may have been missed.
    pub fn on_gap(&mut self, now: Instant) {
        self.observed_since = now;
    }

    /// Call this at least every few seconds.
    pub fn on_tick(&mut self, now: Instant) {
        let regular = self.kube_nodes.values().filter(|heartbeat| heartbeat.is_regular(now)).count();
        if now.duration_since(self.ticked_at) > GAP_MAX || regular * 2 <= self.kube_nodes.len() {
            self.on_gap(now);
        }
        self.ticked_at = now;
    }

    /// The nodes whose kubelet is late.
    pub fn silent(&self, now: Instant) -> Vec<Silence> {
        let silence = |(kube_node, heartbeat): (&String, &Heartbeat)| {
            let lasts = now.duration_since(self.silent_since(heartbeat));
            (lasts >= heartbeat.late_after()).then(|| Silence {
                kube_node: kube_node.clone(),
                lasts,
                renewed: heartbeat.renewed,
                company: self.company(kube_node, heartbeat, now),
            })
        };
        self.kube_nodes.iter().filter_map(silence).collect()
    }

    fn silent_since(&self, heartbeat: &Heartbeat) -> Instant {
        heartbeat.heard_at.unwrap_or(heartbeat.known_since).max(self.observed_since)
    }

    /// Whether most kubelets have accepted, and that of this node has not. The proxy of a service mesh accepts for all.
    fn singles_out(&self, probe: &Probe, kube_node: &str) -> bool {
        let accepted = probe.has_accepted.values().filter(|has_accepted| **has_accepted).count();
        accepted * 2 > self.kube_nodes.len() && probe.has_accepted.get(kube_node) == Some(&false)
    }

    fn company(&self, kube_node: &str, silent: &Heartbeat, now: Instant) -> Company {
        let due = self.silent_since(silent) + silent.late_after();
        let probe =
            self.last_probe.as_ref().filter(|probe| probe.begun_at >= due && self.singles_out(probe, kube_node));
        let is_alive = |(name, other): &(&String, &Heartbeat)| {
            let has_accepted = probe.is_some_and(|probe| probe.has_accepted.get(*name) == Some(&true));
            other
                .heard_at
                .is_some_and(|heard_at| heard_at >= due || has_accepted && now < heard_at + other.late_after())
        };
        let others = || self.kube_nodes.iter().filter(|(name, _)| *name != kube_node);
        let heard = others().filter(is_alive).count();
        let is_close = |(_, other): &(&String, &Heartbeat)| {
            other.renewed.zip(silent.renewed).is_none_or(|(one, two)| one.duration_since(two).abs() <= TOGETHER)
        };
        let together = 1 + others().filter(|other| !is_alive(other)).filter(is_close).count();
        let of = heard + together;
        if together <= (of / SHARE).max(1) {
            return Company::Alone;
        }
        // By then each of them was due, too.
        let patience =
            others().map(|(_, other)| other.late_after()).max().unwrap_or_default() + silent.late_after() / 10;
        if now < due + patience { Company::Unknown } else { Company::Many { silent: together, of } }
    }
}

#[cfg(test)]
mod tests;
