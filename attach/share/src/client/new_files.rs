//! A file that this host has just created keeps its first writes and attributes here, so that they need one commit.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use holdfast_attach_fuse::tree::{Answer, Shown};
use holdfast_wire_share::file::{Attributes, BLOCK_BYTES, Change, DATA_BYTES_MAX, NewTime, Node, Query};

use super::Client;
use crate::file_queue::with_changes;
use crate::state::{Call, Work};

/// An archiver has closed a small file long before this, and other hosts hardly notice the delay.
const NEW_FOR: Duration = Duration::from_millis(100);
/// The bits of a mode that a change of the owner may clear.
const PRIVILEGES: u32 = 0o6000;

pub(super) type NewFiles = BTreeMap<Node, NewFile>;

#[derive(Debug)]
pub(super) struct NewFile {
    handle: u64,
    /// Those that it will have, apart from the time of the last change.
    attributes: Attributes,
    /// No write follows the time of modification in `attributes`.
    is_time_known: bool,
    until: Duration,
}

impl Client {
    pub(super) fn new_file_deadline(&self) -> Option<Duration> {
        self.new_files.values().map(|file| file.until).min()
    }

    pub(super) fn holds_writes(&self, node: Node) -> bool {
        self.new_files.get(&node).is_some_and(|file| file.attributes.size_bytes < DATA_BYTES_MAX as u64)
    }

    /// With an ACL, a new mode would change that too.
    pub(super) fn on_created(&mut self, handle: u64, attributes: Attributes) {
        let is_plain = self.cache.file(attributes.node).is_some_and(|file| !file.has_acl);
        if is_plain && attributes.size_bytes == 0 && self.handles_of[&attributes.node].len() == 1 {
            let file = NewFile { handle, attributes, is_time_known: true, until: self.now + NEW_FOR };
            self.new_files.insert(attributes.node, file);
        }
    }

    /// Any call but a write that has returned needs the server to know the file as it is.
    pub(super) fn on_call_about_file(&mut self, call: &Call, length: usize) {
        let Some(node) = call.file() else { return };
        let Some(file) = self.new_files.get_mut(&node) else { return };
        match call.work {
            Work::LateAttributes { .. } => {}
            Work::Write { offset: Some(offset) } if call.unique.is_none() => {
                file.attributes.size_bytes = file.attributes.size_bytes.max(offset + length as u64);
                file.attributes.blocks = file.attributes.size_bytes.next_multiple_of(BLOCK_BYTES.into()) / 512;
                file.is_time_known = false;
            }
            _ => self.end_new_file(node),
        }
    }

    /// Answers a query or a change of a new file's attributes, if that needs no server.
    pub(super) fn answer_for_new_file(&mut self, call: &Call) -> Option<Answer> {
        let node = call.file()?;
        let may_answer = self.now < self.cache.ends_at && self.may_write_behind(0);
        let file = self.new_files.get_mut(&node).filter(|_| may_answer)?;
        match call.work {
            Work::Query { query: Query::Attributes { .. }, .. } if file.is_time_known => {}
            Work::Change { change: Change::SetAttributes { new, .. }, .. }
                if new.size_bytes.is_none()
                    && ![new.accessed, new.modified].contains(&Some(NewTime::Now))
                    && (file.attributes.mode | new.mode.unwrap_or(0)) & PRIVILEGES == 0 =>
            {
                file.attributes = with_changes(file.attributes, &new);
                file.is_time_known |= new.modified.is_some();
                let late = Call::new(None, Some((file.handle, node)), Work::LateAttributes { new });
                self.add_call(late, Some(Bytes::new()));
            }
            _ => return None,
        }
        Some(Answer::Attributes(Shown { attributes: self.new_files[&node].attributes, is_cached: false }))
    }

    pub(super) fn end_new_file(&mut self, node: Node) {
        if self.new_files.remove(&node).is_some() {
            self.advance_file(node);
        }
    }

    /// Sends what waits of the files that are new at most until this time.
    pub(super) fn end_new_files(&mut self, until: Duration) {
        for (node, _) in self.new_files.extract_if(.., |_, file| file.until <= until).collect::<Vec<_>>() {
            self.advance_file(node);
        }
    }
}
