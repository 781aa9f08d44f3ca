//! Answers of the server become replies to the kernel.

use holdfast_attach_fuse::tree::{Answer, Opened, Shown};
use holdfast_wire_share::Errno;
use holdfast_wire_share::file::{Attributes, Change, Entry, Node, Query};
use holdfast_wire_share::lock::{Lock, LockKind};
use holdfast_wire_share::message::Answer as WireAnswer;

use super::{Client, Sent};
use crate::state::{Handle, Work};

impl Client {
    pub(super) fn on_answer(&mut self, id: u64, result: Result<WireAnswer, Errno>) {
        let Some(Sent { group, window_bytes, lock }) = self.progress.sent.remove(&id) else { return };
        self.progress.window_bytes -= window_bytes;
        if let Some(call) = self.state.calls.get(&id) {
            if let Some(ticket) = call.ticket {
                self.progress.busy_slots.remove(&ticket.slot);
            }
            match (&call.work, call.handle, lock) {
                (Work::Write { .. }, Some((_, node)), _) => self.on_written(node, &group, result.err()),
                (_, Some(handle), Some(lock)) => self.on_lock_answer(id, handle, lock, result),
                _ => {
                    let answer = self.answer_of(id, result).unwrap_or_else(Answer::Error);
                    self.finish(id, answer);
                }
            }
        }
        self.send_waiting();
    }

    fn on_written(&mut self, node: Node, group: &[u64], error: Option<Errno>) {
        if error.is_some() && group.iter().any(|order| self.state.calls[order].unique.is_none()) {
            self.change_handles(node, |handle| (handle.write_error, handle.sync_error) = (error, error));
        }
        for order in group {
            let length = self.state.payloads[order].len() as u32;
            self.finish(*order, error.map_or(Answer::Length(length), Answer::Error));
        }
        self.progress.files.get_mut(&node).expect("a file with writes has a queue").under_way -= 1;
        self.advance_file(node);
    }

    fn on_lock_answer(
        &mut self,
        order: u64,
        (handle, node): (u64, Node),
        lock: Lock,
        result: Result<WireAnswer, Errno>,
    ) {
        // The server does not refuse an unlock.
        let granted = match result {
            _ if lock.kind == LockKind::Unlock => None,
            Ok(WireAnswer::Attributes(attributes)) => Some(attributes),
            other => return self.finish(order, Answer::Error(other.err().unwrap_or(Errno::IO))),
        };
        let mut locks = self.state.locks.remove(node.0).unwrap_or_default();
        locks.set((), lock);
        if !locks.all().is_empty() {
            self.state.locks.insert(node.0, locks);
        }
        if !matches!(self.state.calls[&order].work, Work::Lock { lock: requested, .. } if requested == lock) {
            return self.dispatch(vec![order]);
        }
        let Some(attributes) = granted else { return self.finish(order, Answer::Done) };
        self.state.handles.change(handle).into_iter().for_each(|handle| _ = handle.owners.insert(lock.owner));
        self.finish_locking(order, &attributes);
    }

    fn answer_of(&mut self, order: u64, result: Result<WireAnswer, Errno>) -> Result<Answer, Errno> {
        let call = &self.state.calls[&order];
        let handle = call.unique.expect("only writes return early");
        Ok(match (call.work.clone(), result) {
            // Opening the file that another host has just created would skip the check of its permissions. The kernel
            // resolves the name again instead.
            (Work::Change { opens: Some(flags), .. }, Err(Errno::EXIST)) if !flags.is_exclusive => {
                return Err(Errno::STALE);
            }
            (_, Err(errno)) => return Err(errno),
            (Work::Change { opens: Some(flags), .. }, Ok(WireAnswer::Attributes(attributes))) => {
                self.open_handle(handle, Handle::new(attributes.node, flags));
                Answer::Created(self.shown(attributes), Opened { handle, is_direct: flags.appends, keeps_pages: false })
            }
            (Work::Open, Ok(WireAnswer::Attributes(attributes))) => Answer::Opened(self.opened(handle, &attributes)),
            (
                Work::Query { query: Query::Lookup { .. }, .. }
                | Work::Change { change: Change::Create { .. } | Change::Link { .. }, .. },
                Ok(WireAnswer::Attributes(attributes)),
            ) => Answer::Entry(self.shown(attributes)),
            (_, Ok(WireAnswer::Attributes(attributes))) => Answer::Attributes(self.shown(attributes)),
            (Work::Query { size_max: Some(0), .. }, Ok(WireAnswer::Data(data))) => Answer::Length(data.len() as u32),
            (Work::Query { size_max: Some(size_max), .. }, Ok(WireAnswer::Data(data)))
                if data.len() > size_max as usize =>
            {
                return Err(Errno::RANGE);
            }
            (_, Ok(WireAnswer::Data(data))) => Answer::Data(data),
            (
                Work::Query { query: Query::ReadDirectory { with_attributes, .. }, .. },
                Ok(WireAnswer::Entries(entries)),
            ) => self.listed(entries, with_attributes),
            (_, Ok(WireAnswer::Entries(_))) => return Err(Errno::IO),
            (_, Ok(WireAnswer::Usage(usage))) => Answer::Usage(usage),
            (_, Ok(WireAnswer::Conflict(lock))) => Answer::Conflict(lock),
            (_, Ok(WireAnswer::Done)) => Answer::Done,
        })
    }

    fn opened(&mut self, handle: u64, attributes: &Attributes) -> Opened {
        let keeps_pages = self.keeps_pages(handle, attributes);
        Opened { handle, is_direct: self.state.handles[&handle].flags.appends, keeps_pages }
    }

    fn listed(&self, mut entries: Vec<Entry>, with_attributes: bool) -> Answer {
        let mut uncached = Vec::new();
        for attributes in entries.iter_mut().filter_map(|entry| entry.attributes.as_mut()) {
            let shown = self.shown(*attributes);
            *attributes = shown.attributes;
            uncached.extend((!shown.is_cached).then_some(attributes.node));
        }
        Answer::Entries { entries, with_attributes, uncached }
    }

    /// The server has not seen the writes that wait here. With its size, the kernel would cut them off its cache.
    fn shown(&self, mut attributes: Attributes) -> Shown {
        let queue = self.progress.files.get(&attributes.node);
        attributes.size_bytes = attributes.size_bytes.max(queue.map_or(0, |queue| queue.end_bytes));
        Shown { attributes, is_cached: queue.is_none() }
    }
}
