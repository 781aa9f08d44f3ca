//! [`Budget`]: the memory of a server, and how much of it each keyspace and connection has.
//!
//! No part has a fixed share. It may grow only while it has at most a multiple of what is still free. So one alone can have
//! most of the memory, greedy ones end with equal amounts, and some is always left for the next one.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use holdfast_wire_etcd::Error;
use tokio::time::Instant;

/// A message up to this length counts as a part of its call, so that locks and elections go on when memory is short.
pub(crate) const SHORT_BYTES_MAX: usize = 4096;
/// Enough for one short call, such as the one that frees memory.
const CONNECTION_BYTES_MIN: usize = 16 << 10;
pub(crate) const ROOM_CHECKED_EVERY: Duration = Duration::from_millis(100);

#[derive(Clone)]
pub(crate) struct Budget(Arc<Account>);

struct Account {
    used: AtomicUsize,
    shortages: AtomicU64,
    /// That of the server.
    limit: usize,
    owner: Owner,
}

/// With the budget that is charged too.
enum Owner {
    Server,
    Keyspace(Budget),
    Connection(Budget),
}

/// Each gets memory when those before it get none any more, so that work which has begun can end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Priority {
    LongRequest,
    LongResponse,
    /// Connections, calls, short messages, watchers and leases.
    High,
}

/// Counts until it is dropped.
pub(crate) struct Charge {
    budget: Budget,
    bytes: usize,
}

struct Guarded<G> {
    bytes: Bytes,
    _guard: G,
}

impl Budget {
    pub fn new(limit: usize) -> Budget {
        Budget::of(Owner::Server, limit)
    }

    pub fn for_keyspace(&self) -> Budget {
        Budget::of(Owner::Keyspace(self.clone()), self.limit())
    }

    pub fn for_connection(&self) -> Budget {
        Budget::of(Owner::Connection(self.clone()), self.limit())
    }

    pub fn used(&self) -> usize {
        self.0.used.load(Ordering::Relaxed)
    }

    /// That of the server.
    pub fn limit(&self) -> usize {
        self.0.limit
    }

    /// How often the server was short of memory, or this connection has reached its share.
    pub fn shortages(&self) -> u64 {
        self.with_wholes().map(|budget| budget.0.shortages.load(Ordering::Relaxed)).sum()
    }

    /// Whether nothing else refers to it.
    pub fn is_abandoned(&self) -> bool {
        Arc::strong_count(&self.0) == 1
    }

    pub fn has_room(&self, bytes: usize, priority: Priority) -> bool {
        self.lets_grow(0, bytes, priority)
    }

    /// For memory that is in use already, or that cannot be refused.
    pub fn charge(&self, bytes: usize) -> Charge {
        let mut charge = Charge { budget: self.clone(), bytes: 0 };
        charge.set(bytes);
        charge
    }

    pub fn try_charge(&self, bytes: usize, priority: Priority) -> Result<Charge, Error> {
        let mut charge = self.charge(0);
        charge.try_set(bytes, priority).map(|()| charge)
    }

    /// For a caller that was just refused.
    pub async fn wait_for_room(&self, bytes: usize, priority: Priority, deadline: Instant) -> Result<Charge, Error> {
        while Instant::now() < deadline {
            tokio::time::sleep(ROOM_CHECKED_EVERY).await;
            if let Ok(charge) = self.try_charge(bytes, priority) {
                return Ok(charge);
            }
        }
        Err(Error::NoMemory)
    }

    fn of(owner: Owner, limit: usize) -> Budget {
        Budget(Arc::new(Account { used: AtomicUsize::new(0), shortages: AtomicU64::new(0), limit, owner }))
    }

    /// A connection is judged without the charge that grows, so that it can have one response of any allowed length.
    fn lets_grow(&self, charged: usize, further: usize, priority: Priority) -> bool {
        let is_connection = matches!(self.0.owner, Owner::Connection(_));
        if is_connection && priority == Priority::High && self.used() + further <= CONNECTION_BYTES_MIN {
            return true;
        }
        let server = self.with_wholes().last().unwrap_or(self);
        let free = self.limit().saturating_sub(server.used() + further);
        let refuses = |budget: &&Budget| match budget.0.owner {
            Owner::Server => budget.used() + further > self.limit(),
            Owner::Keyspace(_) => budget.used() + further > priority.keyspace_bytes_max(free),
            Owner::Connection(_) => budget.used().saturating_sub(charged) > priority.connection_bytes_max(free),
        };
        let Some(refusing) = self.with_wholes().filter(refuses).last() else { return true };
        let short = if matches!(refusing.0.owner, Owner::Connection(_)) { refusing } else { server };
        short.0.shortages.fetch_add(1, Ordering::Relaxed);
        false
    }

    fn with_wholes(&self) -> impl Iterator<Item = &Budget> {
        std::iter::successors(Some(self), |budget| match &budget.0.owner {
            Owner::Server => None,
            Owner::Keyspace(whole) | Owner::Connection(whole) => Some(whole),
        })
    }
}

impl Priority {
    pub fn of_request(bytes: usize) -> Priority {
        if bytes <= SHORT_BYTES_MAX { Priority::High } else { Priority::LongRequest }
    }

    fn keyspace_bytes_max(self, free: usize) -> usize {
        free.saturating_mul(match self {
            Priority::LongRequest => 4,
            Priority::LongResponse => 8,
            Priority::High => 32,
        })
    }

    fn connection_bytes_max(self, free: usize) -> usize {
        match self {
            Priority::LongRequest => free / 4,
            Priority::LongResponse => free / 2,
            Priority::High => free.saturating_mul(8),
        }
    }
}

impl Charge {
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn set(&mut self, bytes: usize) {
        let difference = bytes.wrapping_sub(std::mem::replace(&mut self.bytes, bytes));
        if difference != 0 {
            self.budget.with_wholes().for_each(|budget| _ = budget.0.used.fetch_add(difference, Ordering::Relaxed));
        }
    }

    pub fn try_set_if_long(&mut self, bytes: usize, priority: Priority) -> Result<(), Error> {
        if bytes > SHORT_BYTES_MAX {
            return self.try_set(bytes, priority);
        }
        self.set(bytes);
        Ok(())
    }

    /// If it fails, the charge stays as it was.
    pub fn try_set(&mut self, bytes: usize, priority: Priority) -> Result<(), Error> {
        let former = self.bytes;
        if bytes > former && !self.budget.lets_grow(former, bytes - former, priority) {
            return Err(Error::NoMemory);
        }
        self.set(bytes);
        // Another thread may have found the same room.
        if bytes > former + SHORT_BYTES_MAX && !self.budget.lets_grow(bytes, 0, priority) {
            self.set(former);
            return Err(Error::NoMemory);
        }
        Ok(())
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.set(0);
    }
}

impl<G> AsRef<[u8]> for Guarded<G> {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// The guard, such as a [`Charge`], is dropped with the last slice of the bytes.
pub(crate) fn guarded(bytes: impl Into<Bytes>, guard: impl Send + 'static) -> Bytes {
    Bytes::from_owner(Guarded { bytes: bytes.into(), _guard: guard })
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    fn take_all(budget: &Budget, priority: Priority) -> Vec<Charge> {
        std::iter::from_fn(|| budget.try_charge(MIB, priority).ok()).collect()
    }

    #[test]
    fn a_greedy_connection_and_a_greedy_keyspace_leave_room_for_others() {
        let server = Budget::new(900 * MIB);
        let keyspace = server.for_keyspace();
        let _of_connection = take_all(&keyspace.for_connection(), Priority::LongResponse);
        assert_eq!(server.used(), 300 * MIB);
        assert_eq!(server.shortages(), 0);
        assert!(keyspace.for_connection().has_room(500 * MIB, Priority::LongResponse));
        let _of_keyspace = take_all(&keyspace, Priority::LongResponse);
        assert_eq!(server.used(), 800 * MIB);
        assert_eq!(server.shortages(), 1);
        assert!(keyspace.for_connection().has_room(70 * MIB, Priority::High));
        assert!(server.for_keyspace().for_connection().has_room(80 * MIB, Priority::LongRequest));
    }

    #[test]
    fn greedy_keyspaces_end_with_equal_parts_whichever_came_first() {
        let server = Budget::new(900 * MIB);
        let keyspaces = [server.for_keyspace(), server.for_keyspace()];
        let mut charges = [Vec::new(), Vec::new()];
        for turn in 0..2000 {
            charges[turn % 2].pop();
            charges[turn % 2].extend(take_all(&keyspaces[turn % 2], Priority::LongRequest));
        }
        assert!(charges.iter().all(|own| own.len().abs_diff(400) <= 4), "{} MiB", charges[0].len());
        drop(charges);
        assert_eq!(server.used(), 0);
    }

    #[test]
    fn a_connection_can_make_one_short_call_even_beyond_the_limit() {
        let keyspace = Budget::new(MIB).for_keyspace();
        let _leases = keyspace.charge(2 * MIB);
        assert!(keyspace.for_connection().try_charge(CONNECTION_BYTES_MIN, Priority::High).is_ok());
        assert!(!keyspace.for_connection().has_room(CONNECTION_BYTES_MIN + 1, Priority::High));
    }
}
