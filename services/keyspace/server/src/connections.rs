//! [`Connections`]: those of one keyspace to this server, and which further ones it accepts.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::watch;

use crate::budget::{Budget, Charge, Priority};
use crate::gauge::Gauge;

/// Beyond this number, or without memory, only an address with few connections gets another. So a client that leaks them
/// keeps no other from renewing its leases.
const CONNECTIONS_MAX: usize = 8192;
const FEW_CONNECTIONS: usize = 16;
const WITH_FEW_CONNECTIONS_MAX: usize = 12_000;
/// The buffers of TLS and of HTTP/2, and the task.
const CONNECTION_BYTES: usize = 48 << 10;

pub(crate) struct Connections {
    counts: watch::Sender<Counts>,
    memory: Budget,
    /// Those that the other servers report, while this one is the holder.
    pub elsewhere: Gauge,
    pub refused_total: AtomicU64,
}

#[derive(Default)]
pub(crate) struct Counts {
    pub all: usize,
    by_address: BTreeMap<IpAddr, usize>,
    last_number: u64,
}

/// That of one connection.
pub(crate) struct Place {
    pub number: u64,
    connections: Arc<Connections>,
    address: IpAddr,
    _charge: Charge,
}

impl Connections {
    pub fn new(memory: Budget) -> Connections {
        Connections {
            counts: Default::default(),
            memory,
            elsewhere: Gauge::default(),
            refused_total: AtomicU64::new(0),
        }
    }

    pub fn count(&self) -> usize {
        self.counts.borrow().all
    }

    /// It also changes with each refusal.
    pub fn subscribe(&self) -> watch::Receiver<Counts> {
        self.counts.subscribe()
    }

    pub fn accept(self: &Arc<Self>, address: IpAddr) -> Option<Place> {
        let mut number = None;
        self.counts.send_modify(|counts| {
            let has_few = counts.by_address.get(&address).is_none_or(|count| *count < FEW_CONNECTIONS);
            let has_room = counts.all < CONNECTIONS_MAX && self.memory.has_room(CONNECTION_BYTES, Priority::High);
            if has_room || has_few && counts.all < WITH_FEW_CONNECTIONS_MAX {
                counts.all += 1;
                *counts.by_address.entry(address).or_default() += 1;
                counts.last_number += 1;
                number = Some(counts.last_number);
            } else if (self.refused_total.fetch_add(1, Ordering::Relaxed) + 1).is_power_of_two() {
                tracing::warn!(%address, connections = counts.all, "refusing connections; let clients share them");
            }
        });
        Some(Place {
            number: number?,
            connections: Arc::clone(self),
            address,
            _charge: self.memory.charge(CONNECTION_BYTES),
        })
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.connections.counts.send_modify(|counts| {
            counts.all -= 1;
            if let Some(count @ 2..) = counts.by_address.remove(&self.address) {
                counts.by_address.insert(self.address, count - 1);
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_that_has_taken_all_places_or_all_memory_keeps_no_other_out() {
        for (memory_bytes, expected) in [(1 << 30, CONNECTIONS_MAX), (100 * CONNECTION_BYTES, 100)] {
            let connections = Arc::new(Connections::new(Budget::new(memory_bytes)));
            let take_all =
                |host| std::iter::from_fn(|| connections.accept([10, 0, 0, host].into())).collect::<Vec<_>>();
            let leaked = take_all(1);
            assert_eq!(leaked.len(), expected);
            assert_eq!(take_all(2).len(), FEW_CONNECTIONS);
            drop(leaked);
            assert!(connections.counts.borrow().by_address.is_empty());
        }
    }
}
