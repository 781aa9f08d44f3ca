//! Part 0 carries out the moves of the planner, one step at a time. Each step is complete in itself, so a move is not recorded:
//! the next holder plans anew.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use holdfast_table_engine::moves::{MoveStep, Moved};
use holdfast_table_engine::owners::{LearnOwners, ListRanges};
use holdfast_table_engine::planner::{Load, Move, plan_move};
use holdfast_table_engine::position::{Interval, Position};
use holdfast_table_engine::report::{GetReport, GetTallies};
use holdfast_table_engine::{Reply, Report, Table, Target};
use holdfast_testkit_random::Prng;
use tokio::time::{Instant, sleep};

use super::HeldPart;
use super::membership::{Survey, Surveys, next_survey};
use crate::holders::ask_once;
use crate::storage::Storage;
use crate::survey::{ask_briefly, ask_each, wait_for_delivery};

/// How long a part is not asked again for a space of which it could give nothing.
const IMMOVABLE_FOR: Duration = Duration::from_secs(600);
/// A move ends after so many steps in a row that have moved nothing.
const FUTILE_STEPS_MAX: u32 = 32;
const RANDOM_MOVES_EVERY: Duration = Duration::from_millis(25);
const RANDOM_BORDERS: u32 = 16;

/// Since when each source has had only rows that are too heavy.
type Immovable = BTreeMap<(Target, u8), Instant>;

impl<S: Storage> HeldPart<S> {
    pub(super) async fn move_ranges(self: Arc<Self>, mut surveys: Surveys) -> ! {
        if self.options.moves_constantly {
            self.move_at_random(surveys).await;
        }
        let mut immovable = Immovable::new();
        let mut sizes_at_rest = Vec::new();
        loop {
            let survey = next_survey(&mut surveys).await;
            immovable.retain(|_, since| since.elapsed() < IMMOVABLE_FOR);
            let size_of = |report: &Report| (report.used_bytes, report.quota_bytes, report.are_disks_full);
            let sizes: Vec<_> = survey.reports.iter().map(|report| report.as_ref().map(size_of)).collect();
            if survey.parts() > 1 && sizes != sizes_at_rest {
                let is_at_rest = self.even_out(&survey, &mut immovable).await && immovable.is_empty();
                sizes_at_rest = if is_at_rest { sizes } else { Vec::new() };
            }
        }
    }

    /// Makes at most one move for each space. Returns whether all parts have answered, and none was needed.
    async fn even_out(&self, survey: &Survey, immovable: &mut Immovable) -> bool {
        let targets: Vec<Target> = survey.tables.iter().flat_map(movable_targets).collect();
        let call = GetTallies(targets.iter().map(|target| target.space.id).collect());
        let tallies = ask_each(&*self.holders, survey.parts(), &call).await;
        let mut reports = survey.reports.clone();
        let mut is_at_rest = tallies.iter().all(Option::is_some);
        for (number, target) in targets.into_iter().enumerate() {
            let of_parts = reports.iter().zip(&tallies);
            let loads =
                of_parts.filter_map(|(report, tallies)| Load::of(report.as_ref()?, tallies.as_ref()?[number].size));
            let loads: Vec<Load> = loads.collect();
            let Some(order) = plan_move(&loads, |source| !immovable.contains_key(&(target, source))) else { continue };
            is_at_rest = false;
            if self.carry_out(target, order).await == Ok(0) {
                immovable.insert((target, order.source), Instant::now());
            }
            self.announce_owners(target, survey.parts()).await;
            for part in [order.source, order.receiver] {
                reports[usize::from(part)] = ask_briefly(&*self.holders, part, &GetReport).await;
            }
        }
        is_at_rest
    }

    /// Returns the weight that has moved.
    async fn carry_out(&self, target: Target, Move { source, receiver, weight }: Move) -> Reply<u64> {
        let mut moved_weight = 0;
        let mut from = None;
        let mut futile_steps = 0;
        while moved_weight < weight && futile_steps < FUTILE_STEPS_MAX {
            let began = Instant::now();
            futile_steps += 1;
            let step = MoveStep { target, receiver, from: from.clone(), weight_max: weight - moved_weight };
            match ask_once(&*self.holders, source, step).await {
                Ok(None) => from = Some(Position::new()),
                Ok(Some(Moved::Range { weight, end })) => {
                    moved_weight += weight;
                    futile_steps = 0;
                    from = Some(end);
                }
                Ok(Some(Moved::Nothing { .. })) if moved_weight > 0 => break,
                Ok(Some(Moved::Nothing { next })) => from = Some(next),
                Err(refusal) if refusal.is_final() || futile_steps == FUTILE_STEPS_MAX => return Err(refusal),
                Err(_) => {}
            }
            let report_of_source = || ask_once(&*self.holders, source, GetReport);
            wait_for_delivery(report_of_source, |part, channel| if part == receiver { channel.written } else { 0 })
                .await?;
            // Half of the time is left to the clients alone.
            sleep(began.elapsed()).await;
        }
        Ok(moved_weight)
    }

    /// A part that misses it only keeps a longer way to them, until the next move.
    async fn announce_owners(&self, target: Target, parts: u8) {
        let reports = ask_each(&*self.holders, parts, &GetReport).await;
        let answers = ask_each(&*self.holders, parts, &ListRanges(target)).await;
        let ranges: Vec<_> = answers.into_iter().flatten().flatten().collect();
        let mut announcements = Vec::new();
        for Report { part, opening, steps, .. } in reports.into_iter().flatten() {
            let call = LearnOwners { target, opening, steps, ranges: ranges.clone() };
            announcements.push(async move { ask_briefly(&*self.holders, part, &call).await });
        }
        join_all(announcements).await;
    }

    async fn move_at_random(&self, surveys: Surveys) -> ! {
        let mut random = Prng::new(self.storage.random());
        loop {
            sleep(RANDOM_MOVES_EVERY).await;
            let survey = Arc::clone(&surveys.borrow());
            let targets: Vec<Target> = survey.tables.iter().flat_map(movable_targets).collect();
            if targets.is_empty() {
                continue;
            }
            let source = random.below(survey.parts().into()) as u8;
            let border = Interval::segment(random.below(RANDOM_BORDERS.into()) as u32, RANDOM_BORDERS).from;
            let step = MoveStep {
                target: *random.pick(&targets),
                receiver: random.below(survey.parts().into()) as u8,
                from: random.percent(50).then_some(border),
                weight_max: 1 << random.between(7, 20),
            };
            ask_briefly(&*self.holders, source, &step).await;
            if random.percent(20) {
                self.announce_owners(step.target, survey.parts()).await;
            }
        }
    }
}

fn movable_targets(table: &Table) -> Vec<Target> {
    table.with_indexes().filter(|index| !table.is_local(*index)).map(|index| table.target(index)).collect()
}
