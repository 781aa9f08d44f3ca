//! [`State`]: what outlives an agent, as records of which the changed ones are known.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;

use bytes::Bytes;
use holdfast_attach_fuse::tree::{Answer, OpenFlags};
use holdfast_wire_share::file::{Change, NewAttributes, Node, Query, Time};
use holdfast_wire_share::lock::{FileLocks, Lock, Owner};
use holdfast_wire_share::message::{SessionId, Ticket};
use holdfast_wire_share::{DecodeError, Errno, decode, encode};
use serde::{Deserialize, Serialize};

const HEAD: u8 = 0;
const CALLS: u8 = 1;
const PAYLOADS: u8 = 2;
const HANDLES: u8 = 3;
const LOCKS: u8 = 4;

/// The slot in the ticket of a numbered write. The server has no such slot.
pub(crate) const WRITE_SLOT: u8 = u8::MAX;

/// The table of a record, and its number there.
pub type Key = (u8, u64);
/// Records that have changed; `None` removes one.
pub type Records = Vec<(Key, Option<Bytes>)>;
/// The size of a file, and the times of its last modification and change.
pub(crate) type Version = (u64, Time, Time);

#[derive(Debug, Default)]
pub(crate) struct State {
    pub head: Head,
    /// What waits for the server, by the order of its arrival.
    pub calls: Table<Call>,
    /// The data of the writes among the calls, and none for late attributes. It is apart so that it is stored once.
    pub payloads: Table<Bytes>,
    /// The open files, by the number of the request that opened them.
    pub handles: Table<Handle>,
    /// The locks that the server has granted, by node.
    pub locks: Table<FileLocks<()>>,
}

/// It is stored with every change of any record.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Head {
    pub session: SessionId,
    /// A server has welcomed the session.
    pub is_established: bool,
    pub last_order: u64,
    pub last_sequence: u64,
    /// The last request of the kernel that has changed the records.
    pub last_unique: u64,
    /// The replies to the kernel that follow from the last change, and that a dead agent may not have written.
    pub replies: Vec<(u64, Answer)>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Call {
    /// The request of the kernel; `None` if that has its reply, or if there was none.
    pub unique: Option<u64>,
    /// The open file that it uses, with its node.
    pub handle: Option<(u64, Node)>,
    pub work: Work,
    /// Writes that are sent as one have the same.
    pub ticket: Option<Ticket>,
    pub is_interrupted: bool,
}

/// New variants go to the end.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Work {
    Query {
        query: Query,
        size_max: Option<u32>,
    },
    /// With `opens`, the new file gets a handle.
    Change {
        change: Change,
        opens: Option<OpenFlags>,
    },
    Open,
    /// Without an offset, it appends.
    Write {
        offset: Option<u64>,
    },
    Synchronize,
    Flush {
        owner: Owner,
    },
    Release,
    Lock {
        lock: Lock,
        waits: bool,
    },
    TestLock {
        lock: Lock,
    },
    /// A lock is granted on a file with this version. The reply waits until the kernel has no outdated page of an open file.
    Granted {
        node: Node,
        version: Version,
    },
    /// Attributes of a new file that have returned, and are sent with its data.
    LateAttributes {
        new: NewAttributes,
    },
    /// The pages of a file are dropped before the call goes on.
    DropPages {
        node: Node,
        then: Sequel,
    },
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Sequel {
    Reply(Answer),
    Query(Query),
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Handle {
    pub node: Node,
    pub flags: OpenFlags,
    /// A write was refused after it had returned: the next write reports that.
    pub write_error: Option<Errno>,
    /// So does every close, until an `fsync` has.
    pub sync_error: Option<Errno>,
    /// The file's locks or writes were lost with their session.
    pub is_broken: bool,
    /// Who has taken locks through this handle, and has not closed the file since.
    pub owners: BTreeSet<Owner>,
}

/// A map that knows which of its entries have changed.
#[derive(Debug)]
pub(crate) struct Table<V> {
    entries: BTreeMap<u64, V>,
    changed: BTreeSet<u64>,
    /// The changed entries that have no record yet. One that ends before that needs none.
    unstored: BTreeSet<u64>,
}

impl State {
    pub fn restore(records: BTreeMap<Key, Bytes>) -> Result<State, DecodeError> {
        let mut state = State::default();
        for ((table, number), bytes) in records {
            match table {
                HEAD => state.head = decode(&bytes)?,
                CALLS => drop(state.calls.entries.insert(number, decode(&bytes)?)),
                HANDLES => drop(state.handles.entries.insert(number, decode(&bytes)?)),
                LOCKS => drop(state.locks.entries.insert(number, decode(&bytes)?)),
                _ => drop(state.payloads.entries.insert(number, bytes)),
            }
        }
        Ok(state)
    }

    /// The late attributes among these calls.
    pub fn late_attributes<'a>(&self, orders: impl IntoIterator<Item = &'a u64>) -> Vec<NewAttributes> {
        let late = |order| if let Work::LateAttributes { new } = self.calls[order].work { Some(new) } else { None };
        orders.into_iter().filter_map(late).collect()
    }

    /// The records that have changed since the last call, or all of them. They have to be stored all at once.
    pub fn take_records(&mut self, all: bool, has_head_changed: bool) -> Records {
        let mut records = Records::new();
        self.calls.take_changed(CALLS, all, |call| encode(call).into(), &mut records);
        self.payloads.take_changed(PAYLOADS, all, Bytes::clone, &mut records);
        self.handles.take_changed(HANDLES, all, |handle| encode(handle).into(), &mut records);
        self.locks.take_changed(LOCKS, all, |locks| encode(locks).into(), &mut records);
        if all || has_head_changed || !records.is_empty() {
            records.push(((HEAD, 0), Some(encode(&self.head).into())));
        }
        records
    }
}

impl Call {
    pub fn new(unique: Option<u64>, handle: Option<(u64, Node)>, work: Work) -> Call {
        Call { unique, handle, work, ticket: None, is_interrupted: false }
    }

    /// The file whose earlier writes it waits for.
    pub fn file(&self) -> Option<Node> {
        match &self.work {
            Work::Query { query, .. } => query.file(),
            Work::Change { change, .. } => change.file(),
            Work::Granted { .. } | Work::DropPages { .. } => None,
            _ => self.handle.map(|(_, node)| node),
        }
    }

    pub fn is_read(&self) -> bool {
        matches!(self.work, Work::Query { query: Query::Read { .. }, .. })
    }

    pub fn is_write(&self) -> bool {
        matches!(self.work, Work::Write { .. } | Work::LateAttributes { .. })
    }

    /// Whether it is sent as a change. That depends on the version of the server.
    pub fn needs_slot(&self, has_version_2: bool) -> bool {
        match self.work {
            Work::Change { .. } | Work::Write { offset: None } => true,
            Work::LateAttributes { .. } => {
                !has_version_2 || self.ticket.is_some_and(|ticket| ticket.slot != WRITE_SLOT)
            }
            _ => false,
        }
    }
}

impl Handle {
    pub fn new(node: Node, flags: OpenFlags) -> Handle {
        Handle { node, flags, write_error: None, sync_error: None, is_broken: false, owners: BTreeSet::new() }
    }
}

impl<V> Default for Table<V> {
    fn default() -> Table<V> {
        Table { entries: BTreeMap::new(), changed: BTreeSet::new(), unstored: BTreeSet::new() }
    }
}

impl<V> Deref for Table<V> {
    type Target = BTreeMap<u64, V>;

    fn deref(&self) -> &BTreeMap<u64, V> {
        &self.entries
    }
}

impl<V> Table<V> {
    pub fn insert(&mut self, number: u64, value: V) {
        let is_first_change = self.changed.insert(number);
        if self.entries.insert(number, value).is_none() && is_first_change {
            self.unstored.insert(number);
        }
    }

    pub fn remove(&mut self, number: u64) -> Option<V> {
        let value = self.entries.remove(&number)?;
        if self.unstored.remove(&number) {
            self.changed.remove(&number);
        } else {
            self.changed.insert(number);
        }
        Some(value)
    }

    pub fn change(&mut self, number: u64) -> Option<&mut V> {
        self.entries.get_mut(&number).inspect(|_| _ = self.changed.insert(number))
    }

    fn take_changed(&mut self, table: u8, all: bool, encode: impl Fn(&V) -> Bytes, records: &mut Records) {
        if all {
            self.changed.extend(self.entries.keys());
        }
        self.unstored.clear();
        let changed = std::mem::take(&mut self.changed).into_iter();
        records.extend(changed.map(|number| ((table, number), self.entries.get(&number).map(&encode))));
    }
}
