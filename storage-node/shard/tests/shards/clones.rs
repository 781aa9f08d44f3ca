//! Clones: available immediately, equal on every replica, and independent of their origin.

use std::time::Duration;

use holdfast_storage_node_metadata::catalogue::{NodeState, Origin, VolumeState};
use holdfast_storage_node_metadata::command::{Command, DeleteVolume, SetNodeState};
use holdfast_storage_node_shard::{AdminReply, AdminRequest, NewOrigin};
use holdfast_types::block::Operation;
use holdfast_types::id::VolumeId;
use holdfast_wire_protocol::PROTOCOL_VERSION;

use crate::replacing::wait_for_catalogue;
use crate::snapshots::{Writer, agree, id, take};
use crate::world::{Cluster, VOLUME_BYTES, node};

const BLOCKS: u32 = 40;

fn volume(number: u8) -> VolumeId {
    VolumeId::from_bytes([number; 16]).unwrap()
}

fn write(cluster: &mut Cluster, writer: &mut Writer, blocks: std::ops::Range<u64>, fill: u8) {
    let events = blocks.map(|block| writer.write(cluster, block, fill)).collect();
    cluster.step(cluster.leader().unwrap(), events);
    writer.wait(cluster);
}

/// Creates a clone of the snapshot on these nodes, and uses it as the cluster's volume from now on.
fn clone_to(cluster: &mut Cluster, number: u8, size_bytes: u64, holders: &[usize]) {
    let origin = Origin { volume: cluster.volume, snapshot: id(1), size_bytes: VOLUME_BYTES, temporary: false };
    let holders = holders.iter().map(|number| node(*number)).collect();
    cluster.volume = volume(number);
    cluster.create_volume(&format!("clone-{number}"), size_bytes, Some(NewOrigin { origin, holders }));
    cluster.run_until("a leader of the clone", |cluster| cluster.leader().is_some());
}

/// The volume in the catalogue: its state, the size that its group has confirmed, and its number of replicas.
fn known(cluster: &mut Cluster) -> (VolumeState, u64, usize) {
    let AdminReply::Catalogue(catalogue) = cluster.ask_leader(AdminRequest::Catalogue) else { panic!("a catalogue") };
    let volume = &catalogue.volumes()[&cluster.volume];
    (volume.state, volume.provisioned_bytes, volume.members.len())
}

fn wait_known(cluster: &mut Cluster, expected: (VolumeState, u64, usize)) {
    for _ in 0..100 {
        if known(cluster) == expected {
            return;
        }
        cluster.pass(Duration::from_millis(200));
    }
    panic!("{:?} instead of {expected:?}", known(cluster));
}

fn expected(parts: &[(usize, u8)]) -> Vec<u8> {
    parts.iter().flat_map(|(count, fill)| vec![*fill; *count]).collect()
}

#[test]
fn a_clone_has_the_snapshots_blocks_and_outlives_its_origin() {
    let mut cluster = Cluster::new();
    let origin = cluster.volume;
    let mut writer = Writer::attach(&mut cluster, 1);
    write(&mut cluster, &mut writer, 0..40, 1);
    let request = take(&cluster, 1, "one");
    cluster.ask(cluster.leader().unwrap(), request);
    write(&mut cluster, &mut writer, 0..20, 2);
    cluster.run_until("the snapshot on every disk", |cluster| agree(cluster, 1));

    clone_to(&mut cluster, 50, VOLUME_BYTES + (1 << 20), &[0, 1, 2]);
    wait_known(&mut cluster, (VolumeState::Ready, VOLUME_BYTES + (1 << 20), 3));
    let mut cloned = Writer::attach(&mut cluster, 2);
    assert_eq!(cloned.read(&mut cluster, BLOCKS), expected(&[(40, 1)]));
    write(&mut cluster, &mut cloned, 10..30, 3);

    let clone = std::mem::replace(&mut cluster.volume, origin);
    assert_eq!(writer.read(&mut cluster, BLOCKS), expected(&[(20, 2), (20, 1)]), "the origin does not change");
    let delete = DeleteVolume { volume: origin, expected_generation: None };
    cluster.ask_leader(AdminRequest::Change(Command::DeleteVolume(delete)));
    cluster.run_until("the origin is deleted", |cluster| cluster.leader().is_none());

    cluster.volume = clone;
    assert_eq!(cloned.read(&mut cluster, BLOCKS), expected(&[(10, 1), (20, 3), (10, 1)]));
    cluster.restart();
    let mut cloned = Writer::attach(&mut cluster, 3);
    assert_eq!(cloned.read(&mut cluster, BLOCKS), expected(&[(10, 1), (20, 3), (10, 1)]));
}

#[test]
fn replicas_on_disks_without_the_snapshot_are_rebuilt() {
    let mut cluster = Cluster::new();
    let mut writer = Writer::attach(&mut cluster, 1);
    write(&mut cluster, &mut writer, 0..40, 1);
    let request = take(&cluster, 1, "one");
    cluster.ask(cluster.leader().unwrap(), request);
    cluster.run_until("the snapshot on every disk", |cluster| agree(cluster, 1));
    clone_to(&mut cluster, 50, VOLUME_BYTES, &[1, 2]);
    wait_known(&mut cluster, (VolumeState::Ready, VOLUME_BYTES, 3));
    let hash = |cluster: &Cluster, number: usize| {
        let volumes = cluster.shards[number].report().volumes;
        let found = volumes.iter().find(|found| found.volume == cluster.volume)?;
        Some((found.replica.applied, found.replica.votes, found.replica.rebuilding))
    };
    cluster.run_until("three that vote", |cluster| {
        let first = hash(cluster, 0);
        first.is_some_and(|(_, votes, _)| votes) && (1..3).all(|number| hash(cluster, number) == first)
    });
    let mut cloned = Writer::attach(&mut cluster, 2);
    assert_eq!(cloned.read(&mut cluster, BLOCKS), expected(&[(40, 1)]));
}

/// Removes the nodes with all replicas of a full volume and of three clones, of which each has changed some blocks.
/// Returns how many copies of the volume's data the other nodes have got for each replica.
fn copies_after_a_removal(replicas: u8, before_removal: impl FnOnce(&mut Cluster, VolumeId)) -> u64 {
    const SIZE_BYTES: u64 = 4 << 20;
    const WRITE_BYTES: usize = 1 << 20;
    // Volumes with lower identifiers would move first.
    const CLONES: [u8; 3] = [3, 2, 1];
    let origin = Origin { volume: volume(9), snapshot: id(1), size_bytes: SIZE_BYTES, temporary: false };
    let mut cluster = Cluster::without_volumes(&[PROTOCOL_VERSION; 7]);
    let leaving = 4..4 + usize::from(replicas);
    cluster.preferred = leaving.clone().map(|number| format!("node-{number}")).collect();
    let holders: Vec<_> = leaving.clone().map(node).collect();
    let create = |cluster: &mut Cluster, number: u8, origin| {
        cluster.volume = volume(number);
        cluster.create_volume_with(replicas, &format!("v{number}"), SIZE_BYTES, origin);
        cluster.run_until("a leader", |cluster| cluster.leader().is_some());
        Writer::attach(cluster, number.into())
    };
    let mut writer = create(&mut cluster, 9, None);
    for offset in (0..SIZE_BYTES).step_by(WRITE_BYTES) {
        writer.perform(&mut cluster, Operation::Write { offset, data: vec![9; WRITE_BYTES].into() }).unwrap();
    }
    let request = take(&cluster, 1, "one");
    cluster.ask_leader(request);
    write(&mut cluster, &mut writer, 0..10, 8);
    for number in CLONES {
        // The last one is a clone of a clone.
        let origin = if number == 1 { Origin { volume: volume(3), snapshot: id(13), ..origin } } else { origin };
        let mut writer = create(&mut cluster, number, Some(NewOrigin { origin, holders: holders.clone() }));
        write(&mut cluster, &mut writer, 0..10, number);
        writer.perform(&mut cluster, Operation::Discard { offset: 16 << 12, length: 16 << 12 }).unwrap();
        let request = take(&cluster, 10 + number, "own");
        cluster.ask_leader(request);
    }
    cluster.pass(Duration::from_secs(2));
    before_removal(&mut cluster, origin.volume);

    let used_bytes = |cluster: &Cluster| -> u64 {
        let staying = cluster.running().into_iter().filter(|number| !leaving.contains(number));
        staying.map(|number| cluster.shards[number].report().usage.data_used).sum()
    };
    let used_before = used_bytes(&cluster);
    for node in &holders {
        cluster.change(Command::SetNodeState(SetNodeState { node: *node, state: NodeState::Removing }));
    }
    for node in &holders {
        wait_for_catalogue(&mut cluster, "the removal", |it| it.nodes()[node].state == NodeState::Removed);
    }
    let copies = (used_bytes(&cluster) - used_before) / SIZE_BYTES / u64::from(replicas);

    cluster.change(Command::DeleteVolume(DeleteVolume { volume: origin.volume, expected_generation: None }));
    cluster.pass(Duration::from_secs(2));
    cluster.restart();
    for number in CLONES {
        cluster.volume = volume(number);
        cluster.run_until("a leader", |cluster| cluster.leader().is_some());
        let blocks = Writer::attach(&mut cluster, 20 + u128::from(number)).read(&mut cluster, BLOCKS);
        assert_eq!(blocks, expected(&[(10, number), (6, 9), (16, 0), (8, 9)]));
    }
    copies
}

#[test]
fn clones_follow_their_origin_and_go_on_sharing_its_blocks() {
    assert_eq!(copies_after_a_removal(3, |_, _| {}), 1);
}

#[test]
fn clones_go_on_sharing_when_their_logs_are_gone() {
    assert_eq!(copies_after_a_removal(3, |cluster, _| cluster.restart()), 1);
}

#[test]
fn clones_of_a_deleted_snapshot_move_as_full_copies() {
    let copies = copies_after_a_removal(3, |cluster, volume| {
        cluster.ask_leader(AdminRequest::DeleteSnapshot { volume, snapshot: id(1) });
    });
    assert_eq!(copies, 3, "only the clone of a clone can share");
}

#[test]
fn the_only_replica_of_a_clone_moves_as_a_verified_copy() {
    assert_eq!(copies_after_a_removal(1, |_, _| {}), 4);
}
