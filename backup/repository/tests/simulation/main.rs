//! Runs writers, deletions, cancels and sweeps side by side, in random order of their steps. Any of them may crash after
//! any step, or sleep while the others do everything. Their clocks are days apart.
//!
//! `HOLDFAST_SEEDS` selects other seeds.

#![allow(clippy::unwrap_used, reason = "a failure of a test's own set-up needs no words")]

mod store;

use std::assert_matches;
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use holdfast_backup_repository::{BackupId, Commit, Error, Line, PackId, State, Store as _};
use holdfast_testkit_random::Prng;
use holdfast_testkit_seeds::for_each_seed;
use holdfast_types::id::VolumeId;

use crate::store::{Failed, Model};

const SEEDS: u64 = 4000;
const BURSTS: usize = 25;
const PROCESSES_MAX: usize = 6;
const GRACE: Duration = Duration::from_secs(86_400);
const DAY_MS: u64 = 86_400_000;

type Process<'a> = Pin<Box<dyn Future<Output = Result<(), Error<Failed>>> + 'a>>;

struct World {
    seed: u64,
    store: Model,
    known: RefCell<Known>,
}

/// What processes were asked to do, and what they have reported.
#[derive(Default)]
struct Known {
    runs: Vec<BackupId>,
    committed: BTreeSet<BackupId>,
    cancelled: BTreeSet<BackupId>,
    deletion_begun: BTreeSet<BackupId>,
    deleted: BTreeSet<BackupId>,
    /// Packs that a sweep has found unused. The grace period must not be what protects a pack.
    unused: BTreeSet<PackId>,
}

fn encode(packs: &[PackId]) -> Bytes {
    packs.iter().map(|pack| format!("{pack}\n")).collect::<String>().into()
}

fn decode(manifest: &[u8]) -> Vec<PackId> {
    str::from_utf8(manifest).unwrap().lines().map(|line| line.parse().unwrap()).collect()
}

fn poll<F: Future + ?Sized>(future: Pin<&mut F>) -> Poll<F::Output> {
    future.poll(&mut Context::from_waker(Waker::noop()))
}

fn finish<F: Future>(future: F) -> F::Output {
    let mut future = pin!(future);
    loop {
        if let Poll::Ready(output) = poll(future.as_mut()) {
            return output;
        }
    }
}

impl World {
    fn new(seed: u64) -> World {
        World { seed, store: Model::new(Prng::new(seed)), known: RefCell::default() }
    }

    fn line(&self) -> Line<'_, Model> {
        Line { store: &self.store, id: VolumeId::from_bytes([1; 16]).unwrap() }
    }

    fn below(&self, bound: usize) -> usize {
        self.store.dice.borrow_mut().index(bound)
    }

    fn clock(&self) -> u64 {
        self.below(10) as u64 * DAY_MS
    }

    fn new_run(&self) -> BackupId {
        let runs = &mut self.known.borrow_mut().runs;
        runs.push(BackupId::after(runs.last().copied(), self.clock(), self.store.random()));
        runs[runs.len() - 1]
    }

    /// One of the last runs, because those meet the processes that are under way.
    fn recent_run(&self) -> BackupId {
        let runs = &self.known.borrow().runs;
        runs[runs.len() - 1 - self.below(runs.len().min(4))]
    }

    /// Begins or resumes a run. The backup keeps most packs of its parent and of former attempts, and adds one.
    async fn write(&self, backup: BackupId) -> Result<(), Error<Failed>> {
        let line = self.line();
        let parent = line.ended().await?.range(..backup).next_back().copied();
        let mut packs = line.begin(backup, parent).await?.map_or_else(Vec::new, |manifest| decode(&manifest));
        packs.extend(line.packs().await?.into_keys().filter(|pack| pack.run == backup));
        packs.retain(|_| self.store.percent(80));
        let pack = PackId { run: backup, first: 0, salt: u128::from(self.store.random()).to_be_bytes() };
        self.store.create(&line.pack_key(pack), Bytes::new()).await?;
        packs.push(pack);
        self.note(backup, &line.commit(backup, encode(&packs)).await?);
        Ok(())
    }

    /// What a schedule does: it completes an interrupted run, makes a further backup, and deletes the older one.
    async fn rotate(&self) -> Result<(), Error<Failed>> {
        let last = *self.known.borrow().runs.last().unwrap();
        let oldest = self.line().open_runs().await?.first().copied().unwrap_or(last);
        self.write(oldest).await?;
        self.write(self.new_run()).await?;
        self.delete(oldest).await
    }

    async fn cancel(&self, backup: BackupId) -> Result<(), Error<Failed>> {
        self.note(backup, &self.line().cancel(backup).await?);
        Ok(())
    }

    fn note(&self, backup: BackupId, commit: &Commit) {
        let known = &mut *self.known.borrow_mut();
        match commit {
            Commit::Done(_) => known.committed.insert(backup),
            Commit::Cancelled => known.cancelled.insert(backup),
        };
    }

    async fn delete(&self, backup: BackupId) -> Result<(), Error<Failed>> {
        self.known.borrow_mut().deletion_begun.insert(backup);
        self.line().delete(backup).await?;
        self.known.borrow_mut().deleted.insert(backup);
        Ok(())
    }

    async fn sweep(&self, unix_ms: u64) -> Result<(), Error<Failed>> {
        let swept = self.line().sweep(unix_ms, GRACE, |_, manifest| Ok(decode(&manifest))).await?;
        self.known.borrow_mut().unused.extend(swept.waiting.keys().chain(swept.deleted.keys()));
        Ok(())
    }

    fn start(&self) -> Process<'_> {
        match self.below(14) {
            0..=3 => Box::pin(self.write(self.new_run())),
            4 => Box::pin(self.write(self.recent_run())),
            5 => Box::pin(self.cancel(self.recent_run())),
            6..=8 => Box::pin(self.delete(self.recent_run())),
            9 | 10 => Box::pin(self.rotate()),
            _ => Box::pin(self.sweep(self.clock())),
        }
    }

    /// The packs of a backup that a reader would find.
    fn readable(&self, backup: BackupId) -> Option<Vec<PackId>> {
        let (objects, key) = (self.store.objects.borrow(), self.line().manifest_key(backup));
        let manifest = objects.get(&key).filter(|content| !Line::<Model>::is_cancel_mark(content))?;
        (!objects.contains_key(&key.replace("/b/", "/x/"))).then(|| decode(manifest))
    }

    fn check(&self) {
        let known = self.known.borrow();
        for backup in &known.runs {
            let is_lost = |pack: &PackId| {
                known.unused.contains(pack) || !self.store.objects.borrow().contains_key(&self.line().pack_key(*pack))
            };
            let problem = match self.readable(*backup) {
                None if known.committed.contains(backup) && !known.deletion_begun.contains(backup) => "is lost",
                Some(_) if known.cancelled.contains(backup) || known.deleted.contains(backup) => "has come back",
                Some(packs) if packs.iter().any(is_lost) => "names a pack that was swept",
                _ => continue,
            };
            panic!("seed {}: backup {backup} {problem}\n{}", self.seed, self.store.log.borrow().join("\n"));
        }
    }

    /// Runs a process for some steps, or until it has done an operation of a random kind. Returns its result if it ends.
    fn advance(&self, process: &mut Process<'_>) -> Option<Result<(), Error<Failed>>> {
        let steps = 1 + self.below([3, 30, 1000, 1000][self.below(4)]);
        let stop =
            format!("{} {}", ["create", "get", "list", "delete"][self.below(4)], ["r", "p", "b", "x"][self.below(4)]);
        for _ in 0..steps {
            if let Poll::Ready(result) = poll(process.as_mut()) {
                return Some(result);
            }
            if self.store.log.borrow().last().is_some_and(|operation| operation.starts_with(&stop))
                && self.store.percent(50)
            {
                break;
            }
        }
        None
    }

    fn run(&self) {
        finish(self.write(self.new_run())).unwrap();
        self.store.failure_percent.set([0, 0, 1][self.below(3)]);
        self.store.stale_percent.set([0, 0, 5, 30][self.below(4)]);
        let mut processes: Vec<Process<'_>> = Vec::new();
        for _ in 0..BURSTS {
            if processes.is_empty() || processes.len() < PROCESSES_MAX && self.store.percent(60) {
                processes.push(self.start());
            }
            // The newest process runs most often, so that the others sleep for long.
            let index = if self.store.percent(60) { processes.len() - 1 } else { self.below(processes.len()) };
            let result = self.advance(&mut processes[index]);
            let is_bug = matches!(result, Some(Err(Error::ManifestMissing { .. } | Error::InvalidRecord { .. })));
            assert!(!is_bug, "seed {}: {result:?}\n{}", self.seed, self.store.log.borrow().join("\n"));
            let crashes = self.store.percent(5);
            if result.is_some() || crashes {
                drop(processes.remove(index));
            }
            self.check();
        }
        // Those that still sleep wake up in a world that has changed.
        for process in processes {
            if self.store.percent(50) {
                _ = finish(self.rotate());
            }
            _ = finish(process);
            self.check();
        }
    }

    /// Without faults, and without a person: the next backup succeeds, and nothing that is not needed stays.
    fn recover(&self) {
        self.store.failure_percent.set(0);
        self.store.stale_percent.set(0);
        let runs = self.known.borrow().runs.clone();
        for backup in runs.iter().filter(|run| finish(self.line().state(**run)).unwrap() == State::Open) {
            finish(self.write(*backup)).unwrap();
        }
        let last = self.new_run();
        finish(self.write(last)).unwrap();
        assert!(self.readable(last).is_some());
        [20, 21].into_iter().for_each(|day| finish(self.sweep(day * DAY_MS)).unwrap());
        self.check();
        let needed: BTreeSet<PackId> =
            runs.iter().chain([&last]).filter_map(|run| self.readable(*run)).flatten().collect();
        let packs: BTreeSet<PackId> = finish(self.line().packs()).unwrap().into_keys().collect();
        assert_eq!(packs, needed, "seed {}", self.seed);
        let objects = self.store.objects.borrow();
        assert!(objects.keys().all(|key| !key.contains("/r/") && !key.contains("probe")), "seed {}", self.seed);
    }
}

fn simulate() {
    for_each_seed(1..=SEEDS, |seed| {
        let world = World::new(seed);
        world.run();
        world.recover();
    });
}

#[test]
fn no_order_of_steps_loses_a_backup() {
    simulate();
}

#[cfg(debug_assertions)]
#[test]
fn planted_bugs_are_found() {
    use holdfast_backup_repository::bugs;
    for bug in [
        bugs::MANIFESTS_LISTED_FIRST,
        bugs::DELETED_PARENT_USED,
        bugs::COMMIT_OVERWRITES,
        bugs::PARENT_DELETED_UNDER_RUN,
        bugs::EMPTY_LISTING_TRUSTED,
    ] {
        holdfast_testkit_planted::must_find(bug, simulate);
    }
}

#[test]
fn a_manifest_that_others_have_deleted_stops_sweeps_until_the_loss_is_confirmed() {
    let world = World::new(1);
    let backup = world.new_run();
    finish(world.write(backup)).unwrap();
    finish(world.sweep(0)).unwrap();
    world.store.objects.borrow_mut().remove(&world.line().manifest_key(backup));
    for day in 1..3 {
        assert_matches!(finish(world.sweep(day * DAY_MS)), Err(Error::ManifestMissing { backup: b }) if b == backup);
    }
    finish(world.delete(backup)).unwrap();
    finish(world.sweep(3 * DAY_MS)).unwrap();
    finish(world.sweep(4 * DAY_MS - 1)).unwrap();
    assert_eq!(finish(world.line().packs()).unwrap().len(), 1, "the grace period is not over");
    finish(world.sweep(4 * DAY_MS)).unwrap();
    assert!(finish(world.line().packs()).unwrap().is_empty());
}

#[test]
fn a_full_store_is_swept_although_a_record_of_all_its_unused_packs_does_not_fit() {
    // With the second reserve, one such record fits, but not its successor beside it.
    for reserve_bytes in [256 << 10, 768 << 10] {
        let world = World::new(1);
        let backup = world.new_run();
        finish(world.write(backup)).unwrap();
        for number in 0..6000_u128 {
            let pack = PackId { run: backup, first: 0, salt: number.to_be_bytes() };
            world.store.objects.borrow_mut().insert(world.line().pack_key(pack), Bytes::from_static(&[0; 1024]));
        }
        finish(world.delete(backup)).unwrap();
        world.store.capacity_bytes.set(world.store.used_bytes() + reserve_bytes);
        (0..4).for_each(|day| finish(world.sweep(day * DAY_MS)).unwrap());
        assert!(finish(world.line().packs()).unwrap().is_empty(), "{reserve_bytes}");
    }
}
