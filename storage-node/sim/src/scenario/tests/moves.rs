//! What races with the end of a move.

use holdfast_attach_client::Mode;
use holdfast_storage_node_metadata::catalogue::DiskState;
use holdfast_storage_node_metadata::command::{Command, SetDiskState};

use super::*;
use crate::workload::Agent;

/// The only replica leaves a node after an attach command has read that node from the catalogue.
#[test]
fn an_attach_at_the_end_of_a_move_is_repeated() {
    let mut scenario = Scenario::new(1, Options { disks: Some(1), ..UNIFORM }).unwrap();
    scenario.volumes = vec![VolumeChoice { size_bytes: 1 << 20, replicas: 1 }];
    scenario.set_up().unwrap();
    let world = &mut scenario.world;
    let volume = world.targets[0].volume;
    let former_node = world.targets[0].replicas[0];
    let mode = Mode::Attach { take_over: true };
    let late_agent = Agent::new(world.now, 0, &world.targets[0], "late".into(), mode, &mut world.prng);

    let disk = world.hosts.iter().find(|host| host.node == former_node).unwrap().disk_id;
    world.send_to_all(&Command::SetDiskState(SetDiskState { disk, state: DiskState::Removing }));
    let has_moved = |world: &World| {
        let Some((_, catalogue)) = world.catalogue() else { return false };
        catalogue.volumes()[&volume].members.iter().all(|entry| entry.member.node != former_node)
    };
    assert!(world.poll_until(world.now + Duration::from_secs(120), has_moved).unwrap());

    let number = world.attach(0, "late".into(), mode);
    world.agents.insert(number, late_agent);
    world.start_work();
    let has_worked = |world: &World| world.targets[0].completed > 0;
    assert!(world.poll_until(world.now + Duration::from_secs(60), has_worked).unwrap());
    assert!(world.marks.contains("an attach at the end of a move"));
}
