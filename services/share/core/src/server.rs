//! [`Server`]: its state, the arrival of requests, and the course of a batch. The modules below have the kinds of work.

mod admissions;
mod changes;
mod locks;
mod queries;
mod recovery;
mod sessions;
mod shortage;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use holdfast_wire_share::Errno;
use holdfast_wire_share::file::Node;
use holdfast_wire_share::message::{Answer, Call, Hello, Reply, Request};

use self::locks::Locks;
use self::sessions::Session;
pub use self::shortage::SMALL_CHANGES_MAX;
use self::shortage::Shortage;
use crate::bugs;
use crate::record::{Admission, Grant, Record};
use crate::tree::Tree;

/// A session that has been silent for this long is not waited for any more.
pub const SILENT_SECONDS_MAX: u32 = 20;
/// A batch ends at this weight of calls, because queries wait for it.
const BATCH_BYTES: usize = 8 << 20;
/// The most files that one batch writes to: each stays open until its end.
const BATCH_FILES_MAX: usize = 256;

/// Identifies a connection; never used twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Connection(pub u64);

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    Reply(Connection, Reply),
    /// Read these bytes of a file and answer with them, beside further batches. Report `EIO` and `ESTALE` with
    /// [`Server::on_read_failed`] instead.
    Read {
        connection: Connection,
        id: u64,
        node: Node,
        offset: u64,
        length: u32,
    },
    /// Close the connection; the server has forgotten it.
    Close(Connection),
}

/// The server has to end without another answer. The next one finds out what is durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Failed {
    #[error("the file system of the share has failed with {0}")]
    Tree(#[from] Errno),
    #[error("record {0} of the share is damaged or was written by a later version: serve it with that version")]
    Record(usize),
}

pub struct Server<T> {
    tree: T,
    volume: u128,
    /// By the index of their records.
    sessions: BTreeMap<usize, Session>,
    /// The same, at any index.
    admissions: BTreeMap<usize, Admission>,
    latest_epoch: u64,
    /// The connections whose session was welcomed, with its index.
    connections: BTreeMap<Connection, usize>,
    /// What waits for a batch, in the order of its arrival.
    queue: VecDeque<(Connection, Work)>,
    /// Set while the disks are full.
    shortage: Option<Shortage>,
    batch: Batch,
    locks: Locks,
    /// The files with a hidden link.
    kept: BTreeSet<Node>,
    /// A hidden link may have become unneeded.
    may_release: bool,
    /// A session has gone silent for good, and somebody may wait for it.
    has_silent_session: bool,
    effects: Vec<Effect>,
}

enum Work {
    Hello(Hello),
    Resumed,
    Call {
        id: u64,
        call: Call,
    },
    Cancel {
        id: u64,
    },
    Goodbye,
    /// The answer is this error, unless a commit shows that the whole tree has failed.
    Doubt {
        id: u64,
        errno: Errno,
    },
}

/// What is not durable yet.
#[derive(Default)]
struct Batch {
    /// The files that were written to, each with the last session that did.
    written: BTreeMap<Node, usize>,
    /// The session, the slot and the file of each append, in order.
    appends: Vec<(usize, u8, Node)>,
    /// The record that was written last.
    record: Option<usize>,
    /// What follows the commit.
    effects: Vec<Effect>,
}

impl<T: Tree> Server<T> {
    /// Whether [`Server::run_batch`] has work.
    pub fn has_work(&self) -> bool {
        !self.queue.is_empty() || self.may_release || self.has_silent_session
    }

    /// A request that breaks the protocol closes its connection.
    pub fn on_request(&mut self, connection: Connection, request: Request) {
        let Some(&index) = self.connections.get(&connection) else {
            return match request {
                Request::Hello(hello) if self.queue.iter().all(|(queued, _)| *queued != connection) => {
                    self.queue.push_back((connection, Work::Hello(hello)));
                }
                Request::Ping => {}
                _ => self.close(connection),
            };
        };
        let session = self.sessions.get_mut(&index).expect("a connection has a session");
        session.on_heard();
        let work = match request {
            Request::Ping => return,
            Request::Reopen { node } if !session.is_resumed && session.open(node).is_ok() => return,
            Request::Reclaim { node, lock } if !session.is_resumed && session.record.uses_locks && lock.is_valid() => {
                return self.locks.set(index, node, lock);
            }
            Request::Hello(_) | Request::Reopen { .. } | Request::Reclaim { .. } => return self.close(connection),
            Request::Close { node } => {
                session.open_files.remove(&node);
                self.may_release |= self.kept.contains(&node);
                return;
            }
            Request::Call { id, call: Call::Query(query) } => return self.on_query(connection, id, &query),
            Request::Call { id, call: Call::Open { node } } => return self.on_open(connection, index, id, node),
            Request::Call { id, call } => Work::Call { id, call },
            Request::Resumed => Work::Resumed,
            Request::Cancel { id } => Work::Cancel { id },
            Request::Goodbye => Work::Goodbye,
        };
        self.queue.push_back((connection, work));
    }

    pub fn on_read_failed(&mut self, connection: Connection, id: u64, errno: Errno) {
        self.queue.push_back((connection, Work::Doubt { id, errno }));
    }

    /// Nothing that it has sent takes effect from now on. Its session stays, with its locks.
    pub fn on_closed(&mut self, connection: Connection) {
        self.queue.retain(|(queued, _)| *queued != connection);
        if let Some(shortage) = &mut self.shortage {
            shortage.on_closed(connection);
        }
        if let Some(index) = self.connections.remove(&connection) {
            self.locks.remove_waiters(index);
        }
    }

    /// While the disks below the share are full, the calls that need space wait, and the others go on.
    pub fn set_disks_full(&mut self, are_full: bool) {
        if are_full {
            self.shortage.get_or_insert_default();
        } else if let Some(shortage) = self.shortage.take() {
            shortage.end(&mut self.queue);
        }
    }

    /// Carries out some of what waits, and makes it durable.
    ///
    /// # Errors
    /// The tree has failed.
    pub fn run_batch(&mut self) -> Result<(), Failed> {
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
        if std::mem::take(&mut self.may_release) {
            self.release_unneeded_links()?;
        }
        self.commit()?;
        debug_assert!(self.batch.written.is_empty(), "each written file must be durable before its answer");
        Ok(())
    }

    pub fn take_effects(&mut self) -> Vec<Effect> {
        std::mem::take(&mut self.effects)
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
            (Work::Call { id, call }, Some(index)) => {
                let result = match call {
                    Call::Write { .. } | Call::Change { .. } if self.sessions[&index].is_read_only => Err(Errno::ROFS),
                    Call::Write { node, offset, data } => self.write(index, node, offset, &data)?,
                    Call::Change { ticket, change } => self.change(index, ticket, &change)?,
                    Call::Lock { .. } | Call::TestLock { .. } => return self.on_lock(connection, index, id, &call),
                    Call::Query(_) | Call::Open { .. } => unreachable!("these wait for no batch"),
                };
                if result == Err(Errno::STALE) {
                    self.write_record(index)?;
                }
                self.answer(connection, id, result);
            }
        }
        Ok(())
    }

    /// The answer leaves after the commit.
    fn answer(&mut self, connection: Connection, id: u64, result: Result<Answer, Errno>) {
        self.batch.effects.push(Effect::Reply(connection, Reply::Answer { id, result }));
    }

    fn commit(&mut self) -> Result<(), Failed> {
        if bugs::SHARE_ANSWERS_BEFORE_COMMIT.is_planted() {
            self.effects.append(&mut self.batch.effects);
        }
        let (written, sessions) = (std::mem::take(&mut self.batch.written), &self.sessions);
        // Other hosts notice by the time of a file that their cached pages are outdated.
        self.tree.sync_files(&|node| {
            sessions.iter().any(|(index, session)| written.get(&node) != Some(index) && session.may_have_open(node))
        })?;
        for (index, slot, _) in std::mem::take(&mut self.batch.appends) {
            self.record_mut(index).slots[usize::from(slot)].appends_at = None;
            self.write_record(index)?;
        }
        if let Some(index) = self.batch.record.take() {
            self.tree.commit(index)?;
        }
        self.effects.append(&mut self.batch.effects);
        Ok(())
    }

    fn record_mut(&mut self, index: usize) -> &mut Record {
        &mut self.sessions.get_mut(&index).expect("the caller has a session").record
    }

    /// Writes the record of a session, or a free one if there is none.
    fn write_record(&mut self, index: usize) -> Result<(), Failed> {
        let admission = self.admissions.get(&index).cloned();
        let grant = Grant { volume: self.volume, latest_epoch: self.latest_epoch, admission };
        let bytes = match self.sessions.get(&index) {
            Some(session) => session.record.encode(&grant),
            None => Record::free(index).encode(&grant),
        };
        self.batch.record = Some(index);
        Ok(self.tree.write_record(index, &bytes)?)
    }

    fn close(&mut self, connection: Connection) {
        self.on_closed(connection);
        self.effects.push(Effect::Close(connection));
    }
}

/// Separates the errors that are an answer from those that end the server.
fn checked<V>(result: Result<V, Errno>) -> Result<Result<V, Errno>, Failed> {
    match result {
        Err(errno @ (Errno::IO | Errno::ROFS)) => Err(Failed::Tree(errno)),
        result => Ok(result),
    }
}
