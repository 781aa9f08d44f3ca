//! Writes and appends.
//!
//! The record of a session has the number of its last durable write, so that one that arrives again is not repeated. A
//! repetition only harms another session's later change of the file, so the record is written before such a change.

use holdfast_wire_share::Errno;
use holdfast_wire_share::file::{Attributes, Change, DATA_BYTES_MAX, NewAttributes, Node};
use holdfast_wire_share::lease::Item;
use holdfast_wire_share::message::{Answer, NumberedWrite, Ticket};

use super::{Failed, Outcome, Server, checked};
use crate::record::Slot;
use crate::tree::Tree;

const SET_USER_ID: u32 = 0o4000;
const SET_GROUP_ID: u32 = 0o2000;
const GROUP_EXECUTES: u32 = 0o10;
/// The record of a session is written when it lags behind the writes to this many files.
const UNRECORDED_FILES_MAX: usize = 4096;

impl<T: Tree> Server<T> {
    pub(super) fn write(&mut self, index: usize, node: Node, offset: u64, data: &[u8]) -> Outcome {
        if data.len() > DATA_BYTES_MAX {
            return Ok(Err(Errno::INVAL));
        }
        self.commit_appends_to(node)?;
        self.begin_write(index, node)?;
        Ok(checked(self.tree.write(node, offset, data))?.map(|()| Answer::Done))
    }

    pub(super) fn write_once(&mut self, index: usize, write: &NumberedWrite) -> Outcome {
        let NumberedWrite { sequence, node, offset, .. } = *write;
        let writes = self.sessions[&index].writes;
        if sequence <= writes.last_sequence {
            // Only the last failure is known, so the writes before it count as failed too.
            let failure = writes.last_failure.filter(|(failed, _)| sequence <= *failed);
            return Ok(failure.map_or(Ok(Answer::Done), |(_, errno)| Err(errno)));
        }
        let mut result = self.write(index, node, offset, &write.data)?;
        for new in &write.attributes {
            let change = Change::SetAttributes { node, new: NewAttributes { size_bytes: None, ..*new } };
            result = checked(self.tree.change(&change))?.and(result);
        }
        if !write.attributes.is_empty() {
            self.batch.record.get_or_insert(index);
        }
        self.batch.numbered_writes.insert((index, node));
        let writes = &mut self.session_mut(index).writes;
        writes.last_sequence = sequence;
        if let Err(errno) = result {
            writes.last_failure = Some((sequence, errno));
        }
        Ok(result)
    }

    /// The data of the batch is durable.
    pub(super) fn on_writes_synced(&mut self) -> Result<(), Failed> {
        for (index, node) in std::mem::take(&mut self.batch.numbered_writes) {
            let Some(session) = self.sessions.get_mut(&index) else { continue };
            session.record.synced_writes = session.writes;
            session.unrecorded_files.insert(node);
            if session.unrecorded_files.len() >= UNRECORDED_FILES_MAX {
                self.write_record(index)?;
            }
        }
        for (index, slot, _) in std::mem::take(&mut self.batch.appends) {
            self.record_mut(index).slots[usize::from(slot)].appends_at = None;
            self.write_record(index)?;
        }
        Ok(())
    }

    /// To be called before this session changes the file.
    pub(super) fn record_other_writers(&mut self, index: usize, node: Node) -> Result<(), Failed> {
        let writers = self
            .sessions
            .iter()
            .filter(|(other, session)| **other != index && session.unrecorded_files.contains(&node));
        let writers: Vec<usize> = writers.map(|(other, _)| *other).collect();
        writers.into_iter().try_for_each(|other| self.write_record(other))
    }

    /// It is noted as done when its data is durable. Until then, the next server would cut it off again.
    pub(super) fn append(&mut self, index: usize, ticket: Ticket, node: Node, data: &[u8]) -> Outcome {
        let Attributes { size_bytes, mode, .. } = match checked(self.tree.attributes(node))? {
            Ok(attributes) if attributes.is_regular() && data.len() <= DATA_BYTES_MAX => attributes,
            other => return Ok(other.and(Err(Errno::INVAL))),
        };
        self.begin_write(index, node)?;
        // Before other writes, the kernel takes these rights from a program by itself.
        let privileges = mode & if mode & GROUP_EXECUTES == 0 { SET_USER_ID } else { SET_USER_ID | SET_GROUP_ID };
        if privileges != 0 {
            let new = NewAttributes { mode: Some(mode & !privileges), ..NewAttributes::default() };
            self.tree.change(&Change::SetAttributes { node, new })?;
        }
        let begun = Slot { sequence: ticket.sequence, node, appends_at: Some(size_bytes) };
        let former = std::mem::replace(&mut self.record_mut(index).slots[usize::from(ticket.slot)], begun);
        self.write_record(index)?;
        if let Err(errno) = checked(self.tree.write(node, size_bytes, data))? {
            self.cut_back(node, size_bytes)?;
            self.record_mut(index).slots[usize::from(ticket.slot)] = former;
            return self.write_record(index).map(|()| Err(errno));
        }
        self.batch.appends.push((index, ticket.slot, node));
        Ok(Ok(Answer::Done))
    }

    pub(super) fn cut_back(&mut self, node: Node, size_bytes: u64) -> Result<(), Failed> {
        if checked(self.tree.attributes(node))?.is_ok_and(|attributes| attributes.size_bytes > size_bytes) {
            let new = NewAttributes { size_bytes: Some(size_bytes), ..NewAttributes::default() };
            self.tree.change(&Change::SetAttributes { node, new })?;
        }
        Ok(())
    }

    /// Cutting an append off must not cut off anything else.
    pub(super) fn commit_appends_to(&mut self, node: Node) -> Result<(), Failed> {
        if self.batch.appends.iter().any(|(.., appended)| *appended == node) { self.commit() } else { Ok(()) }
    }

    fn begin_write(&mut self, index: usize, node: Node) -> Result<(), Failed> {
        self.batch.written.insert(node, index);
        self.on_changed(index, &[Item::File(node)]);
        self.record_other_writers(index, node)
    }
}
