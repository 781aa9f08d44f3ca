//! Runs two or three sites of a mirror in random order of their steps, with users that write, people that change roles and
//! force takeovers, crashes, pauses, lost replies, a store that is away or loses backups, and clocks that are days apart.
//! `disasters` adds sites that are set back, full disks and damaged records.

#![allow(clippy::unwrap_used, reason = "a failure of a test's own set-up needs no words")]

mod directed;
mod disasters;
mod site;
#[path = "../../../repository/tests/simulation/store.rs"]
mod store;
mod world;

use std::ops::RangeInclusive;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, Waker};

use holdfast_backup_mirror::{Intent, Lasting, Report, Role, advance, dissolve};
use holdfast_reasons::{Obstacle, Reason};
use holdfast_testkit_seeds::for_each_seed;

use self::site::Simulated;
use self::world::{Disk, PAIR, POD, THIRD, World};

const SEEDS: RangeInclusive<u64> = 1..=100;
/// The search for a planted bug ends with its first failure.
const PLANTED_SEEDS: RangeInclusive<u64> = 1..=5000;
const DAY_MS: u64 = 86_400_000;
const STEPS: usize = 4000;

type Advanced = (Report, Result<(), Obstacle>);
type Process<'a> = Pin<Box<dyn Future<Output = Advanced> + 'a>>;

/// What people do in a run.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum People {
    /// They only change roles. Nothing may diverge then, and each primary has all writes.
    Plan,
    Force,
    /// They also take volumes from a standby, and requests arrive late. Users may then see members of different instants.
    Meddle,
}

fn poll<T>(future: Pin<&mut (impl Future<Output = T> + ?Sized)>) -> Poll<T> {
    future.poll(&mut Context::from_waker(Waker::noop()))
}

fn finish<T>(world: &World, future: impl Future<Output = T>) -> T {
    let mut future = pin!(future);
    loop {
        let polled = poll(future.as_mut());
        world.note_records();
        if let Poll::Ready(result) = polled {
            return result;
        }
    }
}

fn start(world: &World, number: usize) -> Process<'_> {
    let intent = world.places[number].intent.get();
    Box::pin(async move { advance(&Simulated { world, number, intent }, intent).await })
}

/// Advances a site once.
fn obstacle(world: &World, site: usize) -> Option<Reason> {
    finish(world, start(world, site)).1.err().map(|failure| failure.reason)
}

/// The application writes if it can have its volumes.
fn use_volumes(world: &World, site: usize, people: People) {
    let Some(pair) = world.pair(site) else { return };
    assert!(people == People::Meddle || world.instants.borrow().contains(&pair), "the members show different instants");
    let of_pair = world.writes.borrow().iter().filter(|(member, ..)| PAIR.contains(&member.as_str())).count();
    assert!(
        people > People::Plan || pair.iter().flatten().flatten().count() == of_pair,
        "a planned handover has lost a write"
    );
    let usable: Vec<String> = {
        let disks = world.places[site].disks.borrow();
        disks.iter().filter(|(_, disk)| disk.is_usable()).map(|(name, _)| name.clone()).collect()
    };
    world.write(site, &usable[world.below(usable.len())]);
    world.instants.borrow_mut().extend(world.pair(site));
}

fn stop_pods(world: &World, site: usize) {
    let mut disks = world.places[site].disks.borrow_mut();
    disks.values_mut().filter(|disk| disk.holder == POD).for_each(|disk| disk.holder.clear());
}

fn change_intent(world: &World, site: usize, people: People) {
    let Some(term) = world.last_record().map(|record| record.state.term) else { return };
    let mut intent = world.places[site].intent.get();
    // Sometimes that of an old manifest.
    let named = Some(if world.store.percent(75) { term } else { 1 + world.below(term as usize) as u64 });
    match world.below(if people == People::Plan { 2 } else { 4 }) {
        0 => intent.role = Role::Standby,
        1 => intent.role = Role::Primary,
        2 => (intent.role, intent.take_over_after) = (Role::Primary, named),
        _ => (intent.role, intent.resync_after) = (Role::Standby, named),
    }
    intent.interval_ms = [0, 100, u64::MAX][world.below(3)];
    intent.lasting = [Lasting::None, Lasting::All][world.below(2)];
    world.log(site, format!("{intent:?}"));
    world.places[site].intent.set(intent);
}

fn change_members(world: &World, site: usize) {
    let has_third = world.places.iter().any(|place| place.disks.borrow().contains_key(THIRD));
    if world.pair(site).is_some() {
        let mut disks = world.places[site].disks.borrow_mut();
        disks.get_mut(PAIR[0]).unwrap().size_bytes += 1;
        disks.extend((!has_third && world.store.percent(30)).then(|| (THIRD.to_owned(), Disk::default())));
    }
}

fn meddle(world: &World, site: usize) {
    let late = world.late_holds.borrow_mut().pop();
    if let Some((site, member, holder)) = late {
        world.log(site, format!("a late request attaches {member} to {holder}"));
        world.places[site].disks.borrow_mut().get_mut(&member).unwrap().attach(&holder);
    } else if world.places[site].disks.borrow().get(PAIR[0]).is_some_and(|disk| !disk.snapshots.is_empty()) {
        world.write(site, PAIR[0]);
    }
}

fn lose_a_backup(world: &World, site: usize) {
    let mut backups = world.backups.borrow_mut();
    let mut present: Vec<_> = backups.iter_mut().filter(|(_, content)| content.is_some()).collect();
    if !present.is_empty() {
        let ((_, backup), content) = present.swap_remove(world.below(present.len()));
        world.log(site, format!("the backup {backup} is lost"));
        *content = None;
    }
}

fn run(world: &World, people: People) {
    world.store.failure_percent.set([0, 1, 3][world.below(3)]);
    world.store.stale_percent.set([0, 20][world.below(2)]);
    let mut processes: Vec<Process<'_>> = (0..world.places.len()).map(|number| start(world, number)).collect();
    let mut paused = None;
    let mut disasters = disasters::Disasters::new(world, people);
    // Like `writes`, these are events in a thousand steps.
    let losses = [0, 0, 1, 6][world.below(4)];
    let meddling = if people == People::Meddle { [2, 8][world.below(2)] } else { 0 };
    // In some runs the application is mostly idle, so that sites differ only in their points.
    let writes = [2, 40][world.below(2)];
    for _ in 0..STEPS {
        let site = world.below(world.places.len());
        let place = &world.places[site];
        match world.below(1000) {
            draw if draw < writes => use_volumes(world, site, people),
            40..55 => stop_pods(world, site),
            55..62 => change_intent(world, site, people),
            62..68 => processes[site] = start(world, site),
            68..72 => place.is_cut_off.set(world.store.percent(40)),
            72..75 => paused = world.store.percent(50).then_some(site),
            75..79 => world.jobs.borrow_mut().iter_mut().for_each(|job| job.is_known &= job.site != site),
            79..95 => {
                let mut jobs = world.jobs.borrow_mut();
                jobs.retain(|job| job.is_known || !job.writes.is_empty());
                let place = jobs.len().saturating_sub(1 + world.below(4));
                jobs.get_mut(place).map(|job| world.step_job(job));
            }
            95 => place.clock_offset_ms.set(world.below(5) as u64 * DAY_MS),
            96 => change_members(world, site),
            97 => place.known_record.set(None),
            98..100 => place.is_read_only.set(world.store.percent(20)),
            draw if (100..100 + losses).contains(&draw) => lose_a_backup(world, site),
            draw if (110..110 + meddling).contains(&draw) => meddle(world, site),
            120..126 => {
                if disasters.strike(world, site) {
                    processes[site] = start(world, site);
                }
            }
            _ if paused == Some(site) => continue,
            _ => {
                if let Poll::Ready((_, result)) = poll(processes[site].as_mut()) {
                    result.unwrap_or_else(|failure| world.log(site, format!("{}: {failure}", failure.reason)));
                    processes[site] = start(world, site);
                }
            }
        }
        world.note_records();
        world.check_no_write_is_lost();
    }
}

/// Asks a site for this until it has it, and returns whether it has.
fn request(world: &World, site: usize, role: Role, is_forced: bool) -> bool {
    let term = world.last_record().map(|record| record.state.term);
    let intent = Intent {
        role,
        take_over_after: term.filter(|_| is_forced),
        resync_after: term,
        interval_ms: 0,
        lasting: Lasting::All,
    };
    world.places[site].intent.set(intent);
    world.log(site, format!("{intent:?}"));
    let attempt = || {
        let (_, result) = finish(world, start(world, site));
        world.check_no_write_is_lost();
        result.inspect_err(|failure| world.log(site, format!("{}: {failure}", failure.reason))).is_ok()
    };
    attempt() || attempt()
}

/// Forces a site, after a resync if it cannot continue with its own data.
fn take_over(world: &World, site: usize) -> bool {
    request(world, site, Role::Primary, true) || {
        request(world, site, Role::Standby, false);
        request(world, site, Role::Primary, true)
    }
}

/// A third member that was in no point of a former primary is not overwritten. A person saves and deletes it.
fn follow(world: &World, site: usize) -> bool {
    request(world, site, Role::Standby, false) || {
        assert_eq!(obstacle(world, site), Some(Reason::NameTaken), "site {site} does not follow");
        let third = world.places[site].disks.borrow_mut().remove(THIRD).unwrap();
        assert!(third.is_usable(), "the mirror refuses a volume that it holds");
        world.saved.borrow_mut().insert(site.to_string(), third);
        request(world, site, Role::Standby, false)
    }
}

/// Without faults, some site becomes primary, all others follow, and a planned handover keeps everything.
fn recover(world: &World, people: People) {
    world.store.failure_percent.set(0);
    world.store.stale_percent.set(0);
    for place in &world.places {
        place.is_cut_off.set(false);
        place.is_read_only.set(false);
        place.disks.borrow_mut().values_mut().for_each(|disk| disk.slots_max = None);
    }
    let sites = world.places.len();
    let owner =
        world.last_record().and_then(|record| world.places.iter().position(|place| place.id == record.state.owner));
    let mut candidates = (0..sites).map(|turn| (owner.unwrap_or(0) + turn) % sites);
    let primary = candidates.find(|site| take_over(world, *site)).expect("some site can become primary");
    use_volumes(world, primary, people);
    assert!(request(world, primary, Role::Primary, false));
    let (next, content) = ((primary + 1) % sites, world.pair(primary).expect("the primary serves"));
    for site in (0..sites).filter(|site| *site != primary) {
        assert!(follow(world, site) && world.pair(site).is_none(), "site {site} does not follow");
    }
    stop_pods(world, primary);
    assert!(request(world, primary, Role::Standby, false) && request(world, next, Role::Primary, false));
    assert_eq!((world.pair(primary), world.pair(next).as_ref()), (None, Some(&content)));
    assert!(world.last_record().unwrap().state.points.len() <= 2 + 2 * sites, "points pile up");
    let site = Simulated { world, number: primary, intent: world.places[primary].intent.get() };
    finish(world, dissolve(&site)).unwrap();
    assert_eq!(world.pair(primary), Some(content));
}

fn simulate(seeds: RangeInclusive<u64>) {
    let (mut forced, mut diverged) = (0, 0);
    let count = for_each_seed(seeds, |seed| {
        let people = [People::Plan, People::Force, People::Force, People::Meddle][seed as usize % 4];
        let world = World::new(seed, if seed % 5 == 0 { 3 } else { 2 });
        run(&world, people);
        assert!(people > People::Plan || !world.has_diverged(), "a site has diverged although nothing was forced");
        forced += u64::from(world.records.borrow().values().any(|record| record.state.is_forced));
        diverged += u64::from(world.has_diverged());
        recover(&world, people);
    });
    eprintln!("{count} seeds, of which {forced} had a forced takeover, and {diverged} a site that diverged");
    assert!(count < 100 || diverged > count / 10, "few runs reach a divergence");
}

#[test]
fn no_order_of_steps_loses_a_write_or_mixes_two_points() {
    simulate(SEEDS);
}

#[cfg(debug_assertions)]
#[test]
fn planted_bugs_are_found() {
    use holdfast_backup_mirror::bugs;
    let wake_late = directed::a_primary_that_wakes_after_its_records_were_deleted_commits_nothing;
    holdfast_testkit_planted::must_find(bugs::RECREATED_RECORD_BELIEVED, wake_late);
    let set_back = disasters::a_primary_that_was_set_back_is_fenced_and_gets_its_last_point_again;
    holdfast_testkit_planted::must_find(bugs::SET_BACK_IGNORED, set_back);
    let fill_up = disasters::a_standby_that_has_filled_up_during_a_point_takes_over_with_the_one_before;
    holdfast_testkit_planted::must_find(bugs::ROLLBACK_KEEPS_HALF_POINT, fill_up);
    for bug in [
        bugs::OLD_FORCE_REPEATED,
        bugs::DIVERGENCE_OVERWRITTEN,
        bugs::ABANDONED_POINT_OVERWRITTEN,
        bugs::HALF_POINT_PROMOTED,
        bugs::FORMER_DOWNLOAD_NOT_FENCED,
        bugs::RELEASED_WITHOUT_LAST_POINT,
        bugs::UNREACHED_POINT_CLAIMED,
    ] {
        holdfast_testkit_planted::must_find(bug, || simulate(PLANTED_SEEDS));
    }
}
