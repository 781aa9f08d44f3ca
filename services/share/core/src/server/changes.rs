//! The changes of names and attributes, which take effect exactly once.
//!
//! A change that fails has no effect and is not noted. If its answer is lost, it is simply tried again.

use holdfast_wire_share::file::{
    Attributes, Change, NewAttributes, NewFile, Node, Query, RenameTarget, XATTR_BYTES_MAX, creation, file_type,
    is_xattr_name,
};
use holdfast_wire_share::lease::Item;
use holdfast_wire_share::message::{Answer, Reply, Ticket};
use holdfast_wire_share::{Errno, Name};

use super::{Effect, Failed, Outcome, Server, checked};
use crate::bugs;
use crate::record::{Intent, Slot};
use crate::tree::Tree;

/// The right to read and to write, in the lowest three bits of a mode.
const READ_AND_WRITE: u32 = 0o6;
/// In a directory with this bit, a kernel may refuse to open another user's file with `O_CREAT`.
const STICKY: u32 = 0o1000;

impl<T: Tree> Server<T> {
    /// What this change would make outdated.
    pub(super) fn items_of(&mut self, change: &Change) -> Result<Vec<Item>, Failed> {
        let mut items = Vec::from_iter(change.file().map(Item::File));
        for (parent, name) in change.names() {
            items.extend([Item::Name(parent, name.clone()), Item::File(parent)]);
            items.extend(checked(self.tree.lookup(parent, name))?.map(|file| Item::File(file.node)));
        }
        Ok(items)
    }

    pub(super) fn change(&mut self, index: usize, ticket: Ticket, change: &Change, items: &[Item]) -> Outcome {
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
        let result = match change {
            Change::Append { node, data } => return self.append(index, ticket, *node, data),
            // If the server dies before it has noted this file, the next one removes it.
            Change::CreateUnnamed { parent, file } => {
                checked(self.tree.create_kept(*parent, file))?.inspect(|node| self.hidden_links.insert(*node))
            }
            Change::Create { parent, name, file } => match self.make_change(index, ticket, change, items)? {
                Err(Errno::EXIST) if let Some(node) = self.file_to_open(*parent, name, file) => {
                    if file.mode & creation::TRUNCATES == 0 {
                        Ok(node)
                    } else {
                        let new = NewAttributes { size_bytes: Some(0), ..NewAttributes::default() };
                        self.make_change(index, ticket, &Change::SetAttributes { node, new }, &[Item::File(node)])?
                    }
                }
                result => result,
            },
            _ => self.make_change(index, ticket, change, items)?,
        };
        let record = self.record_mut(index);
        let was_begun = record.begun.take().is_some();
        if let Ok(node) = result {
            record.slots[usize::from(ticket.slot)] = Slot { sequence: ticket.sequence, node, appends_at: None };
        }
        if was_begun || result.is_ok() {
            self.write_record(index)?;
        }
        checked(result.and_then(|node| self.answer_of(index, change, node)))
    }

    /// Notes that the change is begun, and makes it. Returns the file that it has created, or that it names.
    fn make_change(
        &mut self,
        index: usize,
        ticket: Ticket,
        change: &Change,
        items: &[Item],
    ) -> Result<Result<Node, Errno>, Failed> {
        if let Some(node) = change.file() {
            self.commit_appends_to(node)?;
            self.record_other_writers(index, node)?;
        }
        let intent = match checked(self.prepare(index, change))? {
            Ok(intent) => intent,
            Err(errno) => return Ok(Err(errno)),
        };
        let is_one_step = matches!(intent, Intent::Name { .. });
        if !bugs::SHARE_CHANGE_NOT_NOTED.is_planted() {
            self.record_mut(index).begun = Some((ticket, intent));
            self.write_record(index)?;
        }
        let result = checked(self.tree.change(change))?;
        if result.is_ok() || !is_one_step {
            self.on_changed(index, items);
            self.report_own_change(index, items);
        }
        match (change, result) {
            (_, Err(errno)) => return Ok(Err(errno)),
            (Change::Create { parent, name, .. }, _) => return Ok(Ok(self.tree.lookup(*parent, name)?.node)),
            (Change::Link { node, .. }, _) => self.release_link(*node)?,
            _ => {}
        }
        Ok(Ok(change.file().unwrap_or_default()))
    }

    fn report_own_change(&mut self, index: usize, items: &[Item]) {
        let Some(connection) = self.sessions[&index].leases.connection else { return };
        self.effects.push(Effect::Reply(connection, Reply::Changed { items: items.to_vec() }));
        // Its own lease would keep the hidden link of a file that it has removed.
        for node in items.iter().filter_map(Item::node) {
            if self.hidden_links.contains(node) && self.session_mut(index).leases.end_file(node) {
                self.recall(index, vec![Item::File(node)]);
            }
        }
    }

    /// The file that another host has created since the kernel found the name missing. The kernel checks no permission
    /// on a file that it takes for new, and the server does not know all groups of the user.
    fn file_to_open(&mut self, parent: Node, name: &Name, new: &NewFile) -> Option<Node> {
        if new.mode & creation::OPENS_EXISTING == 0 {
            return None;
        }
        let file = self.tree.lookup(parent, name).ok().filter(Attributes::is_regular)?;
        let rights = if file.user == new.user {
            file.mode >> 6
        } else if self.tree.has_acl(file.node).ok()? || self.tree.attributes(parent).ok()?.mode & STICKY != 0 {
            0
        } else if file.group == new.group {
            file.mode >> 3
        } else {
            file.mode >> 3 & file.mode
        };
        (rights & READ_AND_WRITE == READ_AND_WRITE).then_some(file.node)
    }

    /// Checks the conditions of a change, and keeps a file that would lose its last name.
    fn prepare(&mut self, index: usize, change: &Change) -> Result<Intent, Errno> {
        let of_name = |parent: &Node, name: &Name, before| Intent::Name { parent: *parent, name: name.clone(), before };
        match change {
            Change::Create { parent, name, .. } | Change::Link { parent, name, .. } => {
                if self.named(*parent, name)?.is_some() {
                    return Err(Errno::EXIST);
                }
                let linked = change.file().map(|node| self.tree.attributes(node)).transpose()?;
                if linked.is_some_and(|attributes| self.is_out_of_reach(index, attributes)) {
                    return Err(Errno::NOENT);
                }
                Ok(of_name(parent, name, None))
            }
            Change::Remove { parent, name, .. } => {
                let removed = self.tree.lookup(*parent, name)?;
                self.keep_if_needed(index, change, &removed)?;
                Ok(of_name(parent, name, Some(removed.node)))
            }
            Change::Rename { parent, name, new_parent, new_name, target } => {
                let moved = self.tree.lookup(*parent, name)?;
                if let Some(replaced) = self.named(*new_parent, new_name)?.filter(|_| *target == RenameTarget::Replace)
                {
                    self.keep_if_needed(index, change, &replaced)?;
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
            Change::Append { .. } | Change::CreateUnnamed { .. } => unreachable!("these have no intent"),
        }
    }

    pub(super) fn named(&mut self, parent: Node, name: &Name) -> Result<Option<Attributes>, Errno> {
        match self.tree.lookup(parent, name) {
            Err(Errno::NOENT) => Ok(None),
            result => result.map(Some),
        }
    }

    /// The answer to a change that has taken effect, now or before. `created` is the file that it has created.
    fn answer_of(&mut self, index: usize, change: &Change, created: Node) -> Result<Answer, Errno> {
        let (node, mode) = match change {
            Change::Create { file, .. } | Change::CreateUnnamed { file, .. } => {
                if file.is_open {
                    self.session_mut(index).open_files.insert(created);
                }
                (created, file.type_and_permissions())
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
