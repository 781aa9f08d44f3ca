//! What a cluster without requests sends.

use super::*;

const SECONDS: u64 = 10;

/// The messages in a second, for each pair of nodes.
fn idle_messages(seed: u64, disks: u8) -> f64 {
    let mut scenario = Scenario::new(seed, Options { disks: Some(disks), ..UNIFORM }).unwrap();
    // The simulator gives each shard a clock of its own, but those of a real process have the same.
    let hosts = &mut scenario.world.hosts;
    for number in 0..hosts.len() {
        hosts[number].clock = hosts[hosts[number].end.first_host()].clock;
    }
    // With equal volumes, the disks would form fixed triples.
    let volume = |number: u64| VolumeChoice {
        size_bytes: (1 + number % 3) << 20,
        replicas: if number.is_multiple_of(4) { 1 } else { 3 },
    };
    scenario.volumes = (0..18).map(volume).collect();
    scenario.set_up().unwrap();
    let world = &mut scenario.world;
    world.run_for(Duration::from_secs(SECONDS)).unwrap();
    let former_messages = world.connections.statistics().messages;
    world.run_for(Duration::from_secs(SECONDS)).unwrap();
    let nodes = world.node_count() as u64;
    (world.connections.statistics().messages - former_messages) as f64 / (SECONDS * nodes * (nodes - 1) / 2) as f64
}

#[test]
fn eight_disks_need_no_more_messages_than_one() {
    for seed in 1..=2 {
        let [one, eight] = [1, 8].map(|disks| idle_messages(seed, disks));
        println!("seed {seed}: {one} with one disk, {eight} with eight");
        assert!((20.0..45.0).contains(&one) && eight <= 1.2 * one);
    }
}
