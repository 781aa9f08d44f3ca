//! The way of a call to the server: behind the writes of its file, then to a slot or into the window.

use std::time::Duration;

use bytes::Bytes;
use holdfast_attach_fuse::tree::Answer;
use holdfast_wire_share::file::{Change, Node, Query, is_acl_name};
use holdfast_wire_share::lock::{Lock, LockKind, Owner};
use holdfast_wire_share::message::{Call as WireCall, NumberedWrite, Request, SLOTS, Ticket, WINDOW_BYTES};
use holdfast_wire_share::{Data, Errno};

use super::{Client, Progress, Sent};
use crate::state::{WRITE_SLOT, Work};

impl Client {
    /// Forgets how far the calls were, and lets them take their way again, in order.
    pub(super) fn start_again(&mut self) {
        let busy_slots = self.state.calls.values().filter_map(|call| Some(call.ticket?.slot)).collect();
        self.progress = Progress { busy_slots, is_starting: true, ..Progress::default() };
        // All are in their queues before one leaves, so that writes with one ticket leave together.
        let mut orders: Vec<u64> = self.state.calls.keys().copied().collect();
        orders.retain(|order| self.join_file_queue(*order).is_none());
        orders.into_iter().for_each(|order| self.dispatch(vec![order]));
        for node in self.progress.files.keys().copied().collect::<Vec<_>>() {
            self.advance_file(node);
        }
        // The server takes a write for a repetition if one with a higher number has arrived.
        let sequence = |group: &Vec<u64>| self.state.calls[&group[0]].ticket.map_or(u64::MAX, |ticket| ticket.sequence);
        self.progress.awaiting_window.make_contiguous().sort_by_key(sequence);
        self.progress.is_starting = false;
        self.send_waiting();
    }

    pub(super) fn enqueue(&mut self, order: u64) {
        match self.join_file_queue(order) {
            Some(node) => self.advance_file(node),
            None => self.dispatch(vec![order]),
        }
    }

    /// Fails a call that may be given up with `EINTR`, wherever it is. An answer to it is ignored.
    pub(super) fn withdraw(&mut self, order: u64) {
        let file = self.state.calls[&order].file();
        if let Some(queue) = file.and_then(|node| self.progress.files.get_mut(&node)) {
            queue.waiting.retain(|waiting| *waiting != order);
        }
        self.progress.awaiting_window.retain(|group| group[0] != order);
        self.progress.awaiting_slot.retain(|group| group[0] != order);
        self.progress.empty_reads.remove(&order);
        self.progress.awaiting_writes.remove(&order);
        if let Some(sent) = self.progress.sent.get_mut(&order) {
            sent.group.clear();
        }
        self.finish(order, Answer::Error(Errno::INTR));
        file.into_iter().for_each(|node| self.advance_file(node));
    }

    /// Returns the file, unless the call has no write to wait for.
    fn join_file_queue(&mut self, order: u64) -> Option<Node> {
        let call = &self.state.calls[&order];
        let node = call.file()?;
        let queue = match call.work {
            Work::Write { offset } => {
                let queue = self.progress.files.entry(node).or_default();
                let end_bytes = offset.map_or(0, |offset| offset + self.state.payloads[&order].len() as u64);
                queue.end_bytes = queue.end_bytes.max(end_bytes);
                queue.has_appends |= offset.is_none();
                queue
            }
            Work::LateAttributes { new } => {
                let queue = self.progress.files.entry(node).or_default();
                queue.late_attributes.push(new);
                queue
            }
            _ => self.progress.files.get_mut(&node)?,
        };
        queue.waiting.push_back(order);
        Some(node)
    }

    pub(super) fn advance_file(&mut self, node: Node) {
        while !self.holds_writes(node)
            && let Some(queue) = self.progress.files.get_mut(&node)
        {
            let group = queue.pop(&self.state, self.has_version_2);
            if queue.under_way == 0 {
                queue.forget_answered_writes(&self.state);
            }
            if queue.is_empty() {
                self.progress.files.remove(&node);
            }
            let Some(group) = group else { break };
            self.dispatch(group);
        }
    }

    /// Lets the calls go on that have no earlier write to wait for any more.
    pub(super) fn pass_answered_writes(&mut self) {
        while let Some(&order) = self.progress.awaiting_writes.first()
            && !self.has_earlier_write(order)
        {
            self.progress.awaiting_writes.remove(&order);
            self.dispatch(vec![order]);
        }
    }

    fn has_earlier_write(&self, order: u64) -> bool {
        self.state.payloads.first_key_value().is_some_and(|(first, _)| *first < order)
    }

    /// A rename and the release of a lock hand files over to other hosts. Calls about the locks of a file keep their order.
    fn must_await_writes(&self, order: u64) -> bool {
        let call = &self.state.calls[&order];
        let follows_release = || {
            self.progress.awaiting_writes.range(..order).any(|earlier| self.state.calls[earlier].file() == call.file())
        };
        let weakens = |lock: Lock| {
            let locks = call.file().and_then(|node| self.state.locks.get(&node.0));
            let is_weakened = |held: &Lock| {
                held.owner == lock.owner && (lock.kind == LockKind::Unlock || held.kind == LockKind::Write)
            };
            lock.kind != LockKind::Write
                && locks.is_some_and(|locks| locks.all().iter().any(|(_, held)| is_weakened(held)))
        };
        self.has_earlier_write(order)
            && match call.work {
                Work::Change { change: Change::Rename { .. }, .. } => true,
                Work::Lock { lock, .. } if weakens(lock) => true,
                Work::Lock { .. } | Work::TestLock { .. } if follows_release() => true,
                _ => self.lock_to_release(order).is_some(),
            }
    }

    /// The earlier writes of its file are answered. Without a server, what needs one waits for the next start.
    pub(super) fn dispatch(&mut self, group: Vec<u64>) {
        let order = group[0];
        // A granted lock may have ended with an earlier call.
        if !self.state.calls.contains_key(&order) {
            return;
        }
        if self.must_await_writes(order) {
            self.progress.awaiting_writes.insert(order);
            return self.end_new_files(Duration::MAX);
        }
        if let Some(lock) = self.lock_to_release(order) {
            return self.send_lock(order, lock, false);
        }
        if let Some(answer) = self.local_answer(order) {
            return self.finish(order, answer);
        }
        if let Some(result) = self.cached_answer(order) {
            return self.on_result(order, result);
        }
        let call = &self.state.calls[&order];
        match call.work {
            Work::DropPages { node, .. } => self.drop_pages(order, node),
            _ if !self.is_served => {}
            Work::Granted { node, version } => self.on_granted(order, node, version),
            _ if let Some(errno) = refusal_of_version_1(&call.work).filter(|_| !self.has_version_2) => {
                call.ticket.into_iter().for_each(|ticket| _ = self.progress.busy_slots.remove(&ticket.slot));
                self.finish(order, Answer::Error(errno));
            }
            _ if call.takes_lock() && call.is_interrupted => self.finish(order, Answer::Error(Errno::INTR)),
            Work::Lock { lock, waits } => self.send_lock(order, lock, waits),
            _ if call.needs_slot(self.has_version_2) && call.ticket.is_some() => self.send(group, false),
            _ if call.needs_slot(self.has_version_2) => self.progress.awaiting_slot.push_back(group),
            // It may wait for as long as a lock does.
            Work::TestLock { .. } => self.send(group, false),
            _ => self.progress.awaiting_window.push_back(group),
        }
        self.send_waiting();
    }

    pub(super) fn send_waiting(&mut self) {
        if self.progress.is_starting {
            return;
        }
        while self.progress.window_bytes < WINDOW_BYTES
            && let Some(group) = self.progress.awaiting_window.pop_front()
        {
            let first = &self.state.calls[&group[0]];
            if self.has_version_2 && first.is_write() && first.ticket.is_none() {
                self.give_ticket(&group, WRITE_SLOT);
            }
            self.send(group, true);
        }
        while !self.progress.awaiting_slot.is_empty()
            && let Some(slot) = (0..SLOTS as u8).find(|slot| !self.progress.busy_slots.contains(slot))
        {
            let group = self.progress.awaiting_slot.pop_front().expect("checked above");
            self.progress.busy_slots.insert(slot);
            self.give_ticket(&group, slot);
            self.send(group, false);
        }
    }

    fn give_ticket(&mut self, group: &[u64], slot: u8) {
        self.state.head.last_sequence += 1;
        let ticket = Some(Ticket { slot, sequence: self.state.head.last_sequence });
        group.iter().for_each(|order| self.state.calls.change(*order).expect("a group has calls").ticket = ticket);
    }

    /// What has to be unlocked before the call can go on. A close ends the locks of its process, and the last close those
    /// of the open file. `flock` gives up a lock before it takes another kind, or two readers that both want to write
    /// would wait for each other.
    fn lock_to_release(&self, order: u64) -> Option<Lock> {
        let call = &self.state.calls[&order];
        let (handle, node) = call.handle?;
        let is_released = |held: &Lock| match call.work {
            Work::Flush { owner } => held.owner == owner,
            Work::Release => self.state.handles[&handle].owners.contains(&held.owner),
            Work::Lock { lock, .. } => {
                lock.owner.is_flock && held.owner == lock.owner && ![held.kind, LockKind::Unlock].contains(&lock.kind)
            }
            _ => false,
        };
        let (_, held) = self.state.locks.get(&node.0)?.all().iter().find(|(_, held)| is_released(held))?;
        Some(Lock::whole_file(held.owner, LockKind::Unlock))
    }

    /// The answer to a call that needs no server.
    fn local_answer(&mut self, order: u64) -> Option<Answer> {
        let call = &self.state.calls[&order];
        let (number, node) = call.handle?;
        let Some(handle) = self.state.handles.get(&number) else {
            // The kernel has released the handle of an interrupted call.
            let is_unlock = matches!(call.work, Work::Lock { .. }) && !call.takes_lock();
            return (!call.is_write() && !is_unlock).then_some(Answer::Error(Errno::BADF));
        };
        let outcome = if handle.is_broken { Some(Errno::IO) } else { handle.sync_error };
        let error = match call.work {
            Work::Synchronize => {
                if handle.sync_error.is_some() && call.unique.is_some() {
                    let handle = self.state.handles.change(number).expect("found above");
                    handle.write_error = None;
                    handle.sync_error = None;
                }
                outcome
            }
            Work::Flush { owner } => {
                let writes = handle.flags.writes;
                self.forget_owner(node, owner);
                self.lock_processes.remove(&(node, owner));
                outcome.filter(|_| writes)
            }
            Work::Release => {
                self.close_handle(number);
                None
            }
            Work::Lock { lock, .. } if lock.kind == LockKind::Unlock && !self.state.locks.contains_key(&node.0) => None,
            Work::Lock { lock, .. } if lock.kind == LockKind::Unlock => return None,
            Work::Query { .. } | Work::Lock { .. } | Work::TestLock { .. } | Work::Granted { .. }
                if handle.is_broken =>
            {
                Some(Errno::IO)
            }
            _ => return None,
        };
        Some(error.map_or(Answer::Done, Answer::Error))
    }

    pub(super) fn forget_owner(&mut self, node: Node, owner: Owner) {
        for number in self.handles_of.get(&node).into_iter().flatten() {
            if self.state.handles[number].owners.contains(&owner) {
                self.state.handles.change(*number).expect("only handles are listed").owners.remove(&owner);
            }
        }
    }

    fn send_lock(&mut self, order: u64, lock: Lock, waits: bool) {
        if let Some(node) = self.state.calls[&order].file().filter(|_| self.is_served) {
            self.progress
                .sent
                .insert(order, Sent { group: vec![order], sent_at: self.now, window_bytes: 0, lock: Some(lock) });
            self.effects.requests.push(Request::Call { id: order, call: WireCall::Lock { node, lock, waits } });
        }
    }

    fn send(&mut self, group: Vec<u64>, counts_for_window: bool) {
        let id = group[0];
        let call = self.wire_call(&group);
        match call {
            WireCall::Open { node } => _ = self.reported_files.insert(node),
            WireCall::Change { change: Change::Remove { .. } | Change::Rename { .. }, .. } => {
                self.report_open_files();
                self.progress.removals.insert(id);
            }
            _ => {}
        }
        let window_bytes = if counts_for_window { call.weight() } else { 0 };
        self.progress.window_bytes += window_bytes;
        self.progress.sent.insert(id, Sent { group, sent_at: self.now, window_bytes, lock: None });
        self.effects.requests.push(Request::Call { id, call });
    }

    fn wire_call(&self, group: &[u64]) -> WireCall {
        let first = &self.state.calls[&group[0]];
        let node = first.file().unwrap_or_default();
        let ticket = || first.ticket.expect("it has a ticket by now");
        let data = || match group {
            [order] => Data(self.state.payloads[order].clone()),
            _ => Data(Bytes::from(
                group.iter().map(|order| &self.state.payloads[order][..]).collect::<Vec<_>>().concat(),
            )),
        };
        let numbered_write = |offset| {
            let attributes = self.state.late_attributes(group);
            WireCall::NumberedWrite(NumberedWrite {
                sequence: ticket().sequence,
                node,
                offset,
                data: data(),
                attributes,
            })
        };
        match first.work.clone() {
            Work::Query { query, .. } => WireCall::Query(query),
            Work::Change { change, .. } => WireCall::Change { ticket: ticket(), change },
            Work::Open => WireCall::Open { node },
            Work::Write { offset: Some(offset) } if self.has_version_2 => numbered_write(offset),
            Work::Write { offset: Some(offset) } => WireCall::Write { node, offset, data: data() },
            Work::Write { offset: None } => {
                WireCall::Change { ticket: ticket(), change: Change::Append { node, data: data() } }
            }
            Work::LateAttributes { .. } if ticket().slot == WRITE_SLOT => numbered_write(0),
            Work::LateAttributes { new } => {
                WireCall::Change { ticket: ticket(), change: Change::SetAttributes { node, new } }
            }
            Work::TestLock { lock } => WireCall::TestLock { node, lock },
            Work::Lock { .. }
            | Work::Synchronize
            | Work::Flush { .. }
            | Work::Release
            | Work::Granted { .. }
            | Work::DropPages { .. } => {
                unreachable!("these send locks, or nothing")
            }
        }
    }
}

/// The error for a call that a server of version 1 does not know.
fn refusal_of_version_1(work: &Work) -> Option<Errno> {
    match work {
        // The kernel then takes every file of this mount for one without holes.
        Work::Query { query: Query::Seek { .. }, .. } => Some(Errno::NOSYS),
        Work::Query { query: Query::Xattr { name, .. }, .. } if is_acl_name(name) => Some(Errno::NODATA),
        Work::Change { change: Change::CreateUnnamed { .. }, .. } => Some(Errno::OPNOTSUPP),
        _ => None,
    }
}
