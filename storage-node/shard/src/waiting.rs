//! Writes that wait at a volume's leader: paused for a snapshot, or until consensus accepts them.
//!
//! Not here: requests that wait for others which they overlap; these are in the admission. The memory for all waiting
//! writes is counted for the whole node, see [`Core::has_memory_for`](crate::core::Core::has_memory_for).

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use holdfast_storage_node_replica::LogCommand;
use holdfast_types::block::Operation;
use holdfast_types::id::SnapshotId;
use holdfast_types::log::Position;
use holdfast_types::time::Timestamp;
use holdfast_wire_protocol::session::{Epoch, Session, Stamp};

use crate::bugs;
use crate::core::ClientId;

/// Memory of a waiting request besides its data; an upper bound for its record and its entries in maps.
const REQUEST_BYTES: usize = 512;
/// Writes of a volume are paused for one snapshot no longer than this, however often a longer pause is requested. Twice
/// the longest pause that the control API may request at a time, and far below the time after which a client's kernel
/// reports a hung task.
pub(crate) const PAUSE_MAX: Duration = Duration::from_secs(10);

pub(crate) fn operation_bytes(operation: &Operation) -> usize {
    let data_bytes = match operation {
        Operation::Write { data, .. } => data.len(),
        Operation::Read { .. } | Operation::Flush | Operation::WriteZeroes { .. } | Operation::Discard { .. } => 0,
    };
    REQUEST_BYTES + data_bytes
}

pub(crate) struct PausedWrite {
    pub(crate) client: ClientId,
    pub(crate) stamp: Stamp,
    pub(crate) seen: Position,
    pub(crate) operation: Operation,
}

/// Writes that arrived while a snapshot is about to be taken, possibly together with snapshots of other volumes.
pub(crate) struct WritePause {
    /// The snapshot that the writes are paused for.
    pub(crate) snapshot: SnapshotId,
    until: Timestamp,
    /// Upper limit for `until`, however often the pause is extended.
    until_max: Timestamp,
    /// In the order of their session. A write that is sent again replaces the former one.
    writes: BTreeMap<(Epoch, Session, u64), PausedWrite>,
    bytes: usize,
}

impl WritePause {
    pub(crate) fn new(snapshot: SnapshotId, now: Timestamp, within: Duration) -> WritePause {
        let until_max = now + PAUSE_MAX;
        WritePause { snapshot, until: until_max.min(now + within), until_max, writes: BTreeMap::new(), bytes: 0 }
    }

    pub(crate) fn until(&self) -> Timestamp {
        self.until
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn extend(&mut self, now: Timestamp, within: Duration) {
        let endless = bugs::PAUSE_WITHOUT_LIMIT.is_planted();
        self.until = if endless { now + within } else { self.until_max.min(now + within) };
    }

    pub(crate) fn push(&mut self, write: PausedWrite) {
        let key = (write.stamp.epoch, write.stamp.session, write.stamp.sequence);
        self.bytes += operation_bytes(&write.operation);
        if let Some(former) = self.writes.insert(key, write) {
            self.bytes -= operation_bytes(&former.operation);
        }
    }

    pub(crate) fn forget(&mut self, client: ClientId) {
        self.writes.retain(|_, write| write.client != client);
        self.bytes = self.writes.values().map(|write| operation_bytes(&write.operation)).sum();
    }

    pub(crate) fn into_writes(self) -> impl Iterator<Item = PausedWrite> {
        self.writes.into_values()
    }
}

/// Proposals that consensus could not accept yet, in order; `P` identifies the requester.
pub(crate) struct Backlog<P> {
    proposals: VecDeque<(LogCommand, P)>,
    bytes: usize,
}

impl<P> Default for Backlog<P> {
    fn default() -> Backlog<P> {
        Backlog { proposals: VecDeque::new(), bytes: 0 }
    }
}

impl<P> Backlog<P> {
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn push_back(&mut self, command: LogCommand, proposal: P) {
        self.bytes += command_bytes(&command);
        self.proposals.push_back((command, proposal));
    }

    pub(crate) fn push_front(&mut self, command: LogCommand, proposal: P) {
        self.bytes += command_bytes(&command);
        self.proposals.push_front((command, proposal));
    }

    pub(crate) fn front(&self) -> Option<&LogCommand> {
        self.proposals.front().map(|(command, _)| command)
    }

    /// Removes the front, of which the caller has proposed the command.
    pub(crate) fn remove_front(&mut self) -> P {
        let (command, proposal) = self.proposals.pop_front().expect("the caller has its command");
        self.bytes -= command_bytes(&command);
        proposal
    }

    pub(crate) fn proposals(&self) -> impl Iterator<Item = &P> {
        self.proposals.iter().map(|(_, proposal)| proposal)
    }

    pub(crate) fn take(&mut self) -> impl Iterator<Item = P> + use<P> {
        std::mem::take(self).proposals.into_iter().map(|(_, proposal)| proposal)
    }
}

fn command_bytes(command: &LogCommand) -> usize {
    REQUEST_BYTES + command.header.len() + command.payload.len()
}
