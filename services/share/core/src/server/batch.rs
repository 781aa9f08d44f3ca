//! The course of a batch: its calls are carried out, one commit makes them durable, and their answers leave.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_wire_share::Errno;
use holdfast_wire_share::file::{BLOCK_BYTES, Node};
use holdfast_wire_share::lease::Item;
use holdfast_wire_share::message::{Answer, Call, Reply};

use super::{Connection, Effect, Failed, Server, Work};
use crate::bugs;
use crate::tree::{Commit as _, Tree};

/// A batch ends at this weight of calls, because queries wait for it.
const BATCH_BYTES: usize = 8 << 20;
/// The most files that one batch writes to: each stays open until its end.
const BATCH_FILES_MAX: usize = 256;
/// More space than the unanswered writes of a host can take.
const ALLOWANCE_BYTES_MAX: u64 = 1 << 30;
/// The last space is in no allowance: directories and extents need some too.
const UNPROMISED_BYTES: u64 = 1 << 20;

/// What is not durable yet.
#[derive(Default)]
pub(super) struct Batch {
    /// The files that were written to, each with the last session that did.
    pub written: BTreeMap<Node, usize>,
    /// The same with every session, for numbered writes.
    pub numbered_writes: BTreeSet<(usize, Node)>,
    /// The session, the slot and the file of each append, in order.
    pub appends: Vec<(usize, u8, Node)>,
    /// The record that was written last.
    pub record: Option<usize>,
    pub changed: BTreeSet<Item>,
    /// What follows the commit, before the held answers.
    pub effects: Vec<Effect>,
    is_committing: bool,
}

impl<T: Tree> Server<T> {
    /// Whether [`Server::run_batch`] has work, and may be called.
    pub fn has_work(&self) -> bool {
        let is_due = self.hidden_links.may_release() || self.has_silent_session || self.needs_upkeep;
        !self.is_committing() && (is_due || !self.queue.is_empty())
    }

    /// Whether the server waits for [`Server::on_committed`].
    pub fn is_committing(&self) -> bool {
        self.batch.is_committing
    }

    /// Carries out some of what waits. If it returns a commit, the caller runs that.
    ///
    /// # Errors
    /// The tree has failed.
    pub fn run_batch(&mut self) -> Result<Option<T::Commit>, Failed> {
        assert!(!self.is_committing(), "the tree must not change during a commit");
        self.release_unneeded_links()?;
        let mut bytes = 0;
        while bytes < BATCH_BYTES
            && self.batch.written.len() < BATCH_FILES_MAX
            && let Some((connection, work)) = self.queue.pop_front()
        {
            let admitted = match &mut self.shortage {
                Some(shortage) => shortage.admit(&mut self.tree, connection, work),
                None => Some(work),
            };
            let Some(work) = admitted else { continue };
            if let Work::Call { call, .. } = &work {
                bytes += call.weight();
            }
            self.run(connection, work)?;
        }
        if std::mem::take(&mut self.has_silent_session) {
            self.answer_all_waiters()?;
        }
        if std::mem::take(&mut self.needs_upkeep) {
            self.record_locked_files()?;
        }
        if bugs::SHARE_ANSWERS_BEFORE_COMMIT.is_planted() {
            self.finish_batch()?;
        }
        self.next_commit()
    }

    /// A batch with appends needs a second commit, which this returns.
    ///
    /// # Errors
    /// The tree has failed.
    pub fn on_committed(&mut self, result: Result<(), Errno>) -> Result<Option<T::Commit>, Failed> {
        result?;
        self.on_writes_synced()?;
        self.next_commit()
    }

    /// Commits in this thread.
    pub(super) fn commit(&mut self) -> Result<(), Failed> {
        assert!(!self.is_committing(), "the tree must not change during a commit");
        let mut next = self.next_commit()?;
        while let Some(commit) = next {
            next = self.on_committed(commit.run())?;
        }
        Ok(())
    }

    /// The answer leaves after the commit.
    pub(super) fn answer(&mut self, connection: Connection, id: u64, result: Result<Answer, Errno>) {
        self.batch.effects.push(Effect::Reply(connection, Reply::Answer { id, result }));
    }

    fn run(&mut self, connection: Connection, work: Work) -> Result<(), Failed> {
        let index = self.connections.get(&connection).copied();
        match (work, index) {
            (Work::Hello(hello), _) => self.on_hello(connection, hello)?,
            (_, None) => {}
            (Work::Resumed, Some(index)) => self.on_resumed(index)?,
            (Work::Goodbye, Some(index)) => {
                self.end_session(index)?;
                self.answer_all_waiters()?;
            }
            (Work::Cancel { id }, Some(index)) => self.on_cancel(connection, index, id),
            (Work::Doubt { id, errno }, Some(index)) => {
                self.write_record(index)?;
                self.answer(connection, id, Err(errno));
            }
            (Work::Call { id, call }, Some(index)) => self.run_call(connection, index, id, &call)?,
        }
        Ok(())
    }

    fn run_call(&mut self, connection: Connection, index: usize, id: u64, call: &Call) -> Result<(), Failed> {
        let mut items = Vec::new();
        let result = match call {
            Call::Lock { .. } | Call::TestLock { .. } => return self.on_lock(connection, index, id, call),
            Call::Query(_) | Call::Open { .. } => unreachable!("these wait for no batch"),
            _ if self.sessions[&index].is_read_only => Err(Errno::ROFS),
            Call::Write { node, offset, data } => {
                items.push(Item::File(*node));
                self.write(index, *node, *offset, data)?
            }
            Call::NumberedWrite(write) => {
                items.push(Item::File(write.node));
                self.write_once(index, write)?
            }
            Call::Change { ticket, change } => {
                items = self.items_of(change)?;
                self.change(index, *ticket, change, &items)?
            }
        };
        if result == Err(Errno::STALE) {
            self.write_record(index)?;
        }
        self.answer_change(connection, index, id, call, result, items);
        Ok(())
    }

    fn next_commit(&mut self) -> Result<Option<T::Commit>, Failed> {
        self.batch.is_committing = self.batch.record.is_some() || !self.batch.written.is_empty();
        if !self.batch.is_committing {
            self.finish_batch()?;
            return Ok(None);
        }
        let written = std::mem::take(&mut self.batch.written);
        // Other hosts notice by the time of a file that their cached pages are outdated.
        let needs_time = |node| {
            self.sessions
                .iter()
                .any(|(index, session)| written.get(&node) != Some(index) && session.may_have_open(node))
        };
        Ok(Some(self.tree.prepare_commit(self.batch.record.take(), &needs_time)?))
    }

    fn finish_batch(&mut self) -> Result<(), Failed> {
        self.batch.changed.clear();
        self.divide_space()?;
        self.effects.append(&mut self.batch.effects);
        self.on_answers_durable();
        Ok(())
    }

    /// Gives each host an allowance for writes that return early, so that a full share fails the write and not the close.
    fn divide_space(&mut self) -> Result<(), Failed> {
        let Some(usage) = self.usage()? else { return Ok(()) };
        self.hidden_links.on_usage(&usage, self.shortage.is_some());
        let available_bytes = (usage.available_blocks * u64::from(BLOCK_BYTES)).saturating_sub(UNPROMISED_BYTES);
        let part_bytes = available_bytes / (2 * self.connections.len().max(1) as u64);
        // A power of two changes seldom.
        let bytes = part_bytes.min(ALLOWANCE_BYTES_MAX).checked_ilog2().map_or(0, |exponent| 1 << exponent);
        for session in self.sessions.values_mut() {
            if let Some(connection) = session.leases.connection
                && session.allowance_bytes.replace(bytes) != Some(bytes)
            {
                self.batch.effects.push(Effect::Reply(connection, Reply::Space { bytes }));
            }
        }
        Ok(())
    }
}
