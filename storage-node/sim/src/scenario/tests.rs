mod idle;
mod last_batch;
mod moves;

use holdfast_storage_node_consensus::Standing;
use holdfast_storage_node_shard::{AdminRequest, Event};
use holdfast_types::id::SnapshotId;

use super::*;
use crate::connections::End;
use crate::disk::CrashMode;
use crate::host::{Host, Power};
use crate::scenario::slowness::Restart;
use crate::workload::Mix;
use holdfast_testkit_random::{MILLION, Prng};

const UNIFORM: Options = Options { verbose: false, also: None, is_uniform: true, disks: None };

/// A planned change of the leader: no node waits for a lease to expire.
#[test]
fn a_leader_that_has_to_stop_hands_over_within_100_ms() {
    for seed in [1, 2, 3, 5, 8] {
        let mut scenario = Scenario::new(seed, UNIFORM).unwrap();
        scenario.set_up().unwrap();
        scenario.world.attach_new(0);
        scenario.world.start_work();
        scenario.world.run_for(Duration::from_secs(1)).unwrap();
        let group = GroupId::first(scenario.world.targets[0].volume);
        let leads = |host: &Host| host.shard.as_ref().is_some_and(|shard| shard.leads(group));
        let leader = scenario.world.hosts.iter().position(leads).expect("a leader");
        let world = &mut scenario.world;
        let start = world.now;
        world.hosts[leader].push(start, Event::Stop, 0);
        let over = |world: &World| {
            let shard = world.hosts[leader].shard.as_ref().expect("it runs");
            shard.is_handed_over() && world.hosts.iter().any(leads)
        };
        assert!(world.run_until(start + Duration::from_millis(100), over).unwrap(), "seed {seed}");
        assert!(!leads(&world.hosts[leader]));
        world.crash(leader, Power::Off, CrashMode::LoseAll);
        let completed = world.targets[0].completed;
        world.run_for(Duration::from_millis(200)).unwrap();
        assert!(
            world.targets[0].completed > completed,
            "seed {seed}: the workload continues without the former leader"
        );
        world.restart(leader).unwrap();
        scenario.heal().and_then(|()| scenario.verify()).and_then(|()| scenario.compare()).unwrap();
    }
}

/// Runs in which three hosts lose power and `rot` then corrupts their logs. Returns in how many of them `damaged` logs
/// were found damaged.
fn runs_with_damaged_logs(damaged: usize, rot: impl Fn(&mut [Host], &mut Prng)) -> u32 {
    let mut runs = 0;
    for seed in 1..=12 {
        let mut scenario = Scenario::new(seed, UNIFORM).unwrap();
        if scenario.world.hosts.len() > 3 {
            continue;
        }
        begin(&mut scenario).unwrap();
        for number in 0..3 {
            scenario.world.crash(number, Power::Off, CrashMode::LoseAll);
        }
        rot(&mut scenario.world.hosts, &mut Prng::new(seed));
        for number in 0..3 {
            scenario.world.restart(number).unwrap();
        }
        let found = scenario.world.hosts.iter().filter(|host| host.found_damage).count();
        runs += u32::from(found == damaged);
        scenario.heal().and_then(|()| scenario.verify()).and_then(|()| scenario.compare()).unwrap();
    }
    runs
}

/// Neither has all of its log, and the third alone is no quorum. But it is known how far both got, and the third got as
/// far.
#[test]
fn the_third_can_lead_while_two_logs_are_damaged() {
    let both = runs_with_damaged_logs(2, |hosts, prng| {
        for host in &mut hosts[..2] {
            (0..5).any(|_| host.rot_log(prng));
        }
    });
    assert!(both >= 3, "both logs were damaged in {both} runs");
}

/// None has all of its log, and each has lost another part of it.
#[test]
fn three_damaged_logs_complete_each_other() {
    let all = runs_with_damaged_logs(3, |hosts, prng| {
        for (number, host) in hosts.iter_mut().enumerate() {
            (0..5).any(|_| host.rot_log_at(5 + number, prng));
        }
    });
    assert!(all >= 3, "all logs were damaged in {all} runs");
}

/// Works for a second, then waits for outstanding requests.
fn work(world: &mut World) -> Result<(), Failure> {
    world.start_work();
    world.run_for(Duration::from_secs(1))?;
    world.working = false;
    world.run_for(Duration::from_secs(1))
}

fn begin(scenario: &mut Scenario) -> Result<(), Failure> {
    scenario.set_up()?;
    scenario.world.attach_new(0);
    work(&mut scenario.world)
}

/// Three hosts that have worked on the first volume, and are idle.
fn worked() -> Result<Scenario, Failure> {
    let mut scenarios = (1..).map(|seed| Scenario::new(seed, UNIFORM));
    let small = |scenario: &Result<Scenario, _>| scenario.as_ref().is_ok_and(|it| it.world.hosts.len() == 3);
    let mut scenario = scenarios.find(small).expect("some seed has three hosts")?;
    begin(&mut scenario)?;
    Ok(scenario)
}

fn cut(world: &mut World, one: End, other: End) {
    world.connections.block(one, other);
    world.connections.block(other, one);
}

fn join(world: &mut World, one: End, other: End) {
    world.connections.unblock(world.now, one, other);
    world.connections.unblock(world.now, other, one);
}

/// A voter loses power before its vote is on its disk, and is asked again in the same term.
fn a_vote_is_lost_with_the_power() -> Result<(), Failure> {
    let mut scenario = worked()?;
    let world = &mut scenario.world;
    let group = GroupId::first(world.targets[0].volume);
    for number in 0..3 {
        world.crash(number, Power::Off, CrashMode::LoseAll);
    }
    // The third gets no message of the election, and so may be elected in the same term.
    cut(world, End::Node(0), End::Node(2));
    cut(world, End::Node(1), End::Node(2));
    for number in 0..3 {
        world.restart(number)?;
    }
    let standing = |world: &World, number: usize| {
        let report = world.hosts[number].shard.as_ref().expect("it runs").report();
        let volume = report.volumes.into_iter().find(|volume| volume.replica.group == group);
        volume.expect("it has a replica").replica.standing
    };
    let asks = |world: &World| (0..2).find(|number| standing(world, *number) == Standing::Candidate);
    assert!(
        world.run_until(world.now + Duration::from_secs(5), |world| asks(world).is_some())?,
        "there is no candidate"
    );
    let candidate = asks(world).expect("it just did");
    let voter = 1 - candidate;
    world.hosts[voter].disk.hang();
    let elected = |world: &World| standing(world, candidate) == Standing::Leader;
    world.run_until(world.now + Duration::from_millis(200), elected)?;
    world.crash(voter, Power::Off, CrashMode::LoseAll);
    cut(world, End::Node(0), End::Node(1));
    join(world, End::Node(voter as u8), End::Node(2));
    world.restart(voter)?;
    let leads = |host: &Host| host.shard.as_ref().is_some_and(|shard| shard.leads(group));
    let other = |world: &World| [voter, 2].iter().any(|number| leads(&world.hosts[*number]));
    assert!(world.run_until(world.now + HEAL_MAX, other)?, "the other two elect no leader");
    scenario.heal()?;
    scenario.verify()?;
    scenario.compare()
}

/// A leader is stopped while another one is elected and written to. Then a client that knows no other leader reads from
/// it.
fn a_leader_goes_on_after_its_lease() -> Result<(), Failure> {
    let mut scenario = worked()?;
    let world = &mut scenario.world;
    let group = GroupId::first(world.targets[0].volume);
    let leads = |host: &Host| host.shard.as_ref().is_some_and(|shard| shard.leads(group));
    let leader = world.hosts.iter().position(leads).expect("a leader");
    let stopped = world.hosts[leader].end;
    let former = world.targets[0].agent.expect("it is attached");
    assert!(world.stop(leader, HEAL_MAX));
    // Messages wait for the process from the beginning of its stop, and no other node can reveal how long that was.
    world.run_for(Duration::from_millis(150))?;
    for other in (0..3).map(End::Node).filter(|other| *other != stopped) {
        cut(world, stopped, other);
        cut(world, End::Client(former), other);
    }
    let next = world.attach_new(0);
    world.pace.mix = Mix { write_ppm: MILLION, ..world.pace.mix };
    world.start_work();
    world.run_for(Duration::from_secs(5))?;
    world.working = false;
    assert!(world.agents[&next].session.is_some(), "the next one is attached");
    let ranges = world.targets[0].ranges();
    for (offset, length) in ranges.into_iter().take(VERIFY_DEPTH) {
        world.with_agent(former, |agent, target, now, _| agent.read(now, target, offset, length))?;
    }
    world.run_for(Duration::from_millis(100))?;
    world.resume(leader);
    world.run_for(Duration::from_millis(100))?;
    scenario.heal()?;
    scenario.verify()?;
    scenario.compare()
}

#[test]
fn a_term_has_one_leader_though_a_voter_loses_power() {
    a_vote_is_lost_with_the_power().unwrap();
}

#[test]
fn a_leader_that_was_stopped_beyond_its_lease_answers_no_read() {
    a_leader_goes_on_after_its_lease().unwrap();
}

/// Three hosts of this version, so that all support snapshots, with an agent attached.
fn healed() -> Result<Scenario, Failure> {
    let mut scenario = worked()?;
    scenario.heal()?;
    Ok(scenario)
}

/// No host restarts, so nothing is read through another leader, which would reveal the difference too. Some discarded
/// block is not written again.
fn compare_replicas(mut scenario: Scenario) -> Result<(), Failure> {
    let world = &mut scenario.world;
    world.pace.mix = Mix { write_ppm: MILLION / 2, zero_ppm: MILLION / 2, ..world.pace.mix };
    work(world)?;
    scenario.compare_content()
}

#[test]
fn replicas_of_a_volume_are_equal() {
    compare_replicas(healed().unwrap()).unwrap();
}

/// A volume begins with a snapshot of another one, which is then deleted.
fn clone_first(scenario: &mut Scenario) -> Result<(), Failure> {
    let volume = scenario.world.targets[0].volume;
    let snapshot = SnapshotId::from_bytes([1; 16]).expect("it is not zero");
    let take = AdminRequest::TakeSnapshot { volume, snapshot, name: "first".to_owned(), held: false };
    scenario.ask_volume(volume, &take)?;
    scenario.world.run_for(Duration::from_secs(1))?;
    scenario.world.note_snapshots();
    let reports = scenario.reports().into_iter().flatten().flat_map(|report| report.volumes);
    let report = reports.into_iter().find(|report| report.volume == volume).expect("its replicas exist");
    assert!(scenario.world.clone_snapshot(volume, &report.snapshots[0]));
    let clone = *scenario.world.clones.keys().next().expect("it was just asked for");
    scenario.wait_ready(clone)?;
    // The snapshot would also prevent its origin from writing in place.
    scenario.ask_volume(volume, &AdminRequest::DeleteSnapshot { volume, snapshot }).map(drop)
}

/// A volume is still written to after another one began with a snapshot of it.
fn a_clone_stays_what_it_was(mut scenario: Scenario) -> Result<(), Failure> {
    clone_first(&mut scenario)?;
    work(&mut scenario.world)?;
    scenario.compare_content()?;
    scenario.repaired()
}

#[test]
fn a_clone_and_its_origin_see_their_own_writes_only() {
    let mut scenario = healed().unwrap();
    clone_first(&mut scenario).unwrap();
    scenario.world.run_for(Duration::from_secs(1)).unwrap();
    assert!(scenario.world.use_clone(), "it has elected a leader");
    work(&mut scenario.world).unwrap();
    scenario.verify().unwrap();
    scenario.compare_content().unwrap();
}

#[test]
fn writes_to_its_origin_do_not_change_a_clone() {
    a_clone_stays_what_it_was(healed().unwrap()).unwrap();
}

fn all_disks_stay_slow(restart: Restart) -> Result<(), Failure> {
    healed()?.work_on_slow_disks(Slowness { flush: Duration::from_secs(2), has_fast_disk: false, restart })
}

#[test]
fn writes_continue_while_all_disks_stay_slow() {
    for restart in [Restart::Nobody, Restart::Leader, Restart::All] {
        all_disks_stay_slow(restart).unwrap();
    }
}

#[cfg(debug_assertions)]
mod planted {
    use std::assert_matches;

    use holdfast_testkit_planted::with;

    use crate::bugs;

    use super::*;

    #[test]
    fn a_vote_that_is_sent_before_it_is_flushed_is_found() {
        let failure =
            with(holdfast_storage_node_replica::bugs::VOTE_NOT_FLUSHED, a_vote_is_lost_with_the_power).unwrap_err();
        assert_matches!(&failure, Failure::Incorrect(text) if text.contains("both lead"), "{failure}");
    }

    #[test]
    fn limits_that_ignore_slow_disks_are_found() {
        for bug in [
            holdfast_storage_node_shard::bugs::STALL_IS_ABSOLUTE,
            holdfast_storage_node_consensus::bugs::ELECTION_IGNORES_DISKS,
        ] {
            let failure = with(bug, || all_disks_stay_slow(Restart::Leader)).unwrap_err();
            assert_matches!(&failure, Failure::Stuck(text) if text.contains("during Slowness"), "{failure}");
        }
    }

    #[test]
    fn a_clock_that_is_read_before_a_stop_is_found() {
        let failure = with(bugs::NOW_TAKEN_BEFORE_STOP, a_leader_goes_on_after_its_lease).unwrap_err();
        assert_matches!(&failure, Failure::Incorrect(text) if text.contains("superseded"), "{failure}");
    }

    #[test]
    fn a_clone_that_sees_later_writes_is_found() {
        let scenario = healed().unwrap();
        // A page of a map may be overwritten, and then a store stops immediately.
        let work =
            || with(holdfast_storage_node_store::bugs::CLONE_SEES_LATER_WRITES, || a_clone_stays_what_it_was(scenario));
        let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(work));
        assert!(!matches!(outcome, Ok(Ok(()))), "the bug is not found");
    }

    #[test]
    fn a_difference_is_reported_with_its_block() {
        let scenario = healed().unwrap();
        let failure = with(holdfast_storage_node_replica::bugs::DISCARD_ON_LEADER_ALONE, || compare_replicas(scenario))
            .unwrap_err();
        let names =
            |text: &String| text.starts_with("block ") && (0..3).all(|node| text.contains(&format!("node {node} ")));
        assert_matches!(&failure, Failure::Incorrect(text) if names(text), "{failure}");
    }
}
