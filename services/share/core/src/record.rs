//! [`Record`]: what the tree stores about one session, and about one admission.
//!
//! Its bytes are a version, the encoding of the protocol, and zeroes up to [`RECORD_BYTES`]. The length never changes, so
//! that a full file system can still write it. Later parts follow the former ones, and zeroes decode as their defaults. So a
//! former server reads the record, and resets the parts that it does not know.

use holdfast_wire_share::file::{Change, Node};
use holdfast_wire_share::message::{SLOTS, SessionId, Ticket};
use holdfast_wire_share::{Errno, Name, decode, encode};
use serde::{Deserialize, Serialize};

/// The most hosts that have a share mounted.
pub const SESSIONS_MAX: usize = 256;
/// Enough for the longest record, and within one block of ext4's extended attributes.
pub const RECORD_BYTES: usize = 4000;
const VERSION: u8 = 1;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Record {
    /// Makes each record unlike the others: ext4 lets equal ones share a block, and would need a new one to part them.
    pub index: usize,
    /// A clone or a restore has another volume, and the sessions of its origin do not belong to it.
    pub volume: u128,
    /// The session and its host; `None` if the record is free.
    pub session: Option<(SessionId, String)>,
    /// The session has been granted a lock at some time.
    pub uses_locks: bool,
    pub slots: [Slot; SLOTS],
    pub begun: Option<(Ticket, Intent)>,
    /// The third part of a stored record.
    #[serde(skip)]
    pub synced_writes: Writes,
    /// The fourth part: the files on which the session may have locks. `None`: any, if it uses locks.
    #[serde(skip)]
    pub locked_files: Option<FileFilter>,
}

/// How far the numbered writes of a session have been carried out.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Writes {
    pub last_sequence: u64,
    /// The last one that has failed, with its error.
    pub last_failure: Option<(u64, Errno)>,
}

/// A set of files that may also contain others: one bit for each remainder of the inode's number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FileFilter([u8; 32]);

/// The second part of a stored record. It has nothing to do with the session beside it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Grant {
    /// As in [`Record`].
    pub volume: u128,
    /// The latest epoch of the share when this was written, so that none is used twice.
    pub latest_epoch: u64,
    pub admission: Option<Admission>,
}

/// The right of a host to mount the share.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Admission {
    pub host: String,
    pub epoch: u64,
    pub is_read_only: bool,
}

/// The last change with this slot that has taken effect.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Slot {
    pub sequence: u64,
    /// The file that it has created, or that it appends to.
    pub node: Node,
    /// It is an append whose data may not be durable, and the file had this size before.
    pub appends_at: Option<u64>,
}

/// What the next server needs to know about a change that is begun and not noted as done.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Intent {
    /// It is done exactly if the name has another file now.
    Name { parent: Node, name: Name, before: Option<Node> },
    /// It is made again.
    Repeat(Change),
}

impl FileFilter {
    /// A prime, because the first inodes of ext4's groups differ by powers of two.
    const BITS: u32 = 251;

    pub fn contains(&self, node: Node) -> bool {
        self.with(node) == *self
    }

    pub fn with(mut self, node: Node) -> FileFilter {
        let bit = node.inode() % FileFilter::BITS;
        self.0[bit as usize / 8] |= 1 << (bit % 8);
        self
    }
}

impl Record {
    pub fn free(index: usize) -> Record {
        Record { index, ..Record::default() }
    }

    pub fn may_lock(&self, node: Node) -> bool {
        self.uses_locks && self.locked_files.is_none_or(|files| files.contains(node))
    }

    pub fn encode(&self, grant: &Grant) -> Vec<u8> {
        let mut bytes = encode(&(VERSION, self, grant, self.synced_writes, self.locked_files));
        assert!(bytes.len() <= RECORD_BYTES, "the server limits what a record contains");
        bytes.resize(RECORD_BYTES, 0);
        bytes
    }

    /// `None` if it is damaged or of a later version.
    pub fn decode(bytes: &[u8]) -> Option<(Record, Grant)> {
        let (record, grant, synced_writes, locked_files) = decode(bytes.strip_prefix(&[VERSION])?).ok()?;
        let record = Record { synced_writes, locked_files, ..record };
        record.begun.as_ref().is_none_or(|(ticket, _)| usize::from(ticket.slot) < SLOTS).then_some((record, grant))
    }
}

#[cfg(test)]
mod tests {
    use holdfast_wire_share::Data;
    use holdfast_wire_share::file::XATTR_BYTES_MAX;
    use holdfast_wire_share::message::HOST_BYTES_MAX;

    use super::*;

    #[test]
    fn the_longest_record_fits() {
        let (node, data) = (Node(u64::MAX), |length| Data(vec![1; length].into()));
        let change =
            Change::SetXattr { node, name: data(255), value: Some(data(XATTR_BYTES_MAX)), must_exist: Some(true) };
        let record = Record {
            index: SESSIONS_MAX,
            volume: u128::MAX,
            session: Some((SessionId(u128::MAX), "h".repeat(HOST_BYTES_MAX))),
            uses_locks: true,
            slots: [Slot { sequence: u64::MAX, node, appends_at: Some(u64::MAX) }; SLOTS],
            begun: Some((Ticket { slot: 31, sequence: u64::MAX }, Intent::Repeat(change))),
            synced_writes: Writes { last_sequence: u64::MAX, last_failure: Some((u64::MAX, Errno::NOSPC)) },
            locked_files: Some(FileFilter::default().with(node)),
        };
        let admission = Admission { host: "h".repeat(HOST_BYTES_MAX), epoch: u64::MAX, is_read_only: true };
        let grant = Grant { volume: u128::MAX, latest_epoch: u64::MAX, admission: Some(admission) };
        assert_eq!(Record::decode(&record.encode(&grant)), Some((record, grant)));
    }

    #[test]
    fn a_session_in_a_record_with_two_parts_may_lock_any_file() {
        let mut bytes = encode(&(VERSION, Record { uses_locks: true, ..Record::free(1) }, Grant::default()));
        bytes.resize(RECORD_BYTES, 0);
        assert!(Record::decode(&bytes).unwrap().0.may_lock(Node(77)));
    }
}
