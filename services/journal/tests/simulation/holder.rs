//! [`Holder`]: drives one journal as the index does, with clients that write and read.

use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use holdfast_service_journal::{Checkpoint, Direction, Journal, Round, Rows, Ticket, Transaction, View};
use holdfast_testkit_random::Prng;

use crate::history::{History, NUMBER, number_of};
use crate::volume::{Map, Volume};

const KEYS: u64 = 60;
/// Records of one to five blocks.
const VALUE_BYTES: [usize; 8] = [0, 8, 8, 8, 100, 100, 3000, 6000];

pub struct Holder {
    epoch: u64,
    journal: Journal,
    pace: Pace,
    random: Prng,
    /// Holders with the same one make the same changes in the transaction of each number.
    workload: Prng,
    /// What the latest view has to show.
    latest: Map,
    /// Sent to the volume, and not carried out yet. Those of a fenced holder stay for ever.
    operations: Vec<(Round, Option<(u64, Bytes)>)>,
    /// Carried out, with the answer still on its way.
    answers: Vec<Round>,
    checkpoint: Option<Stage>,
    questions: Vec<Question>,
    /// The view of a long read, with what it showed at first.
    kept_view: Option<(View, Map)>,
}

/// How often a part makes progress when it is its turn, in percent.
#[derive(Clone, Copy)]
struct Pace {
    volume: u32,
    checkpoint: u32,
}

enum Stage {
    Taken(Checkpoint),
    /// With the parts of the ring that are not discarded yet.
    Stored(Arc<Map>, Vec<(u64, u32)>),
}

struct Question {
    ticket: Ticket,
    /// See [`History::on_answer`].
    floor: usize,
    /// The state that a transaction has left. `None` for a read.
    outcome: Option<Map>,
}

impl Pace {
    fn draw(random: &mut Prng) -> Pace {
        Pace { volume: *random.pick(&[30, 100, 100]), checkpoint: *random.pick(&[5, 20, 100]) }
    }
}

impl Holder {
    pub fn take_over(volume: &mut Volume, history: &mut History, seed: &Prng) -> Holder {
        let mut random = seed.split("holder", volume.epoch);
        let (pace, workload) = (Pace::draw(&mut random), seed.split("workload", u64::from(random.one_in(4))));
        let journal = volume.take_over(random.next_u64());
        let latest = content(&journal.durable_view());
        history.on_take_over(&latest);
        let (operations, answers, checkpoint, questions, kept_view) = Default::default();
        let epoch = volume.epoch;
        Holder { epoch, journal, pace, random, workload, latest, operations, answers, checkpoint, questions, kept_view }
    }

    pub fn step(&mut self, volume: &mut Volume, history: &mut History) {
        match self.random.below(20) {
            0..4 => self.transact(volume, history),
            4 => {
                let ticket = self.journal.confirm();
                self.questions.push(Question { ticket, floor: history.revealed(), outcome: None });
            }
            5 => self.read_unconfirmed(history),
            6..10 => self.take_work(),
            10..14 if self.random.percent(self.pace.volume) => self.land_operation(volume),
            14..17 => self.receive_answer(),
            17..19 if self.random.percent(self.pace.checkpoint) => self.advance_checkpoint(volume),
            19 if self.random.one_in(10) => self.journal.request_checkpoint(),
            _ => {}
        }
        self.answer_questions(history);
    }

    /// Any subset of what is in flight reaches the volume before the fence does.
    pub fn land_some_operations(&mut self, volume: &mut Volume) {
        for _ in 0..self.random.index(self.operations.len() + 1) {
            self.land_operation(volume);
        }
    }

    /// Without further questions, all that wait get their answers, and there is room for more.
    pub fn finish(&mut self, volume: &mut Volume, history: &mut History) {
        self.take_work();
        while !self.operations.is_empty() || !self.answers.is_empty() || self.checkpoint.is_some() {
            self.land_operation(volume);
            self.receive_answer();
            self.advance_checkpoint(volume);
            self.take_work();
            self.answer_questions(history);
        }
        assert!(self.questions.is_empty(), "a ticket is never reached");
        assert!(self.journal.has_room(), "the journal stays full");
        assert!(content(&self.journal.durable_view()) == self.latest, "a transaction never becomes durable");
    }

    fn transact(&mut self, volume: &Volume, history: &mut History) {
        let view = self.journal.latest_view();
        let mut transaction = Transaction::new(&view);
        // One without changes stands for a failed condition, which reveals the latest view too.
        if self.journal.has_room() && !self.random.one_in(8) {
            let number = number_of(&self.latest) as u64 + 1;
            // Clients repeat what a crash has lost, so the records of two openings may have the same changes.
            let mut random = self.workload.split("transaction", number);
            for _ in 0..random.between(1, 3) {
                let key = draw_key(&mut random);
                if random.one_in(3) {
                    self.latest.remove(&key);
                    transaction.delete(key);
                } else {
                    let length = *random.pick(&VALUE_BYTES);
                    let value = Bytes::from(random.bytes(length));
                    self.latest.insert(key.clone(), value.clone());
                    transaction.put(key, value);
                }
            }
            let number = Bytes::copy_from_slice(&number.to_le_bytes());
            self.latest.insert(Bytes::from_static(NUMBER), number.clone());
            transaction.put(NUMBER, number);
            if self.epoch == volume.epoch {
                history.on_commit(self.latest.clone());
            }
        }
        self.check_rows(&transaction, &self.latest.clone());
        let ticket = self.journal.commit(transaction.finish());
        self.questions.push(Question { ticket, floor: history.revealed(), outcome: Some(self.latest.clone()) });
    }

    /// As for the events of a watcher: the state may be old, but it must not be lost.
    fn read_unconfirmed(&mut self, history: &mut History) {
        let view = self.journal.durable_view();
        let state = content(&view);
        history.on_answer(&state, 0);
        if let Some((kept_view, kept_state)) = self.kept_view.replace((view, state)) {
            self.check_rows(&kept_view, &kept_state);
        }
    }

    fn take_work(&mut self) {
        while let Some(request) = self.journal.take_request() {
            if request.writes.is_empty() {
                self.operations.push((request.round, None));
            }
            self.operations.extend(request.writes.into_iter().map(|write| (request.round, Some(write))));
        }
        if let Some(checkpoint) = self.journal.take_checkpoint() {
            let changes = checkpoint.changes().filter_map(|(key, value)| Some((key, value?))).collect();
            let durable = content(&self.journal.durable_view());
            assert!(number_of(&changes) <= number_of(&durable), "a checkpoint is ahead of the journal");
            assert!(self.checkpoint.replace(Stage::Taken(checkpoint)).is_none(), "there are two checkpoints at once");
        }
    }

    fn land_operation(&mut self, volume: &mut Volume) {
        if self.epoch != volume.epoch {
            return;
        }
        let Some((round, write)) = take_any(&mut self.operations, &mut self.random) else { return };
        if let Some((offset, bytes)) = write {
            volume.write(offset, &bytes);
        }
        if self.operations.iter().all(|(other, _)| *other != round) {
            self.answers.push(round);
        }
    }

    fn receive_answer(&mut self) {
        if let Some(round) = take_any(&mut self.answers, &mut self.random) {
            self.journal.on_done(round);
        }
    }

    fn advance_checkpoint(&mut self, volume: &mut Volume) {
        let is_fenced = self.epoch != volume.epoch;
        self.checkpoint = match self.checkpoint.take() {
            Some(Stage::Stored(tree, released)) if released.is_empty() => {
                self.journal.on_checkpoint(tree);
                None
            }
            Some(Stage::Stored(tree, mut released)) if !is_fenced => {
                let (offset, length) = take_any(&mut released, &mut self.random).unwrap();
                // A crash may prevent a discard, so the replay must also cope with the records of earlier laps.
                if self.random.one_in(2) {
                    volume.discard(offset, length);
                }
                Some(Stage::Stored(tree, released))
            }
            // The disks are full.
            Some(Stage::Taken(mut checkpoint)) if !is_fenced && self.random.one_in(3) => {
                checkpoint.include_later_deletions(self.journal.durable_sequence());
                let deleted_keys = checkpoint.deleted_keys();
                Arc::make_mut(&mut volume.tree).retain(|key, _| !deleted_keys.contains(key));
                self.journal.on_merge(Arc::clone(&volume.tree) as _);
                Some(Stage::Taken(checkpoint))
            }
            Some(Stage::Taken(checkpoint)) if !is_fenced => {
                volume.store(&checkpoint);
                Some(Stage::Stored(Arc::clone(&volume.tree), checkpoint.released))
            }
            stage => stage,
        };
    }

    fn answer_questions(&mut self, history: &mut History) {
        for question in self.questions.extract_if(.., |question| self.journal.has_reached(question.ticket)) {
            let state = question.outcome.unwrap_or_else(|| content(&self.journal.durable_view()));
            history.on_answer(&state, question.floor);
        }
    }

    /// Reads one row, and the first rows of a range that may be empty or reversed.
    fn check_rows(&mut self, rows: &dyn Rows, expected: &Map) {
        let (from, to, limit) = (draw_key(&mut self.random), draw_key(&mut self.random), 1 + self.random.index(20));
        assert!(rows.get(&from).unwrap().as_ref() == expected.get(&from), "the row {from:?} differs");
        let direction = if limit % 2 == 0 { Direction::Forward } else { Direction::Backward };
        let scanned = scan(rows, direction, &from, &to, limit);
        let expected = direction.order(expected.iter()).filter(|(key, _)| (&from..&to).contains(key)).take(limit);
        assert!(scanned.iter().map(|(key, value)| (key, value)).eq(expected), "the rows [{from:?}, {to:?}) differ");
    }
}

fn draw_key(random: &mut Prng) -> Bytes {
    format!("key {}", random.below(KEYS)).into()
}

fn take_any<T>(items: &mut Vec<T>, random: &mut Prng) -> Option<T> {
    (!items.is_empty()).then(|| items.swap_remove(random.index(items.len())))
}

fn content(view: &View) -> Map {
    scan(view, Direction::Forward, b"", b"z", usize::MAX).into_iter().collect()
}

fn scan(rows: &dyn Rows, direction: Direction, from: &[u8], to: &[u8], limit: usize) -> Vec<(Bytes, Bytes)> {
    let mut found = Vec::new();
    let scanned = rows.scan_in(direction, from, to, &mut |key, value| {
        found.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
        if found.len() < limit { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    });
    scanned.unwrap();
    found
}
