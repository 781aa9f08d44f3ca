//! [`RecoveredLog`]: what a replica may rely on of its log after a start.
//!
//! The store reports what it has read from the disk. Here it is decided which entries count, up to where they are known
//! to be committed, and whether the replica may vote. Pure: it depends on nothing but the [`StoredLog`].

use bytes::Bytes;
use holdfast_storage_node_consensus::{Entry, HardState};
use holdfast_storage_node_store::group::{Record, RecoveredGroup};
use holdfast_types::id::ReplicaId;
use holdfast_types::log::{LogIndex, Position, Term};

use crate::codec::{self, DurableState, LogCommand};
use crate::replica::RestoreError;

/// The log of a group as the store has read it, decoded.
#[derive(Debug)]
pub(super) struct StoredLog {
    pub replica: ReplicaId,
    /// Position of the last durable checkpoint, whose state has everything up to there.
    pub checkpoint: Position,
    /// The newest durable term and vote, with what was stored beside them.
    pub durable: DurableState,
    /// Entries without a gap. If there are any, they reach at least the checkpoint, and the first has any index up to the
    /// one after it.
    pub entries: Vec<Entry<LogCommand>>,
    /// Entries behind a lost part of the log.
    pub stranded: Vec<Entry<LogCommand>>,
    /// The disk has lost a part of this group.
    pub is_damaged: bool,
    /// Only with damage: the last entry that was appended here, if the store is certain of it and no hard state is lost.
    pub ended_at: Option<Position>,
    /// Entries up to this index were committed, because their data was written to its place in the volume.
    pub written_to: LogIndex,
    /// How far the log may have reached in a bad last batch; zero: no such batch had entries.
    pub doubtful: Position,
    /// The term of a hard state in such a batch; zero: none had one.
    pub doubtful_term: Term,
}

impl StoredLog {
    /// # Errors
    /// A newer or broken build wrote a part of the log.
    pub fn decode(recovered: RecoveredGroup) -> Result<StoredLog, RestoreError> {
        let group = recovered.group;
        let failed = |what| move |source| RestoreError::Decode { group, what, source };
        let entry = |record: Record| {
            codec::entry(LogIndex(record.index), &record.header, record.payload).map_err(failed("log entry"))
        };
        let checkpoint = codec::decode_position(&recovered.checkpoint.position).map_err(failed("checkpoint"))?;
        assert_eq!(checkpoint.index.0, recovered.checkpoint_index, "a checkpoint's position names its index");
        let hard_state = recovered.hard_state.as_ref().unwrap_or(&recovered.checkpoint.hard_state);
        let durable = codec::hard_state(hard_state).map_err(failed("hard state"))?;
        let ended_at = recovered.ended_at.map(|(index, header)| codec::entry(LogIndex(index), &header, Bytes::new()));
        let tail = recovered.doubtful;
        Ok(StoredLog {
            replica: recovered.replica,
            doubtful: Position { term: Term(tail.last_term.into()), index: LogIndex(tail.last_index) },
            doubtful_term: Term(tail.hard_state_term.into()),
            checkpoint,
            durable,
            ended_at: ended_at.transpose().map_err(failed("log entry"))?.map(|entry| entry.position),
            entries: recovered.records.into_iter().map(entry).collect::<Result<_, _>>()?,
            stranded: recovered.stranded.into_iter().map(entry).collect::<Result<_, _>>()?,
            is_damaged: recovered.damage.is_some(),
            written_to: LogIndex(recovered.committed_to),
        })
    }

    /// A bad last batch may have had a vote for any candidate. A vote for this replica takes its place: it bars all others
    /// in that term, and elects nobody.
    fn hard_state(&self) -> HardState {
        let HardState { term, vote } = self.durable.hard_state;
        let may_have_voted = self.doubtful_term > term || self.doubtful_term == term && vote.is_none();
        if may_have_voted && self.doubtful_term > Term(0) {
            return HardState { term: self.doubtful_term, vote: Some(self.replica) };
        }
        self.durable.hard_state
    }

    /// Whether the entry can belong to a log that contains the checkpoint: terms never fall, and each index has one
    /// entry.
    fn follows_checkpoint(&self, entry: &Entry<LogCommand>) -> bool {
        let Position { term, index } = entry.position;
        index < self.checkpoint.index
            || index == self.checkpoint.index && term == self.checkpoint.term
            || index > self.checkpoint.index && term >= self.checkpoint.term
    }

    /// Whether a damaged log is known to have reached `last`, the last entry that is left of it. The core then sees that
    /// the log is incomplete, because it ends before `forgotten`. If it ended earlier, or nobody knows where, entries
    /// that were truncated would pass for a complete log.
    fn has_reached(&self, last: Position) -> bool {
        self.ended_at.is_some_and(|ended_at| last <= ended_at.max(self.checkpoint))
    }

    /// The highest index that the disk shows to be committed, whether or not its entry is here. `is_incomplete`: the log
    /// here may be another one than that of which data was written to the volume.
    fn known_committed(&self, last: Position, is_incomplete: bool) -> LogIndex {
        // A damaged log may contain entries that were truncated later, in whose place others were committed. The stored
        // commit index is about those. A bad last batch of a later term may have had such a truncation too.
        if self.is_damaged || last.term < self.doubtful.term {
            return self.checkpoint.index;
        }
        // Blocks that were written to their place are readable only once their entries are applied again.
        if is_incomplete { self.durable.committed } else { self.durable.committed.max(self.written_to) }
    }
}

/// See the module documentation.
#[derive(Debug)]
pub(super) struct RecoveredLog {
    /// The newest durable term and vote. The term of an entry may be higher, see `Raft::new`.
    pub hard_state: HardState,
    /// Position of the last entry before `entries`, at or below the checkpoint.
    pub base: Position,
    /// The entries that count, directly after `base`.
    pub entries: Vec<Entry<LogCommand>>,
    /// Up to here the entries are known to be committed; at least the checkpoint.
    pub committed: LogIndex,
    /// The replica may have forgotten votes or acknowledgements, so none of its own count.
    pub is_distrusted: bool,
    /// Where the log ended before a part of it was lost; zero if nothing is missing. The replica votes by this position.
    pub forgotten: Position,
    /// See [`StoredLog::doubtful`].
    pub doubtful: Position,
    /// Entries behind a lost part of the log, from which the replicas can restore it.
    pub stranded: Vec<Entry<LogCommand>>,
    /// No record in the write-ahead log belongs to this log, so the next one starts a new log there.
    pub starts_anew: bool,
}

impl RecoveredLog {
    pub fn new(mut stored: StoredLog) -> RecoveredLog {
        // The state of another replica may have been installed here, and the power may have failed before the log to
        // which it does not belong was truncated. Then no entry of that log counts.
        if !stored.entries.iter().all(|entry| stored.follows_checkpoint(entry)) {
            stored.entries.clear();
        }
        let starts_anew = stored.entries.is_empty();
        let checkpoint = stored.checkpoint;
        // The oldest entry at or below the checkpoint only provides the base position, because the term before it is
        // not known.
        let base = match stored.entries.first() {
            Some(first) if first.position.index <= checkpoint.index => stored.entries.remove(0).position,
            _ => checkpoint,
        };
        let last = stored.entries.last().map_or(base, |entry| entry.position);
        // If the end of a damaged log is known, the replica compares candidates with that, so it votes as if its log
        // were complete.
        let forgotten = stored.durable.forgotten.max(stored.ended_at.unwrap_or_default());
        // Entries of a later term than the hard state prove a lost vote, which the term of a doubt must not hide.
        let hides_lost_vote =
            last.term > stored.durable.hard_state.term.max(base.term) && stored.doubtful_term >= last.term;
        let is_distrusted = hides_lost_vote || stored.durable.damaged || stored.is_damaged && !stored.has_reached(last);
        let known = stored.known_committed(last, is_distrusted || last < forgotten);
        RecoveredLog {
            hard_state: stored.hard_state(),
            doubtful: stored.doubtful,
            base,
            entries: stored.entries,
            // Committed entries that the log has lost arrive from the leader again.
            committed: known.min(last.index).max(checkpoint.index),
            is_distrusted,
            forgotten,
            stranded: stored.stranded,
            starts_anew,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fmt::Write;

    use datadriven::walk;
    use holdfast_storage_node_consensus::Body;

    use super::*;

    /// Scripts with expected output. Each line of a case gives a field of [`StoredLog`]; positions are term/index.
    /// `REWRITE=1` writes the expected output anew.
    #[test]
    fn scripts() {
        walk("testdata/recovered-log", |file| {
            file.run(|case| {
                assert_eq!(case.directive, "recover");
                describe(&RecoveredLog::new(stored(&case.input)))
            });
        });
    }

    #[test]
    fn a_vote_that_a_bad_last_batch_may_have_had_is_not_given_again() {
        let state = |term, vote: Option<u8>| HardState { term: Term(term), vote: vote.map(replica) };
        for (durable, doubtful_term, expected) in [
            (state(0, None), 0, state(0, None)),
            (state(3, None), 2, state(3, None)),
            (state(3, None), 3, state(3, Some(1))),
            (state(3, Some(2)), 3, state(3, Some(2))),
            (state(3, Some(2)), 5, state(5, Some(1))),
        ] {
            let mut stored = StoredLog { doubtful_term: Term(doubtful_term), ..stored("") };
            stored.durable.hard_state = durable;
            assert_eq!(RecoveredLog::new(stored).hard_state, expected);
        }
    }

    #[test]
    fn entries_that_a_bad_last_batch_may_have_replaced_are_not_committed() {
        for (doubtful, committed) in [("1/3", 2), ("2/2", 0)] {
            let stored = stored(&format!("log 1/1 1/2\nwritten-to 2\ndoubtful {doubtful}"));
            assert_eq!(RecoveredLog::new(stored).committed, LogIndex(committed));
        }
    }

    fn replica(number: u8) -> ReplicaId {
        ReplicaId::from_bytes([number; 16]).expect("not zero")
    }

    fn stored(text: &str) -> StoredLog {
        let hard_state = HardState { term: Term(0), vote: None };
        let durable =
            DurableState { hard_state, damaged: false, forgotten: Position::default(), committed: LogIndex(0) };
        let mut stored = StoredLog {
            replica: replica(1),
            doubtful: Position::default(),
            doubtful_term: Term(0),
            checkpoint: Position::default(),
            durable,
            entries: Vec::new(),
            stranded: Vec::new(),
            is_damaged: false,
            ended_at: None,
            written_to: LogIndex(0),
        };
        for line in text.lines() {
            let (name, value) = line.split_once(' ').unwrap_or((line, ""));
            match name {
                "checkpoint" => stored.checkpoint = position(value),
                "log" => stored.entries = value.split(' ').map(entry).collect(),
                "committed" => stored.durable.committed = index(value),
                "written-to" => stored.written_to = index(value),
                "forgotten" => stored.durable.forgotten = position(value),
                "distrusted" => stored.durable.damaged = true,
                "doubtful" => stored.doubtful = position(value),
                "damaged" => stored.is_damaged = true,
                "ended-at" => stored.ended_at = Some(position(value)),
                _ => panic!("no field is named {name}"),
            }
        }
        stored
    }

    fn index(text: &str) -> LogIndex {
        LogIndex(text.parse().expect("an index"))
    }

    fn position(text: &str) -> Position {
        let (term, at) = text.split_once('/').expect("term/index");
        Position { term: Term(term.parse().expect("a term")), index: index(at) }
    }

    fn entry(text: &str) -> Entry<LogCommand> {
        Entry { position: position(text), body: Body::Noop }
    }

    fn describe(log: &RecoveredLog) -> String {
        let text = |Position { term, index }: Position| format!("{}/{}", term.0, index.0);
        let mut entries: Vec<String> = log.entries.iter().map(|entry| text(entry.position)).collect();
        if entries.is_empty() {
            entries.push("none".into());
        }
        let mut out = format!("entries after {}: {}\n", text(log.base), entries.join(" "));
        let trust = if log.is_distrusted { "distrusted" } else { "trusted" };
        writeln!(out, "committed to {}, {trust}", log.committed.0).expect("a string takes everything");
        if log.forgotten != Position::default() {
            writeln!(out, "votes as if the log ended at {}", text(log.forgotten)).expect("a string takes everything");
        }
        if log.starts_anew {
            out.push_str("the next record starts a new log\n");
        }
        out
    }
}
