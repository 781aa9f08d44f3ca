//! [`Shortage`]: the calls that wait because the disks below the share are full.
//!
//! A write that waits inside ext4 stops the whole share. So calls that need space wait here, and the headroom of the disks
//! is left to those that free some. A client sends no call about a file before its writes are answered, so the others can
//! pass.

use std::collections::{BTreeSet, VecDeque};

use holdfast_wire_share::file::Change;
use holdfast_wire_share::message::Call;

use super::{Connection, Work};

/// Changes without data that pass during one shortage. One that waits keeps its directory locked on its host.
pub const SMALL_CHANGES_MAX: u32 = 256;

#[derive(Default)]
pub(super) struct Shortage {
    /// In the order of their arrival.
    waiting: VecDeque<(Connection, Work)>,
    /// The connections in `waiting`.
    waiting_connections: BTreeSet<Connection>,
    small_changes: u32,
}

impl Shortage {
    /// Returns the work if it may run now, and keeps it otherwise.
    pub(super) fn admit(&mut self, connection: Connection, work: Work) -> Option<Work> {
        let has_waiting_calls = self.waiting_connections.contains(&connection);
        let must_wait = match &work {
            Work::Call { call: Call::Write { .. }, .. } => true,
            Work::Call { call: Call::Change { change, .. }, .. } => match change {
                Change::Append { .. } => true,
                Change::Remove { .. } => false,
                Change::SetAttributes { new, .. } if new.size_bytes == Some(0) => false,
                // It could replace a file by one whose data waits.
                Change::Rename { .. } if has_waiting_calls => true,
                _ => {
                    self.small_changes = self.small_changes.saturating_add(1);
                    self.small_changes > SMALL_CHANGES_MAX
                }
            },
            Work::Goodbye => has_waiting_calls,
            _ => false,
        };
        if !must_wait {
            return Some(work);
        }
        self.waiting.push_back((connection, work));
        self.waiting_connections.insert(connection);
        None
    }

    pub(super) fn on_closed(&mut self, connection: Connection) {
        if self.waiting_connections.remove(&connection) {
            self.waiting.retain(|(waiting, _)| *waiting != connection);
        }
    }

    /// Puts the calls that have waited before those in `queue`, which have arrived later.
    pub(super) fn end(mut self, queue: &mut VecDeque<(Connection, Work)>) {
        self.waiting.append(queue);
        *queue = self.waiting;
    }
}
