//! Writes, and the changes that take effect exactly once.
//!
//! A change that fails has no effect and is not noted. If its answer is lost, it is simply tried again.

use holdfast_wire_share::file::{
    Attributes, Change, DATA_BYTES_MAX, NewAttributes, Node, Query, RenameTarget, XATTR_BYTES_MAX, file_type,
    is_xattr_name,
};
use holdfast_wire_share::message::{Answer, Ticket};
use holdfast_wire_share::{Errno, Name};

use super::{Failed, Server, checked};
use crate::bugs;
use crate::record::{Intent, Slot};
use crate::tree::Tree;

const SET_USER_ID: u32 = 0o4000;
const SET_GROUP_ID: u32 = 0o2000;
const GROUP_EXECUTES: u32 = 0o10;

/// The answer, or the end of the server.
type Outcome = Result<Result<Answer, Errno>, Failed>;

impl<T: Tree> Server<T> {
    pub(super) fn write(&mut self, index: usize, node: Node, offset: u64, data: &[u8]) -> Outcome {
        if data.len() > DATA_BYTES_MAX {
            return Ok(Err(Errno::INVAL));
        }
        self.commit_appends_to(node)?;
        self.batch.written.insert(node, index);
        Ok(checked(self.tree.write(node, offset, data))?.map(|()| Answer::Done))
    }

    pub(super) fn change(&mut self, index: usize, ticket: Ticket, change: &Change) -> Outcome {
        let Some(slot) = self.record_mut(index).slots.get(usize::from(ticket.slot)).copied() else {
            return Ok(Err(Errno::INVAL));
        };
        if ticket.sequence < slot.sequence.max(1) || slot.appends_at.is_some() {
            return Ok(Err(Errno::INVAL));
        }
        if ticket.sequence == slot.sequence {
            self.write_record(index)?;
            return checked(self.answer_of(index, change, slot.node));
        }
        if let Change::Append { node, data } = change {
            return self.append(index, ticket, *node, data);
        }
        if let Some(node) = change.file() {
            self.commit_appends_to(node)?;
        }
        let intent = match checked(self.prepare(change))? {
            Ok(intent) => intent,
            Err(errno) => return Ok(Err(errno)),
        };
        if !bugs::SHARE_CHANGE_NOT_NOTED.is_planted() {
            self.record_mut(index).begun = Some((ticket, intent));
            self.write_record(index)?;
        }
        let result = checked(self.tree.change(change))?;
        let node = match (change, result) {
            (Change::Create { parent, name, .. }, Ok(())) => self.tree.lookup(*parent, name)?.node,
            _ => Node::default(),
        };
        let record = self.record_mut(index);
        record.begun = None;
        if result.is_ok() {
            record.slots[usize::from(ticket.slot)] = Slot { sequence: ticket.sequence, node, appends_at: None };
        }
        self.write_record(index)?;
        checked(result.and_then(|()| self.answer_of(index, change, node)))
    }

    /// It is noted as done when its data is durable. Until then, the next server would cut it off again.
    fn append(&mut self, index: usize, ticket: Ticket, node: Node, data: &[u8]) -> Outcome {
        let Attributes { size_bytes, mode, .. } = match checked(self.tree.attributes(node))? {
            Ok(attributes) if attributes.is_regular() && data.len() <= DATA_BYTES_MAX => attributes,
            other => return Ok(other.and(Err(Errno::INVAL))),
        };
        // Before other writes, the kernel takes these rights from a program by itself.
        let privileges = mode & if mode & GROUP_EXECUTES == 0 { SET_USER_ID } else { SET_USER_ID | SET_GROUP_ID };
        if privileges != 0 {
            let new = NewAttributes { mode: Some(mode & !privileges), ..NewAttributes::default() };
            self.tree.change(&Change::SetAttributes { node, new })?;
        }
        let begun = Slot { sequence: ticket.sequence, node, appends_at: Some(size_bytes) };
        let former = std::mem::replace(&mut self.record_mut(index).slots[usize::from(ticket.slot)], begun);
        self.write_record(index)?;
        self.batch.written.insert(node, index);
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
    fn commit_appends_to(&mut self, node: Node) -> Result<(), Failed> {
        if self.batch.appends.iter().any(|(.., appended)| *appended == node) { self.commit() } else { Ok(()) }
    }

    /// Checks the conditions of a change, and keeps a file that would lose its last name.
    fn prepare(&mut self, change: &Change) -> Result<Intent, Errno> {
        let of_name = |parent: &Node, name: &Name, before| Intent::Name { parent: *parent, name: name.clone(), before };
        match change {
            Change::Create { parent, name, .. } | Change::Link { parent, name, .. } => {
                if self.named(*parent, name)?.is_some() {
                    return Err(Errno::EXIST);
                }
                let linked = change.file().map(|node| self.tree.attributes(node)).transpose()?;
                if linked.is_some_and(|attributes| self.visible(attributes).links == 0) {
                    return Err(Errno::NOENT);
                }
                Ok(of_name(parent, name, None))
            }
            Change::Remove { parent, name, .. } => {
                let removed = self.tree.lookup(*parent, name)?;
                self.keep_if_needed(&removed)?;
                Ok(of_name(parent, name, Some(removed.node)))
            }
            Change::Rename { parent, name, new_parent, new_name, target } => {
                let moved = self.tree.lookup(*parent, name)?;
                if let Some(replaced) = self.named(*new_parent, new_name)?.filter(|_| *target == RenameTarget::Replace)
                {
                    self.keep_if_needed(&replaced)?;
                }
                Ok(of_name(parent, name, Some(moved.node)))
            }
            Change::SetXattr { name, .. } if !is_xattr_name(name) => Err(Errno::OPNOTSUPP),
            Change::SetXattr { value: Some(value), .. } if value.len() > XATTR_BYTES_MAX => Err(Errno::TOOBIG),
            Change::SetXattr { node, name, must_exist: Some(must_exist), .. } => {
                match (self.tree.query(&Query::Xattr { node: *node, name: name.clone() }), must_exist) {
                    (Ok(_), true) | (Err(Errno::NODATA), false) => Ok(Intent::Repeat(change.clone())),
                    (Ok(_), false) => Err(Errno::EXIST),
                    (Err(errno), _) => Err(errno),
                }
            }
            Change::SetXattr { .. } | Change::SetAttributes { .. } | Change::Allocate { .. } => {
                Ok(Intent::Repeat(change.clone()))
            }
            Change::Append { .. } => unreachable!("an append is noted in its slot"),
        }
    }

    pub(super) fn named(&mut self, parent: Node, name: &Name) -> Result<Option<Attributes>, Errno> {
        match self.tree.lookup(parent, name) {
            Err(Errno::NOENT) => Ok(None),
            result => result.map(Some),
        }
    }

    fn keep_if_needed(&mut self, file: &Attributes) -> Result<(), Errno> {
        if file.is_regular() && file.links == 1 && self.is_needed(file.node) {
            self.tree.keep(file.node)?;
            self.kept.insert(file.node);
        }
        Ok(())
    }

    /// The answer to a change that has taken effect, now or before. `created` is the file that it has created.
    fn answer_of(&mut self, index: usize, change: &Change, created: Node) -> Result<Answer, Errno> {
        let (node, mode) = match change {
            Change::Create { file, .. } => {
                if file.is_open {
                    self.sessions.get_mut(&index).expect("the caller has a session").open_files.insert(created);
                }
                (created, file.mode)
            }
            Change::Link { node, .. } | Change::SetAttributes { node, .. } => (*node, file_type::REGULAR),
            _ => return Ok(Answer::Done),
        };
        match self.tree.attributes(node) {
            // Another host has removed it since the first answer was lost.
            Err(Errno::STALE) => Ok(Answer::Attributes(Attributes { node, mode, ..Attributes::default() })),
            result => result.map(|attributes| Answer::Attributes(self.visible(attributes))),
        }
    }
}
