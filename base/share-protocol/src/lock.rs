//! Locks of `fcntl` and `flock`. The server keeps those of all sessions, and each agent its own, to report them again.

use serde::{Deserialize, Serialize};

/// The last byte of a lock that reaches to the end of its file, however long that becomes.
pub const END_OF_FILE: u64 = i64::MAX as u64;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lock {
    pub owner: Owner,
    pub kind: LockKind,
    /// The bytes `[first, last]`.
    pub first: u64,
    pub last: u64,
}

/// A process or an open file, within one session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Owner {
    pub id: u64,
    /// Locks of `flock` and of `fcntl` do not exclude each other.
    pub is_flock: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LockKind {
    Read,
    Write,
    Unlock,
}

/// The locks on one file, each with its session `S`. Those of one owner do not overlap.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileLocks<S>(Vec<(S, Lock)>);

impl Lock {
    pub fn whole_file(owner: Owner, kind: LockKind) -> Lock {
        Lock { owner, kind, first: 0, last: END_OF_FILE }
    }

    pub fn is_valid(&self) -> bool {
        self.first <= self.last && self.last <= END_OF_FILE
    }
}

impl<S> Default for FileLocks<S> {
    fn default() -> FileLocks<S> {
        FileLocks(Vec::new())
    }
}

impl<S: Copy + PartialEq> FileLocks<S> {
    pub fn all(&self) -> &[(S, Lock)] {
        &self.0
    }

    /// A lock of another owner that excludes this one.
    pub fn conflict(&self, session: S, lock: &Lock) -> Option<(S, Lock)> {
        self.0.iter().copied().find(|(holder, held)| {
            (*holder, held.owner) != (session, lock.owner)
                && held.owner.is_flock == lock.owner.is_flock
                && (held.kind == LockKind::Write || lock.kind == LockKind::Write)
                && held.first <= lock.last
                && lock.first <= held.last
        })
    }

    /// Replaces what the owner has in the range of this valid lock, whatever others have.
    pub fn set(&mut self, session: S, lock: Lock) {
        let touches = |(holder, held): &mut (S, Lock)| {
            (*holder, held.owner) == (session, lock.owner) && held.first <= lock.last + 1 && lock.first <= held.last + 1
        };
        let mut joined = lock;
        for (_, held) in self.0.extract_if(.., touches).collect::<Vec<_>>() {
            if held.kind == lock.kind {
                (joined.first, joined.last) = (joined.first.min(held.first), joined.last.max(held.last));
                continue;
            }
            if held.first < lock.first {
                self.0.push((session, Lock { last: lock.first - 1, ..held }));
            }
            if held.last > lock.last {
                self.0.push((session, Lock { first: lock.last + 1, ..held }));
            }
        }
        if lock.kind != LockKind::Unlock {
            self.0.push((session, joined));
        }
    }

    pub fn remove_session(&mut self, session: S) {
        self.0.retain(|(holder, _)| *holder != session);
    }
}
