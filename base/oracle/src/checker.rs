//! Checks every read of a volume against the writes it may return.
//!
//! What it is: the history of one volume as its clients saw it, block by block. Written blocks are unique (see
//! [`crate::stamp`]), so each read identifies its write and the check needs no search. What it is not: a view into
//! nodes, logs or disks; it knows only requests and their answers. Who drives it: the workload, when it submits a
//! request and when it gets the answer.
//!
//! Rules, each sound (a correct volume never breaks it):
//! 1. *No phantom*: a value that is read was written to this very block, in this run, by a request submitted before the
//!    read ended.
//! 2. *Linearizable*: a value is superseded once an operation on another value began after the first took effect, and
//!    ended; a read that begins after that must not return the first. Operations are writes and reads alike: a value
//!    that was read has taken effect, and a value that a later read has replaced does not return.
//! 3. *Whole* (requests are atomic, reads and writes alike): if a read of several blocks shows a write in one of them,
//!    no other block that the write covers shows what it replaced.
//! 4. *Fenced*: a write of a former session has taken effect when the next session is opened, or never will.
//!
//! A volume that was cloned does not begin with zeroes, but with a snapshot of another volume. If several writes were
//! in flight when the snapshot was taken, a block may have begun with one of several values; the first read shows which.
//!
//! Zeroes are not unique, so a read of zeroes passes if any zeroing (or the beginning) allows it; they supersede unique
//! values as strictly as these supersede one another. An operation that failed or was never answered may take effect at
//! any time, or never, within these rules.
//!
//! Cost: a read compares its block's value with the operations on that block. Histories are kept until
//! [`Checker::check_all`].

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::{Bytes, BytesMut};
use holdfast_types::id::VolumeId;

use crate::stamp::{BLOCK_BYTES, BlockStamp, Content, SECTOR_BYTES, StampError, WriteId};

/// The number of the event that the checker received: real time for the purposes of linearizability.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Moment(u64);

impl Moment {
    /// Before the first operation.
    pub const BEGINNING: Moment = Moment(0);
    const NEVER: Moment = Moment(u64::MAX);
}

/// The number of the session that sends a request. Session numbers rise over a volume's whole life.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SessionNumber(pub u64);

/// A read that was submitted and not answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use = "a read that is never ended is never checked"]
pub struct PendingRead {
    invoked: Moment,
    first_block: u64,
    count: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Violation {
    #[error("block {block}: {error}")]
    Unreadable { block: u64, error: StampError },
    #[error("block {block} shows {stamp:?}, which was never written there, or was replaced before the last full check")]
    Phantom { block: u64, stamp: BlockStamp },
    #[error("block {block} shows zeroes, but began with data and was never zeroed")]
    Erased { block: u64 },
    #[error("block {block} shows {shown:?}, superseded by an operation on {by:?}")]
    Stale { block: u64, shown: Value, by: Value },
    #[error("block {block} shows {shown:?} from before {write:?}, which the same read shows in block {other}")]
    Torn { block: u64, shown: Value, write: WriteId, other: u64 },
    #[error("the read has {actual} bytes instead of {expected}")]
    Length { expected: usize, actual: usize },
}

/// The contents of a block, as far as reads can distinguish values.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Value {
    Zeroes,
    Write(WriteId),
    /// What the block began with: a write to the volume that this one was cloned from, or to one before it, or to this
    /// one before its last full check.
    Initial(VolumeId, WriteId),
}

#[derive(Clone, Debug)]
struct Mutation {
    session: SessionNumber,
    first_block: u64,
    count: u64,
    zeroes: bool,
    invoked: Moment,
    completed: Moment,
}

/// An answered operation on one block. Its value was current at some moment between the operation's two ends.
#[derive(Clone, Copy, Debug)]
struct Operation {
    value: Value,
    invoked: Moment,
    completed: Moment,
}

#[derive(Clone, Debug, Default)]
struct History {
    operations: Vec<Operation>,
    /// For values that were read: a time by which they had certainly taken effect.
    seen: BTreeMap<WriteId, Moment>,
    /// Zeroing mutations of the block.
    zeroings: Vec<WriteId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct Statistics {
    pub writes: u64,
    pub zeroings: u64,
    pub blocks_read: u64,
}

#[derive(Clone, Debug)]
pub struct Checker {
    volume: VolumeId,
    salt: u64,
    /// Size of a block in bytes: 4096, or 512 for a range that is written in sectors.
    unit: usize,
    now: Moment,
    /// The values that a block may have begun with. Blocks that are not here began with zeroes.
    beginning: BTreeMap<u64, BTreeSet<Value>>,
    mutations: BTreeMap<WriteId, Mutation>,
    next: u64,
    /// Every block that is in `beginning` or that an operation covers.
    histories: BTreeMap<u64, History>,
    statistics: Statistics,
}

impl Checker {
    /// Checks a volume that is all zeroes and written in whole blocks. `salt` identifies the run.
    pub fn new(volume: VolumeId, salt: u64) -> Checker {
        Checker::with_unit(volume, salt, BLOCK_BYTES)
    }

    /// The same in sectors: each block number in its calls is that of a sector.
    pub fn of_sectors(volume: VolumeId, salt: u64) -> Checker {
        Checker::with_unit(volume, salt, SECTOR_BYTES)
    }

    fn with_unit(volume: VolumeId, salt: u64, unit: usize) -> Checker {
        Checker {
            volume,
            salt,
            unit,
            now: Moment::BEGINNING,
            beginning: BTreeMap::new(),
            mutations: BTreeMap::new(),
            next: 1,
            histories: BTreeMap::new(),
            statistics: Statistics::default(),
        }
    }

    /// Checks a volume that began with the first `blocks` blocks of this one, from a snapshot that was taken at some
    /// moment within `taken`.
    pub fn of_clone(&self, volume: VolumeId, blocks: u64, taken: Range<Moment>) -> Checker {
        let mut clone = Checker::with_unit(volume, self.salt, self.unit);
        for block in self.blocks().take_while(|block| *block < blocks) {
            let writes = self
                .mutations
                .iter()
                .filter(|(_, mutation)| !mutation.zeroes && mutation.invoked < taken.end && covers(mutation, block));
            let writes = writes.map(|(write, _)| (Value::Write(*write), Value::Initial(self.volume, *write)));
            let zeroes = self.may_be_zeroes(block).then_some(Value::Zeroes);
            let others = self.beginning.get(&block).into_iter().flatten().copied().chain(zeroes);
            // A snapshot contains what a read within the same time could have shown.
            let possible = writes
                .chain(others.map(|value| (value, value)))
                .filter(|(value, _)| self.check_current(block, *value, taken.start).is_ok())
                .map(|(_, initial)| initial);
            clone.beginning.insert(block, possible.collect());
            clone.histories.insert(block, History::default());
        }
        clone
    }

    /// The present: after every event so far, and before the next one.
    pub fn now(&self) -> Moment {
        Moment(self.now.0 + 1)
    }

    pub fn statistics(&self) -> Statistics {
        self.statistics
    }

    /// Every block that may differ from zeroes or that a mutation was submitted for: these have to be read at the end.
    pub fn blocks(&self) -> impl Iterator<Item = u64> + '_ {
        self.histories.keys().copied()
    }

    /// To be called before a write is submitted; the write must carry exactly these bytes.
    pub fn begin_write(&mut self, session: SessionNumber, first_block: u64, count: u64) -> (WriteId, Bytes) {
        self.statistics.writes += 1;
        let write = self.begin(session, first_block, count, false);
        let mut data = BytesMut::with_capacity(count as usize * self.unit);
        for block in first_block..first_block + count {
            let stamp = BlockStamp { volume: self.volume, write, block, salt: self.salt };
            data.extend_from_slice(&stamp.to_unit(self.unit));
        }
        (write, data.freeze())
    }

    /// To be called before a write-zeroes or discard is submitted.
    pub fn begin_zeroes(&mut self, session: SessionNumber, first_block: u64, count: u64) -> WriteId {
        self.statistics.zeroings += 1;
        let write = self.begin(session, first_block, count, true);
        for block in first_block..first_block + count {
            self.history(block).zeroings.push(write);
        }
        write
    }

    /// The mutation was acknowledged. One that failed is not reported here: it may or may not take effect.
    pub fn end_mutation(&mut self, write: WriteId) {
        let completed = self.tick();
        let mutation = self.mutations.get_mut(&write).expect("a mutation begins before it ends");
        assert_eq!(mutation.completed, Moment::NEVER, "{write:?} was acknowledged twice");
        mutation.completed = completed;
        let Mutation { first_block, count, zeroes, invoked, .. } = *mutation;
        let value = if zeroes { Value::Zeroes } else { Value::Write(write) };
        for block in first_block..first_block + count {
            self.history(block).operations.push(Operation { value, invoked, completed });
        }
    }

    pub fn begin_read(&mut self, first_block: u64, count: u64) -> PendingRead {
        PendingRead { invoked: self.tick(), first_block, count }
    }

    /// The read was answered with these bytes. One that failed is not reported here.
    pub fn end_read(&mut self, read: PendingRead, data: &[u8]) -> Result<(), Violation> {
        self.check_read(read, data).map(drop)
    }

    /// This session was opened. Each mutation of an earlier one has taken effect by now, or never will.
    pub fn on_opened(&mut self, session: SessionNumber) {
        self.close_sessions(SessionNumber(0)..session);
    }

    /// This session of a shared volume was closed, and the others go on.
    pub fn on_closed(&mut self, session: SessionNumber) {
        self.close_sessions(session..SessionNumber(session.0 + 1));
    }

    fn close_sessions(&mut self, sessions: Range<SessionNumber>) {
        let now = self.tick();
        for (write, mutation) in &self.mutations {
            if sessions.contains(&mutation.session) && mutation.completed == Moment::NEVER {
                for block in mutation.first_block..mutation.first_block + mutation.count {
                    let history = self.histories.get_mut(&block).expect("a mutation has a history in its blocks");
                    history.seen.entry(*write).or_insert(now);
                }
            }
        }
    }

    /// Checks the content of all blocks that were used, beginning with block 0. It must have been read while no request
    /// was in flight, and after the sessions of unanswered requests had ended.
    ///
    /// From then on the volume is one that began with this content: what it replaced is forgotten, so that a long run
    /// needs no more memory than a short one.
    pub fn check_all(&mut self, data: &[u8]) -> Result<(), Violation> {
        self.on_opened(SessionNumber(u64::MAX));
        let count = (data.len() / self.unit) as u64;
        assert!(self.blocks().all(|block| block < count), "some blocks that were used are not among {count}");
        let read = self.begin_read(0, count);
        let shown = self.check_read(read, data)?;
        let initial = |value| match value {
            Value::Zeroes => None,
            Value::Write(write) => Some(Value::Initial(self.volume, write)),
            Value::Initial(..) => Some(value),
        };
        let initial = shown.into_iter().filter_map(|(block, value)| Some((block, BTreeSet::from([initial(value)?]))));
        self.beginning = initial.collect();
        self.mutations.clear();
        self.histories.values_mut().for_each(|history| *history = History::default());
        Ok(())
    }

    fn begin(&mut self, session: SessionNumber, first_block: u64, count: u64, zeroes: bool) -> WriteId {
        let invoked = self.tick();
        let write = WriteId(self.next);
        self.next += 1;
        let mutation = Mutation { session, first_block, count, zeroes, invoked, completed: Moment::NEVER };
        self.mutations.insert(write, mutation);
        for block in first_block..first_block + count {
            self.history(block);
        }
        write
    }

    fn tick(&mut self) -> Moment {
        self.now.0 += 1;
        self.now
    }

    fn history(&mut self, block: u64) -> &mut History {
        self.histories.entry(block).or_default()
    }

    /// Returns the value of each block.
    fn check_read(&mut self, read: PendingRead, data: &[u8]) -> Result<Vec<(u64, Value)>, Violation> {
        let completed = self.tick();
        let PendingRead { invoked, first_block, count } = read;
        let expected = count as usize * self.unit;
        if data.len() != expected {
            return Err(Violation::Length { expected, actual: data.len() });
        }
        let mut shown = Vec::with_capacity(count as usize);
        for (block, bytes) in (first_block..).zip(data.chunks(self.unit)) {
            let value = self.value(block, bytes)?;
            self.check_current(block, value, invoked)?;
            shown.push((block, value));
        }
        self.check_whole(&shown)?;
        for (block, value) in &shown {
            self.statistics.blocks_read += 1;
            let history = self.history(*block);
            history.operations.push(Operation { value: *value, invoked, completed });
            if let Value::Write(write) = value {
                history.seen.entry(*write).or_insert(completed);
            }
        }
        Ok(shown)
    }

    /// Rule 1.
    fn value(&self, block: u64, bytes: &[u8]) -> Result<Value, Violation> {
        let stamp = match Content::of(bytes).map_err(|error| Violation::Unreadable { block, error })? {
            Content::Zeroes if self.may_be_zeroes(block) => return Ok(Value::Zeroes),
            Content::Zeroes => return Err(Violation::Erased { block }),
            Content::Stamp(stamp) => stamp,
        };
        if stamp.salt != self.salt || stamp.block != block {
            return Err(Violation::Phantom { block, stamp });
        }
        let initial = Value::Initial(stamp.volume, stamp.write);
        if self.beginning.get(&block).is_some_and(|values| values.contains(&initial)) {
            return Ok(initial);
        }
        match self.mutations.get(&stamp.write) {
            Some(mutation) if stamp.volume == self.volume && !mutation.zeroes && covers(mutation, block) => {
                Ok(Value::Write(stamp.write))
            }
            _ => Err(Violation::Phantom { block, stamp }),
        }
    }

    fn may_be_zeroes(&self, block: u64) -> bool {
        self.beginning.get(&block).is_none_or(|values| values.contains(&Value::Zeroes))
            || self.histories.get(&block).is_some_and(|history| !history.zeroings.is_empty())
    }

    /// Rules 2 and 4, for a value shown by a read that began at `invoked`.
    fn check_current(&self, block: u64, shown: Value, invoked: Moment) -> Result<(), Violation> {
        let Some(history) = self.histories.get(&block) else { return Ok(()) };
        let effective = self.effective_value(history, shown);
        let supersedes = |operation: &&Operation| {
            operation.value != shown && operation.invoked > effective && operation.completed < invoked
        };
        match history.operations.iter().find(supersedes) {
            Some(operation) => Err(Violation::Stale { block, shown, by: operation.value }),
            None => Ok(()),
        }
    }

    /// Rule 3.
    fn check_whole(&self, shown: &[(u64, Value)]) -> Result<(), Violation> {
        for &(other, value) in shown {
            let Value::Write(write) = value else { continue };
            let mutation = &self.mutations[&write];
            let others =
                shown.iter().filter(|(block, value)| covers(mutation, *block) && *value != Value::Write(write));
            for &(block, value) in others {
                if self.effective_value(&self.histories[&block], value) < mutation.invoked {
                    return Err(Violation::Torn { block, shown: value, write, other });
                }
            }
        }
        Ok(())
    }

    /// The earliest moment by which the value has certainly taken effect in the block, if ever.
    fn effective_value(&self, history: &History, value: Value) -> Moment {
        match value {
            Value::Write(write) => self.effective(history, write),
            Value::Initial(..) => Moment::BEGINNING,
            // Any zeroing may have caused them: the last to take effect, or one that still may, allows the most.
            Value::Zeroes => {
                let zeroings = history.zeroings.iter().map(|zeroing| self.effective(history, *zeroing));
                zeroings.max().unwrap_or(Moment::BEGINNING)
            }
        }
    }

    /// The earliest moment by which the mutation has certainly taken effect in the block, if ever.
    fn effective(&self, history: &History, write: WriteId) -> Moment {
        let seen = history.seen.get(&write).copied().unwrap_or(Moment::NEVER);
        self.mutations[&write].completed.min(seen)
    }
}

fn covers(mutation: &Mutation, block: u64) -> bool {
    (mutation.first_block..mutation.first_block + mutation.count).contains(&block)
}

#[cfg(test)]
mod tests;
