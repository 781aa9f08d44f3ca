//! The last batch of a log is bad after a power failure.

use std::assert_matches;

use holdfast_storage_node_metadata::command::{Command, UpdateDisk};
use holdfast_storage_node_shard::DoubtReport;

use super::*;

const SPOILED: usize = 0;
const BEHIND: usize = 1;
const INTACT: usize = 2;
/// Time to connect, and for several elections.
const ELECTED_WITHIN: Duration = Duration::from_secs(4);

/// The hosts lose power at the moment at which a write is acknowledged that one of them lacks.
fn after_power_failure() -> Result<Scenario, Failure> {
    let mut scenario = healed()?;
    let world = &mut scenario.world;
    world.crash(BEHIND, Power::Killed, CrashMode::KeepAll);
    world.run_for(ELECTED_WITHIN)?;
    let agent = world.targets[0].agent.expect("it is attached");
    let mix = Mix { write_ppm: MILLION, zero_ppm: 0, flush_ppm: 0, sector_ppm: 0, large_ppm: 0 };
    world.with_agent(agent, |agent, target, now, prng| agent.submit(now, target, &mix, prng))?;
    assert!(world.run_until(world.now + HEAL_MAX, |world| world.agents[&agent].outstanding() == 0)?);
    world.crash(SPOILED, Power::Off, CrashMode::LoseAll);
    world.crash(INTACT, Power::Off, CrashMode::LoseAll);
    assert!(world.hosts[SPOILED].rot_last_batch(&mut Prng::new(1)));
    scenario.stop_agents(true)?;
    Ok(scenario)
}

fn start(world: &mut World, numbers: &[usize]) -> Result<(), Failure> {
    numbers.iter().try_for_each(|number| world.restart(*number))?;
    world.run_for(ELECTED_WITHIN)
}

fn is_led(world: &World) -> bool {
    world.leader_of(GroupId::first(world.targets[0].volume)).is_some()
}

fn doubts(world: &World) -> Vec<DoubtReport> {
    world.replicas_of(world.targets[0].volume).filter_map(|(_, volume)| volume.replica.doubt).collect()
}

/// The election of the metadata group overwrites the bad batch before the second start.
fn the_intact_replica_returns_late() -> Result<(), Failure> {
    let mut scenario = after_power_failure()?;
    let world = &mut scenario.world;
    start(world, &[SPOILED, BEHIND])?;
    world.crash(SPOILED, Power::Killed, CrashMode::LoseAll);
    start(world, &[SPOILED])?;
    start(world, &[INTACT])?;
    scenario.verify()?;
    scenario.compare()
}

#[test]
fn a_spoiled_write_returns_with_the_replica_that_has_it() {
    the_intact_replica_returns_late().unwrap();
}

#[test]
fn the_wait_ends_with_a_declared_loss_or_at_its_limit_and_is_reported() {
    for is_declared_lost in [true, false] {
        let world = &mut after_power_failure().unwrap().world;
        start(world, &[SPOILED, BEHIND]).unwrap();
        let awaited = [world.hosts[INTACT].shard_id()];
        assert!(!is_led(world));
        assert_matches!(&doubts(world)[0], DoubtReport::Waiting { shards, .. } if *shards == awaited);
        if is_declared_lost {
            let disk = world.hosts[INTACT].disk_id;
            let update = UpdateDisk { disk, capacity_bytes: 1 << 30, free_bytes: 0, failed: true };
            world.send_to_all(&Command::UpdateDisk(update));
        }
        world.run_for(if is_declared_lost { ELECTED_WITHIN } else { TAIL_WAIT_MAX }).unwrap();
        assert!(is_led(world));
        assert_matches!(doubts(world)[..], [DoubtReport::Dropped { .. }]);
    }
}

/// To the replicas, this is a write that the power failure has torn on a majority.
fn is_led_at_once_if_all_return() -> bool {
    let world = &mut after_power_failure().unwrap().world;
    assert!(world.hosts[INTACT].rot_last_batch(&mut Prng::new(2)));
    start(world, &[SPOILED, BEHIND, INTACT]).unwrap();
    is_led(world) && doubts(world).is_empty()
}

#[test]
fn nothing_waits_if_all_hosts_return() {
    assert!(is_led_at_once_if_all_return());
}

#[cfg(debug_assertions)]
mod planted {
    use std::assert_matches;

    use holdfast_storage_node_consensus::bugs as consensus;
    use holdfast_storage_node_store::bugs as store;
    use holdfast_testkit_planted::with;

    use super::*;

    #[test]
    fn a_lost_write_is_found() {
        for bug in [store::BAD_TAIL_IS_TORN, store::DOUBT_NOT_STORED, consensus::DOUBTFUL_VOTE_COUNTS] {
            let outcome = with(bug, the_intact_replica_returns_late);
            assert_matches!(outcome, Err(Failure::Incorrect(_)), "{}: {outcome:?}", bug.name());
        }
    }

    #[test]
    fn a_needless_wait_is_found() {
        assert!(!with(consensus::TORN_TAILS_WAIT, is_led_at_once_if_all_return));
    }
}
