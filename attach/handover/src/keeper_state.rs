//! [`KeeperState`]: what the agent knows of its keeper, and when a keeper has to get all devices again.
//!
//! The driver owns the socket and waits for the answer to each request. It reports when the connection begins and ends,
//! and when an answer is late. A *restore* starts a keeper or connects to one, and sends it every device with its note.
//!
//! Invariants:
//! 1. After a lost connection or a late answer, a restore is due until one has succeeded or there is nothing to keep.
//! 2. No request is sent while an answer is outstanding, which would be taken for the wrong request's.
//! 3. Devices wait to be released only while the keeper is late.

use std::collections::BTreeSet;
use std::time::Duration;

use holdfast_types::id::VolumeId;
use holdfast_types::time::Timestamp;

use crate::bugs;

/// Interval between attempts to reach or start a keeper for devices that have none.
pub const KEEPER_RETRY: Duration = Duration::from_secs(1);

#[derive(Clone, Debug)]
pub struct KeeperState {
    /// The keeper is managed externally, and restarted there. Never changes.
    is_external: bool,
    connection: Connection,
    /// Devices that a late keeper still has to close.
    unsent_drops: BTreeSet<VolumeId>,
    /// When to restore; `None` while the keeper has everything, is late, or is not needed.
    restore_at: Option<Timestamp>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Connection {
    Closed,
    Ready,
    /// The keeper has not answered the last request in time. The connection stays, because the keeper's devices belong
    /// to it.
    Late,
}

impl KeeperState {
    pub fn new(is_external: bool) -> KeeperState {
        KeeperState { is_external, connection: Connection::Closed, unsent_drops: BTreeSet::new(), restore_at: None }
    }

    pub fn is_external(&self) -> bool {
        self.is_external
    }

    /// Whether the answer to the last request is outstanding; no other one may be sent then.
    pub fn is_late(&self) -> bool {
        self.connection == Connection::Late
    }

    /// Whether every device would outlive the agent. A keeper that the agent starts is not needed without devices.
    pub fn has_keeper(&self) -> bool {
        self.restore_at.is_none() && (self.connection == Connection::Ready || !self.is_external)
    }

    /// When [`KeeperState::take_restore_due`] has to be called.
    pub fn deadline(&self) -> Option<Timestamp> {
        self.restore_at
    }

    /// The agent has started, and no keeper listens.
    pub fn on_absent(&mut self) {
        assert_eq!(self.connection, Connection::Closed);
        if self.is_external {
            self.restore_soon();
        }
        self.assert_invariants();
    }

    pub fn on_connected(&mut self) {
        assert_eq!(self.connection, Connection::Closed, "there is one connection at a time");
        self.connection = Connection::Ready;
        self.assert_invariants();
    }

    /// The answer to a request has not arrived in time.
    pub fn on_unanswered(&mut self) {
        assert_eq!(self.connection, Connection::Ready, "only a keeper that is ready gets a request");
        self.connection = Connection::Late;
        self.assert_invariants();
    }

    /// That answer has arrived. Returns the devices that were closed meanwhile: report each of them again.
    #[must_use]
    pub fn on_late_answer(&mut self) -> BTreeSet<VolumeId> {
        assert_eq!(self.connection, Connection::Late, "any other message ends the connection");
        self.connection = Connection::Ready;
        // Notes may have changed meanwhile.
        self.restore_soon();
        let unsent_drops = std::mem::take(&mut self.unsent_drops);
        self.assert_invariants();
        unsent_drops
    }

    /// The connection has ended, in whichever way.
    pub fn on_lost(&mut self) {
        assert_ne!(self.connection, Connection::Closed, "a connection ends once");
        if !(self.is_late() && bugs::HUNG_KEEPER_NOT_REPLACED.is_planted()) {
            self.restore_soon();
        }
        self.connection = Connection::Closed;
        // The next keeper never receives these devices.
        self.unsent_drops.clear();
        self.assert_invariants();
    }

    /// The agent has closed a device. Returns whether to ask the keeper now to close it too.
    #[must_use]
    pub fn on_device_closed(&mut self, volume: VolumeId) -> bool {
        if self.is_late() {
            self.unsent_drops.insert(volume);
        }
        self.assert_invariants();
        self.connection == Connection::Ready
    }

    pub fn on_restore_failed(&mut self, now: Timestamp) {
        // Also if the failure was the loss of a connection: a keeper that ends at once must not be started without pause.
        self.restore_at = Some(now + KEEPER_RETRY);
        self.assert_invariants();
    }

    /// Whether to restore now; a failure has to be reported. An externally managed keeper is connected to even without
    /// devices, so that the status can report whether it runs.
    ///
    /// Panics before the [`KeeperState::deadline`].
    #[must_use]
    pub fn take_restore_due(&mut self, now: Timestamp, has_devices: bool) -> bool {
        assert!(self.restore_at.is_some_and(|at| at <= now), "no restore is due");
        self.restore_at = None;
        self.assert_invariants();
        has_devices || self.is_external
    }

    /// At once, unless the last attempt has just failed.
    fn restore_soon(&mut self) {
        self.restore_at.get_or_insert(Timestamp::ZERO);
    }

    fn assert_invariants(&self) {
        assert!(self.unsent_drops.is_empty() || self.is_late(), "only a late keeper is asked later");
    }
}

#[cfg(test)]
mod tests;
