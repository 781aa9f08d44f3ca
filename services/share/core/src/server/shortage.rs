//! [`Shortage`]: the calls that wait because the disks below the share are full.
//!
//! A write that waits inside ext4 stops the whole share. So calls that need space wait here, and the headroom of the disks
//! is left to those that free some. A client sends no call about a file before its writes are answered, so the others can
//! pass.

use std::collections::{BTreeSet, VecDeque};

use holdfast_wire_share::file::{Attributes, Change, Node};
use holdfast_wire_share::message::{Call, NumberedWrite};

use super::{Connection, Work};
use crate::tree::Tree;

/// Changes without data that pass during one shortage. One that waits keeps its directory locked on its host.
pub const SMALL_CHANGES_MAX: u32 = 256;

#[derive(Default)]
pub(super) struct Shortage {
    /// In the order of their arrival.
    waiting: VecDeque<(Connection, Work)>,
    /// The files that have writes in `waiting`.
    written_files: BTreeSet<(Connection, Node)>,
    small_changes: u32,
}

impl Shortage {
    /// Returns the work if it may run now, and keeps it otherwise.
    pub(super) fn admit(&mut self, tree: &mut impl Tree, connection: Connection, work: Work) -> Option<Work> {
        let must_wait = match &work {
            Work::Call {
                call:
                    Call::Write { node, .. }
                    | Call::NumberedWrite(NumberedWrite { node, .. })
                    | Call::Change { change: Change::Append { node, .. }, .. },
                ..
            } => {
                self.written_files.insert((connection, *node));
                true
            }
            Work::Call { call: Call::Change { change, .. }, .. } => self.must_change_wait(tree, connection, change),
            Work::Goodbye => self.waiting.iter().any(|(waiting, _)| *waiting == connection),
            _ => false,
        };
        if !must_wait {
            return Some(work);
        }
        self.waiting.push_back((connection, work));
        None
    }

    fn must_change_wait(&mut self, tree: &mut impl Tree, connection: Connection, change: &Change) -> bool {
        let has_waiting_writes = |file: Attributes| self.written_files.contains(&(connection, file.node));
        match change {
            Change::Remove { .. } => false,
            Change::SetAttributes { new, .. } if new.size_bytes == Some(0) => false,
            // It could replace a complete file by this one.
            Change::Rename { parent, name, .. } if tree.lookup(*parent, name).is_ok_and(has_waiting_writes) => true,
            _ => {
                self.small_changes = self.small_changes.saturating_add(1);
                self.small_changes > SMALL_CHANGES_MAX
            }
        }
    }

    pub(super) fn on_closed(&mut self, connection: Connection) {
        self.waiting.retain(|(waiting, _)| *waiting != connection);
        self.written_files.retain(|(writer, _)| *writer != connection);
    }

    /// Puts the calls that have waited before those in `queue`, which have arrived later.
    pub(super) fn end(mut self, queue: &mut VecDeque<(Connection, Work)>) {
        self.waiting.append(queue);
        *queue = self.waiting;
    }
}
