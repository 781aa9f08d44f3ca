//! Successive holders of the real journal, over a model of a fenced volume. Writes land in any order, answers come late,
//! and a holder is replaced at any step: after a crash, or during a pause from which it resumes. `HOLDFAST_SEEDS` selects
//! other seeds.

#![allow(clippy::unwrap_used, reason = "tests")]

mod history;
mod holder;
mod torn;
mod volume;

use holdfast_testkit_random::Prng;

use crate::history::History;
use crate::holder::Holder;
use crate::volume::{HEADER, Volume};

const HOLDERS: u64 = 12;
const STEPS_MAX: u64 = 400;

fn simulate(seed: u64) {
    let (mut random, mut volume, mut history) = (Prng::new(seed), Volume::new(), History::new());
    let mut former_holders: Vec<Holder> = Vec::new();
    for _ in 0..HOLDERS {
        let mut holder = Holder::take_over(&mut volume, &mut history, &random);
        // A holder that ends early leaves the records of its predecessor behind its own.
        let steps_max = *random.pick(&[12, 40, STEPS_MAX, STEPS_MAX]);
        for _ in 0..random.below(steps_max) {
            holder.step(&mut volume, &mut history);
            if !former_holders.is_empty() && random.one_in(8) {
                let resumed = random.index(former_holders.len());
                former_holders[resumed].step(&mut volume, &mut history);
            }
        }
        if random.one_in(4) {
            holder.finish(&mut volume, &mut history);
        }
        holder.land_some_operations(&mut volume);
        if random.one_in(2) {
            former_holders.push(holder);
        }
    }
    let mut last = Holder::take_over(&mut volume, &mut history, &random);
    while volume.checkpoint.offset < 2 * HEADER.ring_bytes {
        (0..STEPS_MAX).for_each(|_| last.step(&mut volume, &mut history));
        last.finish(&mut volume, &mut history);
    }
}

#[test]
fn nothing_that_was_revealed_is_lost_and_no_read_is_stale() {
    holdfast_testkit_seeds::for_each_seed(1..=300, simulate);
}

#[cfg(debug_assertions)]
mod planted {
    use holdfast_service_journal::bugs;
    use holdfast_testkit_planted::must_find;

    fn search() {
        (1..=300).for_each(super::simulate);
    }

    #[test]
    fn an_answer_without_a_confirmation_is_found() {
        must_find(bugs::JOURNAL_SKIPS_CONFIRMATION, search);
    }

    #[test]
    fn a_view_of_unwritten_transactions_is_found() {
        must_find(bugs::JOURNAL_SHOWS_UNWRITTEN, search);
    }

    #[test]
    fn a_record_that_is_accepted_behind_a_gap_is_found() {
        must_find(bugs::JOURNAL_GAP_ACCEPTED, search);
    }

    #[test]
    fn a_ring_that_is_reused_before_its_checkpoint_is_found() {
        must_find(bugs::JOURNAL_REUSES_RING_EARLY, search);
    }

    #[test]
    fn a_deletion_that_reaches_the_tree_before_the_journal_is_found() {
        must_find(bugs::JOURNAL_DELETES_BEFORE_DURABLE, search);
    }
}
