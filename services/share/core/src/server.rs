//! [`Server`]: its state, and the arrival of requests. The modules below have the kinds of work.

mod admissions;
mod answers;
mod batch;
mod changes;
mod hidden_links;
mod leases;
mod locks;
mod queries;
mod recalls;
mod recovery;
mod sessions;
mod shortage;
mod writes;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use holdfast_wire_share::Errno;
use holdfast_wire_share::file::Node;
use holdfast_wire_share::message::{Answer, Call, Hello, Reply, Request};

use self::answers::HeldAnswer;
use self::batch::Batch;
use self::hidden_links::HiddenLinks;
use self::locks::Locks;
use self::recalls::Recalls;
use self::sessions::Session;
pub use self::shortage::SMALL_CHANGES_MAX;
use self::shortage::Shortage;
use crate::record::{Admission, Grant, Record};
use crate::tree::Tree;

/// A session that has been silent for this long is not waited for any more.
pub const SILENT_SECONDS_MAX: u32 = 20;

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
    /// See [`Server::on_time`].
    now: Duration,
    /// By the index of their records.
    sessions: BTreeMap<usize, Session>,
    /// The same, at any index.
    admissions: BTreeMap<usize, Admission>,
    latest_epoch: u64,
    /// The connections whose session was welcomed, with its index.
    connections: BTreeMap<Connection, usize>,
    /// The connections that speak version 2 of the protocol.
    leasing_connections: BTreeSet<Connection>,
    /// What waits for a batch, in the order of its arrival.
    queue: VecDeque<(Connection, Work)>,
    /// Set while the disks are full.
    shortage: Option<Shortage>,
    batch: Batch,
    locks: Locks,
    hidden_links: HiddenLinks,
    recalls: Recalls,
    /// In the order in which they were made.
    held_answers: Vec<HeldAnswer>,
    /// The space of the share may have changed without a batch, or the record of a session names files that are not locked.
    needs_upkeep: bool,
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

/// The answer, or the end of the server.
type Outcome = Result<Result<Answer, Errno>, Failed>;

impl<T: Tree> Server<T> {
    /// When [`Server::on_time`] has to be called at the latest.
    pub fn deadline(&self) -> Option<Duration> {
        self.recalls.deadline()
    }

    /// To be called before each request. The time counts from a moment after which no former server can answer.
    pub fn on_time(&mut self, now: Duration) {
        self.now = now;
        self.recalls.expire(now);
    }

    pub fn on_connected(&mut self, connection: Connection, version: u16) {
        if version > holdfast_wire_share::VERSION_MIN {
            self.leasing_connections.insert(connection);
        }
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
            Request::Reopen { node } if session.reopen(node) => return,
            Request::Recalled { number } => return self.on_recalled(index, number),
            Request::Reclaim { node, lock } if !session.is_resumed && session.record.uses_locks && lock.is_valid() => {
                return self.locks.set(index, node, lock);
            }
            Request::Hello(_) | Request::Reopen { .. } | Request::Reclaim { .. } => return self.close(connection),
            Request::Close { node } => {
                session.open_files.remove(&node);
                return self.hidden_links.on_unused(node);
            }
            Request::Call { id, call: Call::Query(query) } => return self.on_query(connection, index, id, &query),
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
        self.held_answers.retain(|answer| answer.connection != connection);
        self.leasing_connections.remove(&connection);
        if let Some(shortage) = &mut self.shortage {
            shortage.on_closed(connection);
        }
        if let Some(index) = self.connections.remove(&connection) {
            self.locks.remove_waiters(index);
            self.session_mut(index).leases.connection = None;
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

    pub fn take_effects(&mut self) -> Vec<Effect> {
        if self.recalls.take_has_ended() {
            self.release_answers();
        }
        std::mem::take(&mut self.effects)
    }

    fn session_mut(&mut self, index: usize) -> &mut Session {
        self.sessions.get_mut(&index).expect("the caller has a session")
    }

    fn record_mut(&mut self, index: usize) -> &mut Record {
        &mut self.session_mut(index).record
    }

    /// Writes the record of a session, or a free one if there is none.
    fn write_record(&mut self, index: usize) -> Result<(), Failed> {
        let admission = self.admissions.get(&index).cloned();
        let grant = Grant { volume: self.volume, latest_epoch: self.latest_epoch, admission };
        let bytes = match self.sessions.get_mut(&index) {
            Some(session) => {
                session.unrecorded_files.clear();
                session.record.encode(&grant)
            }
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
