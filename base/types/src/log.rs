//! Positions in the replicated log of a group.

/// Raft's term; 0 is before the first election.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Term(pub u64);

/// Position in a group's log; the first entry is 1, 0 is before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct LogIndex(pub u64);

impl LogIndex {
    pub const fn next(self) -> LogIndex {
        LogIndex(self.0 + 1)
    }
}

/// Identifies an entry: two entries with the same position are the same entry. Ordered by term, then index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Position {
    pub term: Term,
    pub index: LogIndex,
}
