//! Random concurrent clients on a simulated volume: the checker accepts a correct volume, and finds each kind of fault.

use holdfast_testkit_random::Prng;
use holdfast_types::id::VolumeId;

use super::{SESSION, checker, zeroes};
use crate::checker::{Checker, Moment, PendingRead, SessionNumber, Violation};
use crate::stamp::{BLOCK_BYTES, WriteId};

const BLOCKS: u64 = 6;

/// The fault of the volume, which happens from time to time.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Wrong {
    Nothing,
    /// An acknowledged mutation takes effect again.
    Again,
    /// A mutation is acknowledged and never takes effect.
    Lost,
    /// Half of a mutation's blocks change.
    Torn,
    /// A mutation of a former session takes effect.
    Late,
    /// A read returns what the volume contained earlier.
    StaleRead,
    /// Blocks are written one block further on.
    Misdirected,
    /// A snapshot contains what the volume contained earlier.
    StaleSnapshot,
}

struct Mutation {
    write: WriteId,
    first: u64,
    data: Vec<u8>,
    effective: bool,
}

struct Volume {
    random: Prng,
    checker: Checker,
    wrong: Wrong,
    bytes: Vec<u8>,
    /// What it contained some steps ago.
    before: Vec<u8>,
    session: SessionNumber,
    pending: Vec<Mutation>,
    fenced: Vec<Mutation>,
    done: Vec<Mutation>,
    /// Reads in flight, with their data once it is determined.
    reads: Vec<(PendingRead, Option<Vec<u8>>)>,
    /// A snapshot that is being taken: since when, and its content once it is determined.
    snapshot: Option<(Moment, Vec<u8>)>,
}

impl Volume {
    fn new(seed: u64, wrong: Wrong) -> Volume {
        Volume {
            random: Prng::new(seed),
            checker: checker(),
            wrong,
            bytes: zeroes(BLOCKS as usize),
            before: zeroes(BLOCKS as usize),
            session: SESSION,
            pending: Vec::new(),
            fenced: Vec::new(),
            done: Vec::new(),
            reads: Vec::new(),
            snapshot: None,
        }
    }

    fn run(mut self) -> Result<(), Violation> {
        for number in 0..600 {
            self.step()?;
            match number % 20 {
                0 => self.snapshot = Some((self.checker.now(), Vec::new())),
                5 => self.take_snapshot(),
                10 => self.check_snapshot()?,
                _ => {}
            }
            if number % 60 == 0 {
                self.before.clone_from(&self.bytes);
            }
        }
        let last = self.checker.begin_read(0, BLOCKS);
        self.checker.end_read(last, &self.bytes)
    }

    fn step(&mut self) -> Result<(), Violation> {
        match self.random.below(12) {
            0..=2 if self.pending.len() < 3 => self.submit(),
            3..=5 if !self.pending.is_empty() => self.take_effect(),
            6 | 7 if !self.pending.is_empty() => self.acknowledge(),
            8 | 9 if self.reads.len() < 2 => {
                let (first, count) = self.range();
                self.reads.push((self.checker.begin_read(first, count), None));
            }
            8..=10 if !self.reads.is_empty() => return self.continue_read(),
            11 if self.random.percent(20) => return self.open_session(),
            _ if self.strikes(Wrong::Again) => self.repeat(|volume| &volume.done),
            _ if self.strikes(Wrong::Late) => self.repeat(|volume| &volume.fenced),
            _ => {}
        }
        Ok(())
    }

    fn strikes(&mut self, wrong: Wrong) -> bool {
        self.wrong == wrong && self.random.percent(10)
    }

    fn range(&mut self) -> (u64, u64) {
        let first = self.random.below(BLOCKS);
        (first, self.random.between(1, (BLOCKS - first).min(3)))
    }

    fn put(&mut self, first: u64, data: &[u8]) {
        let at = first as usize * BLOCK_BYTES;
        self.bytes[at..at + data.len()].copy_from_slice(data);
    }

    fn submit(&mut self) {
        let (first, count) = self.range();
        let (write, data) = if self.random.percent(20) {
            (self.checker.begin_zeroes(self.session, first, count), zeroes(count as usize))
        } else {
            let (write, data) = self.checker.begin_write(self.session, first, count);
            (write, data.to_vec())
        };
        self.pending.push(Mutation { write, first, data, effective: false });
    }

    fn take_effect(&mut self) {
        let at = self.random.index(self.pending.len());
        if std::mem::replace(&mut self.pending[at].effective, true) {
            return;
        }
        let Mutation { first, ref data, .. } = self.pending[at];
        let data = data.clone();
        if self.strikes(Wrong::Torn) {
            self.put(first, &data[..data.len() / BLOCK_BYTES / 2 * BLOCK_BYTES]);
        } else if self.strikes(Wrong::Misdirected) {
            let left = (BLOCKS - 1 - first) as usize * BLOCK_BYTES;
            self.put((first + 1).min(BLOCKS - 1), &data[..left.min(data.len())]);
        } else if !self.strikes(Wrong::Lost) {
            self.put(first, &data);
        }
    }

    fn acknowledge(&mut self) {
        let at = self.random.index(self.pending.len());
        if self.pending[at].effective {
            let mutation = self.pending.remove(at);
            // Some answers never arrive.
            if self.random.percent(80) {
                self.checker.end_mutation(mutation.write);
                self.done.push(mutation);
            }
        }
    }

    /// Determines the data of a read, or answers it.
    fn continue_read(&mut self) -> Result<(), Violation> {
        let at = self.random.index(self.reads.len());
        let (read, shown) = self.reads.swap_remove(at);
        if let Some(shown) = shown {
            return self.checker.end_read(read, &shown);
        }
        let from = if self.strikes(Wrong::StaleRead) { &self.before } else { &self.bytes };
        let (first, count) = (read.first_block as usize, read.count as usize);
        let shown = from[first * BLOCK_BYTES..(first + count) * BLOCK_BYTES].to_vec();
        self.reads.push((read, Some(shown)));
        Ok(())
    }

    fn open_session(&mut self) -> Result<(), Violation> {
        self.session.0 += 1;
        self.fenced.extend(self.pending.drain(..).filter(|mutation| !mutation.effective));
        self.checker.on_opened(self.session);
        if self.reads.is_empty() {
            self.snapshot = None;
            self.checker.check_all(&self.bytes)?;
        }
        Ok(())
    }

    fn repeat(&mut self, of: impl Fn(&Volume) -> &Vec<Mutation>) {
        let count = of(self).len();
        if count > 0 {
            let at = self.random.index(count);
            let Mutation { first, ref data, .. } = of(self)[at];
            self.put(first, &data.clone());
        }
    }

    fn take_snapshot(&mut self) {
        let stale = self.strikes(Wrong::StaleSnapshot);
        if let Some((_, content)) = &mut self.snapshot {
            content.clone_from(if stale { &self.before } else { &self.bytes });
        }
    }

    fn check_snapshot(&mut self) -> Result<(), Violation> {
        let Some((since, content)) = self.snapshot.take() else { return Ok(()) };
        let clone = VolumeId::from_bytes([4; 16]).unwrap();
        self.checker.of_clone(clone, BLOCKS, since..self.checker.now()).check_all(&content)
    }
}

#[test]
fn a_correct_volume_passes() {
    for seed in 0..300 {
        assert_eq!(Volume::new(seed, Wrong::Nothing).run(), Ok(()), "seed {seed}");
    }
}

#[test]
fn every_kind_of_wrong_volume_is_detected() {
    for wrong in [
        Wrong::Again,
        Wrong::Lost,
        Wrong::Torn,
        Wrong::Late,
        Wrong::StaleRead,
        Wrong::Misdirected,
        Wrong::StaleSnapshot,
    ] {
        let found = (0..100).filter(|seed| Volume::new(*seed, wrong).run().is_err()).count();
        assert!(found >= 50, "{wrong:?}: {found} of 100 runs");
    }
}
