//! Answers of the server become replies to the kernel.

use holdfast_attach_fuse::tree::{Answer, OpenFlags, Opened, Shown};
use holdfast_wire_share::file::{Attributes, Change, Entry, Node, Query};
use holdfast_wire_share::lease::Item;
use holdfast_wire_share::lock::{Lock, LockKind};
use holdfast_wire_share::message::Answer as WireAnswer;
use holdfast_wire_share::{Data, Errno};

use super::{Client, KernelReply, Sent};
use crate::state::{Handle, Sequel, Work};

impl Client {
    pub(super) fn on_answer(&mut self, id: u64, result: Result<WireAnswer, Errno>) {
        let Some(Sent { group, window_bytes, lock, .. }) = self.progress.sent.remove(&id) else { return };
        self.progress.window_bytes -= window_bytes;
        self.progress.removals.remove(&id);
        if let Some(call) = self.state.calls.get(&id) {
            if let Some(ticket) = call.ticket {
                self.progress.busy_slots.remove(&ticket.slot);
            }
            match (call.handle, lock) {
                (Some((_, node)), _) if call.is_write() => self.on_written(node, &group, result.err()),
                (Some(handle), Some(lock)) => self.on_lock_answer(id, handle, lock, result),
                _ if call.is_read() && result == Ok(WireAnswer::Data(Data::default())) => {
                    _ = self.progress.empty_reads.insert(id)
                }
                _ => self.on_result(id, result),
            }
        }
        for order in std::mem::take(&mut self.progress.empty_reads) {
            if self.awaits_earlier_read(order) {
                self.progress.empty_reads.insert(order);
            } else {
                self.finish(order, Answer::Data(Data::default()));
            }
        }
        self.send_waiting();
    }

    /// The result comes from the server or from the cache, and is neither that of a write nor of a lock.
    pub(super) fn on_result(&mut self, order: u64, result: Result<WireAnswer, Errno>) {
        let outdated = match &result {
            Ok(WireAnswer::Attributes(attributes)) => {
                self.must_drop_pages(order, attributes).then_some(attributes.node)
            }
            _ => None,
        };
        let answer = match result {
            Ok(answer) => self.answer_of(order, answer),
            Err(errno) => self.refusal_of(order, errno),
        };
        match outdated {
            Some(node) => self.continue_as(order, Work::DropPages { node, then: Sequel::Reply(answer) }),
            None => self.finish(order, answer),
        }
    }

    fn must_drop_pages(&mut self, order: u64, attributes: &Attributes) -> bool {
        let has_same_permissions = self.pages.on_attributes(attributes);
        if self.on_checked(order, attributes) {
            return true;
        }
        let exposes_padding = self.pages.would_expose_padding(attributes);
        let call = &self.state.calls[&order];
        let shows_size = call.unique.is_some() && !matches!(call.work, Work::Open);
        let may_shrink =
            shows_size && self.pages.on_size_shown(attributes, !self.progress.files.contains_key(&attributes.node));
        match call.work {
            // The kernel writes no page back while it truncates, so a drop could wait for ever.
            Work::Change { change: Change::SetAttributes { new, .. }, .. } if new.size_bytes.is_some() => false,
            // The kernel takes any new time in this reply for its own doing, and keeps the pages.
            Work::Change { change: Change::SetAttributes { .. }, .. } => {
                exposes_padding || self.pages.is_unchecked(attributes.node)
            }
            // The drop would void new permissions, and a smaller size.
            Work::Query { .. } => exposes_padding && has_same_permissions && !may_shrink,
            // A recall may have voided the reply with which the kernel was to get the size.
            Work::Open if self.cache.is_contended_file(attributes.node) && !self.pages.are_right(attributes) => true,
            _ => exposes_padding,
        }
    }

    fn on_written(&mut self, node: Node, group: &[u64], error: Option<Errno>) {
        self.cache.remove(&Item::File(node));
        self.waits.on_write_answered();
        if error.is_some() && group.iter().any(|order| self.state.calls[order].unique.is_none()) {
            self.change_handles(node, |handle| {
                handle.write_error = error;
                handle.sync_error = error;
            });
        }
        for order in group {
            let call = self.state.calls.change(*order).expect("a group has calls");
            let appends = matches!(call.work, Work::Write { offset: None });
            if let Some(unique) = call.unique.take_if(|_| error.is_none()) {
                self.reply_to_write(unique, node, appends, self.state.payloads[order].len() as u32);
            }
            self.finish(*order, error.map_or(Answer::Done, Answer::Error));
        }
        self.progress.files.get_mut(&node).expect("a file with writes has a queue").under_way -= 1;
        self.pass_answered_writes();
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
        let had_lock = locks
            .all()
            .iter()
            .any(|(_, held)| held.owner == lock.owner && held.first <= lock.last && lock.first <= held.last);
        locks.set((), lock);
        if !locks.all().is_empty() {
            self.state.locks.insert(node.0, locks);
        }
        if !matches!(self.state.calls[&order].work, Work::Lock { lock: requested, .. } if requested == lock) {
            return self.dispatch(vec![order]);
        }
        let Some(attributes) = granted else { return self.finish(order, Answer::Done) };
        // Its request was given up, so nobody would release it. If it has replaced a lock, it stays until the close.
        if self.state.calls[&order].unique.is_none() && !had_lock {
            return self.continue_as(order, Work::Lock { lock: Lock { kind: LockKind::Unlock, ..lock }, waits: false });
        }
        self.state.handles.change(handle).into_iter().for_each(|handle| _ = handle.owners.insert(lock.owner));
        self.finish_locking(order, &attributes);
    }

    fn refusal_of(&mut self, order: u64, errno: Errno) -> Answer {
        match (&self.state.calls[&order].work, errno) {
            // Opening the file that another host has just created would skip the check of its permissions. The kernel
            // resolves the name again instead.
            (Work::Change { opens: Some(flags), .. }, Errno::EXIST) if !flags.is_exclusive => {
                Answer::Error(Errno::STALE)
            }
            (Work::Query { query: Query::Lookup { .. }, .. }, Errno::NOENT) => Answer::Missing,
            // Without leases, the kernel may have come by an outdated name, which it resolves again after `ESTALE`.
            _ if !self.has_version_2 => Answer::Error(errno),
            (Work::Query { query: Query::Attributes { node }, .. }, Errno::STALE) => match self.special_files.get(node)
            {
                Some(last) => {
                    Answer::Attributes(Shown { attributes: Attributes { links: 0, ..*last }, is_cached: false })
                }
                None => Answer::Error(errno),
            },
            (Work::Query { query: Query::Lookup { .. } | Query::ReadDirectory { .. }, .. }, Errno::STALE) => {
                Answer::Error(Errno::NOENT)
            }
            _ => Answer::Error(errno),
        }
    }

    fn answer_of(&mut self, order: u64, answer: WireAnswer) -> Answer {
        let call = &self.state.calls[&order];
        let unique = call.unique;
        let file = call.file();
        match (call.work.clone(), answer) {
            (Work::Change { opens: Some(flags), change }, WireAnswer::Attributes(attributes)) => {
                self.created(unique, flags, &change, attributes)
            }
            (Work::Open, WireAnswer::Attributes(attributes)) => {
                Answer::Opened(self.opened(unique.expect("an open is withdrawn, not given up"), &attributes))
            }
            (
                Work::Query { query: Query::Lookup { .. }, .. }
                | Work::Change { change: Change::Create { .. } | Change::Link { .. }, .. },
                WireAnswer::Attributes(attributes),
            ) => Answer::Entry(self.shown_by_name(attributes)),
            (_, WireAnswer::Attributes(attributes)) => Answer::Attributes(self.shown(attributes)),
            (Work::Query { size_max: Some(0), .. }, WireAnswer::Data(data)) => Answer::Length(data.len() as u32),
            (Work::Query { size_max: Some(size_max), .. }, WireAnswer::Data(data))
                if data.len() > size_max as usize =>
            {
                Answer::Error(Errno::RANGE)
            }
            (_, WireAnswer::Data(data)) => Answer::Data(data),
            (Work::Query { query: Query::ReadDirectory { with_attributes, .. }, .. }, WireAnswer::Entries(entries)) => {
                self.listed(entries, with_attributes)
            }
            (_, WireAnswer::Entries(_)) => Answer::Error(Errno::IO),
            (_, WireAnswer::Usage(usage)) => Answer::Usage(usage),
            (_, WireAnswer::Offset(offset)) => Answer::Offset(offset),
            (_, WireAnswer::Conflict(lock)) => {
                let local = |(node, lock): (Node, Lock)| {
                    Some(Answer::LocalConflict(lock, *self.lock_processes.get(&(node, lock.owner))?))
                };
                file.zip(lock).and_then(local).unwrap_or(Answer::Conflict(lock))
            }
            (_, WireAnswer::Done) => Answer::Done,
        }
    }

    /// Without a request, which was given up, the file is closed again.
    fn created(&mut self, unique: Option<u64>, flags: OpenFlags, change: &Change, attributes: Attributes) -> Answer {
        let handle = unique.unwrap_or_default();
        self.open_handle(handle, Handle::new(attributes.node, flags));
        self.reported_files.insert(attributes.node);
        // If the file existed, a close of it may have passed this call.
        self.unreported_files.insert(attributes.node);
        if unique.is_none() {
            self.close_handle(handle);
            return Answer::Done;
        }
        self.pages.on_attributes(&attributes);
        self.expect_recall(&attributes);
        self.on_created(handle, attributes);
        // The kernel takes one link from a file without a name.
        let links = attributes.links + u32::from(matches!(change, Change::CreateUnnamed { .. }));
        let opened = Opened { handle, is_direct: flags.appends, keeps_pages: false };
        Answer::Created(self.shown(Attributes { links, ..attributes }), opened)
    }

    fn opened(&mut self, handle: u64, attributes: &Attributes) -> Opened {
        self.expect_recall(attributes);
        let keeps_pages = self.keeps_pages(handle, attributes);
        Opened { handle, is_direct: self.state.handles[&handle].flags.appends, keeps_pages }
    }

    fn listed(&mut self, mut entries: Vec<Entry>, with_attributes: bool) -> Answer {
        let mut uncached = Vec::new();
        for entry in &mut entries {
            // The kernel then resolves this name by itself.
            entry.attributes.take_if(|attributes| self.pages.would_expose_padding(attributes));
            let Some(attributes) = &mut entry.attributes else { continue };
            self.pages.on_attributes(attributes);
            let shown = self.shown_by_name(*attributes);
            *attributes = shown.attributes;
            uncached.extend((!shown.is_cached).then_some(attributes.node));
        }
        Answer::Entries { entries, with_attributes, uncached }
    }

    /// A query by name has not waited for the appends to the file. The notification makes the kernel keep its own size.
    fn shown_by_name(&mut self, attributes: Attributes) -> Shown {
        if self.progress.files.get(&attributes.node).is_some_and(|queue| queue.has_appends) {
            self.effects.early_replies.push(KernelReply::new(0, Answer::ExpireAttributes(attributes.node)));
        }
        self.shown(attributes)
    }

    fn shown(&mut self, attributes: Attributes) -> Shown {
        let node = attributes.node;
        if !attributes.is_regular() {
            self.special_files.put(node, attributes);
        }
        // The server has not seen the writes that wait here. With its size, the kernel would cut them off its cache.
        if let Some(queue) = self.progress.files.get(&node) {
            return Shown { attributes: queue.predict(attributes), is_cached: false };
        }
        let is_leased = self.cache.has(&attributes) && !self.cache.is_contended_file(node);
        Shown { attributes, is_cached: is_leased || !self.has_version_2 }
    }
}
