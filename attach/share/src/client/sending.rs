//! The way of a call to the server: behind the writes of its file, then to a slot or into the window.

use bytes::Bytes;
use holdfast_attach_fuse::tree::Answer;
use holdfast_wire_share::file::{Change, Node};
use holdfast_wire_share::lock::{Lock, LockKind, Owner};
use holdfast_wire_share::message::{Call as WireCall, Request, SLOTS, Ticket, WINDOW_BYTES};
use holdfast_wire_share::{Data, Errno};

use super::{Client, Progress, Sent};
use crate::state::Work;

impl Client {
    /// Forgets how far the calls were, and lets them take their way again, in order.
    pub(super) fn start_again(&mut self) {
        let busy_slots = self.state.calls.values().filter_map(|call| Some(call.ticket?.slot)).collect();
        self.progress = Progress { busy_slots, ..Progress::default() };
        // All are in their queues before one leaves, so that appends with one ticket leave together.
        for order in self.state.calls.keys().copied().collect::<Vec<_>>() {
            if self.join_file_queue(order).is_none() {
                self.dispatch(vec![order]);
            }
        }
        for node in self.progress.files.keys().copied().collect::<Vec<_>>() {
            self.advance_file(node);
        }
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
                queue
            }
            _ => self.progress.files.get_mut(&node)?,
        };
        queue.waiting.push_back(order);
        Some(node)
    }

    pub(super) fn advance_file(&mut self, node: Node) {
        while let Some(group) = self.progress.files.get_mut(&node).and_then(|queue| queue.pop(&self.state)) {
            self.dispatch(group);
        }
        if self.progress.files.get(&node).is_some_and(|queue| queue.is_empty()) {
            self.progress.files.remove(&node);
        }
    }

    /// The earlier writes of its file are answered. Without a server, what needs one waits for the next start.
    pub(super) fn dispatch(&mut self, group: Vec<u64>) {
        let order = group[0];
        if let Some(lock) = self.lock_to_release(order) {
            return self.send_lock(order, lock, false);
        }
        if let Some(answer) = self.local_answer(order) {
            return self.finish(order, answer);
        }
        let call = &self.state.calls[&order];
        match call.work {
            Work::DropPages { node, version } => self.drop_pages(order, node, version),
            _ if !self.is_served => {}
            Work::Lock { .. } if call.is_interrupted => self.finish(order, Answer::Error(Errno::INTR)),
            Work::Lock { lock, waits } => self.send_lock(order, lock, waits),
            Work::Change { .. } | Work::Write { offset: None } if call.ticket.is_some() => self.send(group, false),
            Work::Change { .. } | Work::Write { offset: None } => self.progress.awaiting_slot.push_back(group),
            // It may wait for as long as a lock does.
            Work::TestLock { .. } => self.send(group, false),
            _ => self.progress.awaiting_window.push_back(group),
        }
        self.send_waiting();
    }

    pub(super) fn send_waiting(&mut self) {
        while self.progress.window_bytes < WINDOW_BYTES
            && let Some(group) = self.progress.awaiting_window.pop_front()
        {
            self.send(group, true);
        }
        while !self.progress.awaiting_slot.is_empty()
            && let Some(slot) = (0..SLOTS as u8).find(|slot| !self.progress.busy_slots.contains(slot))
        {
            let group = self.progress.awaiting_slot.pop_front().expect("checked above");
            self.progress.busy_slots.insert(slot);
            self.state.head.last_sequence += 1;
            let ticket = Some(Ticket { slot, sequence: self.state.head.last_sequence });
            group.iter().for_each(|order| self.state.calls.change(*order).expect("a group has calls").ticket = ticket);
            self.send(group, false);
        }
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
            return (!matches!(call.work, Work::Write { .. })).then_some(Answer::Error(Errno::BADF));
        };
        let outcome = if handle.is_broken { Some(Errno::IO) } else { handle.sync_error };
        let error = match call.work {
            Work::Synchronize => {
                if handle.sync_error.is_some() {
                    let handle = self.state.handles.change(number).expect("found above");
                    (handle.write_error, handle.sync_error) = (None, None);
                }
                outcome
            }
            Work::Flush { owner } => {
                let writes = handle.flags.writes;
                self.forget_owner(node, owner);
                outcome.filter(|_| writes)
            }
            Work::Release => {
                self.close_handle(number);
                None
            }
            Work::Lock { lock, .. } if lock.kind == LockKind::Unlock && !self.state.locks.contains_key(&node.0) => None,
            Work::Lock { lock, .. } if lock.kind == LockKind::Unlock => return None,
            Work::Query { .. } | Work::Lock { .. } | Work::TestLock { .. } | Work::DropPages { .. }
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
            self.progress.sent.insert(order, Sent { group: vec![order], window_bytes: 0, lock: Some(lock) });
            self.effects.requests.push(Request::Call { id: order, call: WireCall::Lock { node, lock, waits } });
        }
    }

    fn send(&mut self, group: Vec<u64>, counts_for_window: bool) {
        let (id, first) = (group[0], &self.state.calls[&group[0]]);
        let (node, ticket) = (first.file().unwrap_or_default(), || first.ticket.expect("a change has a ticket by now"));
        let data = || match &group[..] {
            [order] => Data(self.state.payloads[order].clone()),
            _ => Data(Bytes::from(
                group.iter().map(|order| &self.state.payloads[order][..]).collect::<Vec<_>>().concat(),
            )),
        };
        let call = match first.work.clone() {
            Work::Query { query, .. } => WireCall::Query(query),
            Work::Change { change, .. } => WireCall::Change { ticket: ticket(), change },
            Work::Open => WireCall::Open { node },
            Work::Write { offset: Some(offset) } => WireCall::Write { node, offset, data: data() },
            Work::Write { offset: None } => {
                WireCall::Change { ticket: ticket(), change: Change::Append { node, data: data() } }
            }
            Work::TestLock { lock } => WireCall::TestLock { node, lock },
            Work::Lock { .. } | Work::Synchronize | Work::Flush { .. } | Work::Release | Work::DropPages { .. } => {
                unreachable!("these send locks, or nothing")
            }
        };
        let window_bytes = if counts_for_window { call.weight() } else { 0 };
        self.progress.window_bytes += window_bytes;
        self.progress.sent.insert(id, Sent { group, window_bytes, lock: None });
        self.effects.requests.push(Request::Call { id, call });
    }
}
