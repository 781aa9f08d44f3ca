//! Disks that fail, are slow or are full: a leader does not answer with an error as long as other replicas can serve the
//! request, and discards make space.

use std::time::Duration;

use holdfast_storage_node_consensus::MessageBody;
use holdfast_storage_node_replica::wire;
use holdfast_types::block::{Error, Operation};
use holdfast_types::id::VolumeId;
use holdfast_wire_protocol::peer::PeerMessage;
use holdfast_wire_protocol::session::Reply;

use crate::snapshots::{Writer, take};
use crate::world::{Cluster, VOLUME_BYTES, node};

#[test]
fn a_read_in_progress_when_the_leaders_disk_fails_moves_to_the_next_leader() {
    let mut cluster = Cluster::new();
    let mut writer = Writer::attach(&mut cluster, 1);
    let first = cluster.leader().unwrap();
    let write = writer.write(&cluster, 0, 7);
    cluster.step(first, vec![write]);
    writer.wait(&mut cluster);
    // The last write is still in memory and would not be read from the disk.
    cluster.restart();
    let leader = cluster.leader().unwrap();
    let mut writer = Writer::attach(&mut cluster, 2);

    cluster.replies.clear();
    cluster.failing = Some(leader);
    let events = vec![writer.start_read(&cluster, 1), writer.write(&cluster, 1, 8)];
    cluster.step(leader, events);
    cluster.run_until("another node leads", |cluster| cluster.leader().is_some_and(|next| next != leader));
    let failed = |reply: &Reply| matches!(reply, Reply::Io { result: Err(_), .. });
    assert!(!cluster.replies.iter().any(|(_, reply)| failed(reply)), "{:?}", cluster.replies);
    assert!(cluster.replies.iter().any(|(_, reply)| matches!(reply, Reply::NotLeader { .. })));
    assert_eq!(writer.read(&mut cluster, 1), [7]);
}

#[test]
fn a_write_that_only_the_leaders_disk_has_no_space_for_moves_to_the_next_leader() {
    let mut cluster = Cluster::new();
    let mut writer = Writer::attach(&mut cluster, 1);
    let leader = cluster.leader().unwrap();
    cluster.shards[leader].set_disk_full(true);
    cluster.replies.clear();
    let write = writer.write(&cluster, 0, 7);
    cluster.step(leader, vec![write]);
    cluster.run_until("another node leads", |cluster| cluster.leader().is_some_and(|next| next != leader));
    let refused = |cluster: &Cluster| {
        cluster.replies.iter().any(|(_, reply)| matches!(reply, Reply::Io { result: Err(Error::NoSpace), .. }))
    };
    assert!(!refused(&cluster), "{:?}", cluster.replies);
    let mut writer = Writer::attach(&mut cluster, 2);
    let write = writer.write(&cluster, 0, 8);
    cluster.step(cluster.leader().unwrap(), vec![write]);
    writer.wait(&mut cluster);
    assert_eq!(writer.read(&mut cluster, 1), [8]);

    // If all disks are full, the leadership is not handed over forever.
    (0..cluster.shards.len()).for_each(|number| cluster.shards[number].set_disk_full(true));
    cluster.pass(Duration::from_secs(1));
    let write = writer.write(&cluster, 1, 9);
    cluster.step(cluster.leader().unwrap(), vec![write]);
    cluster.run_until("a refusal", refused);
}

fn replace_a_failed_leader_although_its_request_is_lost() {
    let mut cluster = Cluster::new();
    let mut writer = Writer::attach(&mut cluster, 1);
    writer.write_and_wait(&mut cluster, 0, 1);
    cluster.pass(Duration::from_secs(1));
    let (leader, volume) = (cluster.leader().unwrap(), cluster.volume);
    let mut is_one_lost = false;
    cluster.on_the_way = Box::new(move |message| {
        let PeerMessage::Raft { group, meta, payload, .. } = &message else { return Some(message) };
        let asks_successor =
            group.volume == volume && wire::decode(meta, payload).unwrap().body == MessageBody::TransferNow;
        (!asks_successor || std::mem::replace(&mut is_one_lost, true)).then_some(message)
    });
    cluster.failing = Some(leader);
    let write = writer.write(&cluster, 1, 2);
    cluster.step(leader, vec![write]);
    cluster.run_until("another node leads", |cluster| cluster.leader().is_some_and(|next| next != leader));
}

#[test]
fn a_leader_whose_disk_fails_is_replaced_although_a_message_is_lost() {
    replace_a_failed_leader_although_its_request_is_lost();
}

#[cfg(debug_assertions)]
#[test]
fn a_planted_leader_that_asks_only_once_is_found() {
    use holdfast_testkit_planted::must_find;

    must_find(
        holdfast_storage_node_replica::bugs::SUCCESSOR_ASKED_ONCE,
        replace_a_failed_leader_although_its_request_is_lost,
    );
}

fn replace_a_leader_whose_write_hangs_beside_reads() {
    let mut cluster = Cluster::new();
    Writer::attach(&mut cluster, 1).write_and_wait(&mut cluster, 0, 7);
    // After the checkpoint of a snapshot and a restart, the block is read from the disk.
    let snapshot = take(&cluster, 1, "first");
    cluster.ask_leader(snapshot);
    cluster.pass(Duration::from_secs(1));
    cluster.restart();
    let (mut writer, leader) = (Writer::attach(&mut cluster, 2), cluster.leader().unwrap());
    // The write is that of another volume, because the reads of its own would wait for it.
    let read_volume = std::mem::replace(&mut cluster.volume, VolumeId::from_bytes([20; 16]).unwrap());
    cluster.create_volume("other", 16 << 20, None);
    let mut other_writer = Writer::attach(&mut cluster, 3);
    let (write, other_leader) = (other_writer.write(&cluster, 1, 8), cluster.leader().unwrap());
    cluster.volume = read_volume;
    assert_eq!(cluster.leader(), Some(leader));
    cluster.hanging_writes = Some(leader);
    cluster.step(other_leader, vec![write]);
    let until = cluster.now + Duration::from_secs(10);
    while cluster.leader().is_none_or(|next| next == leader) {
        assert!(cluster.now < until, "the leader stays");
        let read = writer.start_read(&cluster, 1);
        cluster.step(leader, vec![read]);
        cluster.pass(Duration::from_millis(100));
    }
}

#[test]
fn a_leader_whose_write_hangs_is_replaced_although_its_reads_complete() {
    replace_a_leader_whose_write_hangs_beside_reads();
    #[cfg(debug_assertions)]
    holdfast_testkit_planted::must_find(
        holdfast_storage_node_shard::bugs::COMPLETIONS_HIDE_HANG,
        replace_a_leader_whose_write_hangs_beside_reads,
    );
}

#[test]
fn a_leader_with_a_slow_disk_hands_over_and_is_named_by_the_next_one() {
    let mut cluster = Cluster::new();
    let mut writer = Writer::attach(&mut cluster, 1);
    let slow = cluster.leader().unwrap();
    cluster.slow = Some(slow);
    let mut write_until = |cluster: &mut Cluster, is_done: &dyn Fn(&Cluster) -> bool| {
        let until = cluster.now + Duration::from_secs(20);
        while !is_done(cluster) {
            assert!(cluster.now < until);
            if let Some(leader) = cluster.leader() {
                let write = writer.write(cluster, 0, 1);
                cluster.step(leader, vec![write]);
            }
            cluster.pass(Duration::from_millis(300));
        }
    };
    write_until(&mut cluster, &|cluster| cluster.leader().is_some_and(|leader| leader != slow));
    let leader = cluster.leader().unwrap();
    write_until(&mut cluster, &|cluster| cluster.shards[leader].report().volumes[0].slow == [node(slow)]);
}

#[test]
fn a_disk_is_stalled_while_only_its_checkpoints_lack_space_below_it() {
    let mut cluster = Cluster::new();
    let mut writer = Writer::attach(&mut cluster, 1);
    let leader = cluster.leader().unwrap();
    let full = (leader + 1) % 3;
    writer.write_and_wait(&mut cluster, 100, 1);
    cluster.full_below = Some(full);
    // A checkpoint follows a discard.
    let discard = writer.ask(&cluster, Operation::Discard { offset: 0, length: 1 << 16 });
    cluster.step(leader, vec![discard]);
    cluster.pass(Duration::from_secs(40));
    let stall = cluster.shards[full].report().stall.unwrap();
    assert!(stall.lacks_space && stall.duration >= Duration::from_secs(30), "{stall:?}");
    cluster.full_below = None;
    cluster.pass(Duration::from_secs(2));
    assert_eq!(cluster.shards[full].report().stall, None);
}

#[test]
fn a_disk_is_stalled_while_one_operation_hangs_and_others_succeed() {
    let mut cluster = Cluster::new();
    let mut writer = Writer::attach(&mut cluster, 1);
    writer.write_and_wait(&mut cluster, 0, 1);
    let discard = writer.ask(&cluster, Operation::Discard { offset: 1 << 20, length: 1 << 16 });
    cluster.step(cluster.leader().unwrap(), vec![discard]);
    // After the checkpoint, the block is read from the disk.
    cluster.pass(Duration::from_secs(6));
    let leader = cluster.leader().unwrap();
    cluster.hanging = Some(leader);
    let read = writer.start_read(&cluster, 1);
    cluster.step(leader, vec![read]);
    cluster.hanging = None;
    for _ in 0..30 {
        writer.write_and_wait(&mut cluster, 9, 2);
        cluster.pass(Duration::from_millis(350));
    }
    assert!(cluster.shards[leader].report().stall.is_some_and(|stall| !stall.lacks_space));
}

#[test]
fn discarded_blocks_of_an_idle_volume_are_free_within_ten_seconds() {
    let mut cluster = Cluster::new();
    let mut writer = Writer::attach(&mut cluster, 1);
    let taken = |cluster: &Cluster| {
        let usages = cluster.shards.iter().map(|shard| shard.report().usage);
        usages.map(|usage| usage.data_used + usage.data_reserved).max().unwrap()
    };
    let leader = cluster.leader().unwrap();
    let writes = (0..VOLUME_BYTES / 4096).step_by(16).map(|block| writer.write(&cluster, block, 1)).collect();
    cluster.step(leader, writes);
    writer.wait(&mut cluster);
    assert!(taken(&cluster) >= VOLUME_BYTES);
    let discard = writer.ask(&cluster, Operation::Discard { offset: 0, length: VOLUME_BYTES });
    cluster.step(leader, vec![discard]);
    cluster.pass(Duration::from_secs(10));
    assert!(taken(&cluster) < VOLUME_BYTES / 4, "{}", taken(&cluster));
}
