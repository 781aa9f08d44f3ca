//! The locks of all sessions, and the calls that wait for them. They are in memory only: each session reports its own again.

use std::collections::{BTreeMap, VecDeque};

use holdfast_wire_share::Errno;
use holdfast_wire_share::file::Node;
use holdfast_wire_share::lock::{FileLocks, Lock, LockKind};
use holdfast_wire_share::message::{Answer, Call, WAITERS_MAX};

use super::{Connection, Failed, Server, checked};
use crate::record::FileFilter;
use crate::tree::Tree;

/// The most locks of a share. An unlock may split one beyond that.
const LOCKS_MAX: usize = 1 << 18;

#[derive(Default)]
pub(super) struct Locks {
    /// With the index of each one's session.
    held: BTreeMap<Node, FileLocks<usize>>,
    held_count: usize,
    /// In the order of their arrival.
    waiters: BTreeMap<Node, VecDeque<Waiter>>,
    /// How many of them each session has.
    waiter_counts: BTreeMap<usize, usize>,
}

#[derive(Clone, Copy)]
struct Waiter {
    connection: Connection,
    index: usize,
    id: u64,
    lock: Lock,
    on_conflict: OnConflict,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum OnConflict {
    Wait,
    Fail,
    /// The call only asks.
    Report,
}

impl Locks {
    /// It checks no conflict. Two sessions may both report a lock if the unlock of one has no answer. That one sends it again.
    pub fn set(&mut self, index: usize, node: Node, lock: Lock) {
        let locks = self.held.entry(node).or_default();
        self.held_count -= locks.all().len();
        locks.set(index, lock);
        self.held_count += locks.all().len();
        if locks.all().is_empty() {
            self.held.remove(&node);
        }
        debug_assert!(self.held_count >= self.held.len(), "each listed file must have a lock");
    }

    pub fn remove_waiters(&mut self, index: usize) {
        self.waiter_counts.remove(&index);
        self.waiters.values_mut().for_each(|waiters| waiters.retain(|waiter| waiter.index != index));
        self.waiters.retain(|_, waiters| !waiters.is_empty());
    }

    pub fn remove_session(&mut self, index: usize) {
        self.held.values_mut().for_each(|locks| locks.remove_session(index));
        self.held.retain(|_, locks| !locks.all().is_empty());
        self.held_count = self.held.values().map(|locks| locks.all().len()).sum();
    }

    fn conflict(&self, node: Node, waiter: &Waiter) -> Option<(usize, Lock)> {
        self.held.get(&node)?.conflict(waiter.index, &waiter.lock)
    }

    fn remove_waiter(&mut self, node: Node, position: usize) {
        let waiters = self.waiters.get_mut(&node).expect("the caller has found the waiter");
        let waiter = waiters.remove(position).expect("the caller has found the waiter");
        *self.waiter_counts.entry(waiter.index).or_default() -= 1;
        if waiters.is_empty() {
            self.waiters.remove(&node);
        }
    }
}

impl<T: Tree> Server<T> {
    pub(super) fn on_lock(&mut self, connection: Connection, index: usize, id: u64, call: &Call) -> Result<(), Failed> {
        let (node, lock, on_conflict) = match *call {
            Call::Lock { node, lock, waits } => (node, lock, if waits { OnConflict::Wait } else { OnConflict::Fail }),
            Call::TestLock { node, lock } => (node, lock, OnConflict::Report),
            _ => unreachable!("the caller passes calls about locks"),
        };
        let waiter_count = self.locks.waiter_counts.entry(index).or_default();
        if !lock.is_valid() || (lock.kind, on_conflict) == (LockKind::Unlock, OnConflict::Report) {
            self.answer(connection, id, Err(Errno::INVAL));
        } else if lock.kind == LockKind::Unlock {
            self.locks.set(index, node, lock);
            self.answer(connection, id, Ok(Answer::Done));
        } else if *waiter_count >= WAITERS_MAX || self.locks.held_count >= LOCKS_MAX {
            self.answer(connection, id, Err(Errno::NOLCK));
        } else {
            *waiter_count += 1;
            self.locks.waiters.entry(node).or_default().push_back(Waiter { connection, index, id, lock, on_conflict });
        }
        if self.answer_waiters(node)? { self.answer_all_waiters() } else { Ok(()) }
    }

    pub(super) fn on_cancel(&mut self, connection: Connection, index: usize, id: u64) {
        let position =
            |waiters: &VecDeque<Waiter>| waiters.iter().position(|waiter| (waiter.index, waiter.id) == (index, id));
        if let Some((node, position)) =
            self.locks.waiters.iter().find_map(|(node, waiters)| Some((*node, position(waiters)?)))
        {
            self.locks.remove_waiter(node, position);
            self.answer(connection, id, Err(Errno::INTR));
        }
    }

    pub(super) fn answer_all_waiters(&mut self) -> Result<(), Failed> {
        let mut has_ended_session = true;
        while std::mem::take(&mut has_ended_session) {
            for node in self.locks.waiters.keys().copied().collect::<Vec<_>>() {
                has_ended_session |= self.answer_waiters(node)?;
            }
        }
        Ok(())
    }

    /// Removes from the records the files that were not locked since the last call. After a takeover, only the locks of
    /// the files in its record wait for a session.
    pub(super) fn record_locked_files(&mut self) -> Result<(), Failed> {
        let lockers = self.sessions.iter_mut().filter(|(_, session)| session.is_resumed && session.record.uses_locks);
        let mut filters: BTreeMap<usize, FileFilter> =
            lockers.map(|(index, session)| (*index, std::mem::take(&mut session.recently_locked))).collect();
        for (node, locks) in &self.locks.held {
            for (index, _) in locks.all() {
                filters.entry(*index).and_modify(|files| *files = files.with(*node));
            }
        }
        for (index, files) in filters {
            if self.record_mut(index).locked_files.replace(files) != Some(files) {
                self.write_record(index)?;
            }
        }
        Ok(())
    }

    /// Answers the waiters of a file as far as possible. If one waits for a silent session, it ends that session and
    /// returns true: the waiters of all files have to be checked again.
    fn answer_waiters(&mut self, node: Node) -> Result<bool, Failed> {
        let may_hold_unknown_locks =
            |index: &usize| self.sessions[index].record.may_lock(node) && !self.sessions[index].is_resumed;
        let unknown: Vec<usize> = self.sessions.keys().copied().filter(may_hold_unknown_locks).collect();
        let mut position = 0;
        while let Some(waiter) = self.locks.waiters.get(&node).and_then(|waiters| waiters.get(position)).copied() {
            let conflict = self.locks.conflict(node, &waiter);
            let mut obstacles = unknown.iter().copied().chain(conflict.map(|(holder, _)| holder));
            if let Some(silent) = obstacles.find(|index| *index != waiter.index && self.sessions[index].is_silent()) {
                return self.end_session(silent).map(|()| true);
            }
            let result = match (conflict, waiter.on_conflict) {
                _ if unknown.iter().any(|index| *index != waiter.index) => None,
                // Its unlock may follow.
                (Some((holder, _)), _) if !self.sessions[&holder].is_resumed => None,
                (Some(_), OnConflict::Wait) => None,
                (Some(_), OnConflict::Fail) => Some(Err(Errno::AGAIN)),
                (_, OnConflict::Report) => Some(Ok(Answer::Conflict(conflict.map(|(_, lock)| lock)))),
                (None, _) => Some(self.grant(node, &waiter)?),
            };
            let Some(result) = result else {
                position += 1;
                continue;
            };
            self.locks.remove_waiter(node, position);
            // A read lock may have replaced a write lock, for which earlier ones wait.
            if matches!(result, Ok(Answer::Attributes(_))) && waiter.lock.kind == LockKind::Read {
                position = 0;
            }
            self.answer(waiter.connection, waiter.id, result);
        }
        Ok(false)
    }

    /// By the attributes, the host knows whether its cached pages are still right.
    fn grant(&mut self, node: Node, waiter: &Waiter) -> Result<Result<Answer, Errno>, Failed> {
        let attributes = match checked(self.tree.attributes(node))? {
            Ok(attributes) => attributes,
            Err(errno) => return self.write_record(waiter.index).map(|()| Err(errno)),
        };
        let session = self.session_mut(waiter.index);
        session.recently_locked = session.recently_locked.with(node);
        if !session.record.may_lock(node) {
            session.record.uses_locks = true;
            session.record.locked_files = Some(session.record.locked_files.unwrap_or_default().with(node));
            self.write_record(waiter.index)?;
        }
        self.locks.set(waiter.index, node, waiter.lock);
        Ok(Ok(Answer::Attributes(attributes)))
    }
}
