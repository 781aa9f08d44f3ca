//! The last batch of a log is marked as flushed soon after its flush, and not before.

use std::time::Duration;

use bytes::Bytes;
use holdfast_storage_node_store::device::{BLOCK_BYTES, Device};
use holdfast_storage_node_store::ops::AlignedBuffer;
use holdfast_storage_node_store::store::Store;
use holdfast_types::block::Operation;
use holdfast_types::id::GroupId;

use crate::slow_leader::Scene;
use crate::world::SLOW_OPERATION;

const LAST_WRITE: [u8; BLOCK_BYTES] = [0xa7; BLOCK_BYTES];
const READ_INTERVAL: Duration = Duration::from_millis(10);

#[test]
fn damage_of_the_last_batch_is_noticed_although_the_disk_was_read_all_the_time() {
    let mut scene = Scene::new();
    scene.cluster.slow = None;
    for mebibyte in 1..4 {
        scene.perform(Operation::Write { offset: mebibyte << 20, data: vec![1; 1 << 20].into() }).0.unwrap();
    }
    // After a checkpoint, reads of these blocks go to the disk.
    scene.cluster.pass(Duration::from_secs(30));
    scene.perform(Operation::Write { offset: 0, data: Bytes::from_static(&LAST_WRITE) }).0.unwrap();
    for block in 0..10 {
        scene.cluster.now = scene.cluster.now + READ_INTERVAL;
        scene.perform(Operation::Read { offset: (1 << 20) + block * 4096, length: 4096 }).0.unwrap();
    }
    scene.cluster.stop(scene.leader);

    let disk = scene.cluster.disk(scene.leader);
    let log = scene.cluster.shards[scene.leader].superblock().wal;
    let mut content = AlignedBuffer::zeroed((log.end - log.start) as usize);
    disk.read_at(log.start, &mut content).unwrap();
    let sector = content.chunks(512).position(|sector| sector == &LAST_WRITE[..512]).expect("the log has the write");
    disk.corrupt(log.start + sector as u64 * 512, 512);

    let (_, groups) = Store::open(&disk).unwrap();
    let volume = groups.iter().find(|group| group.group == GroupId::first(scene.cluster.volume)).unwrap();
    assert!(volume.damage.is_some(), "an acknowledged write was dropped as if it were torn");
}

#[test]
fn consecutive_writes_to_a_slow_disk_wait_for_no_mark() {
    let mut scene = Scene::new();
    // Without this follower, each write needs the slow disk of the leader.
    scene.cluster.cut_off = Some((scene.leader + 1) % 3);
    for number in 0..5 {
        let (result, took) = scene.perform(Operation::Write { offset: 0, data: Bytes::from_static(&LAST_WRITE) });
        assert!(result.is_ok() && took < SLOW_OPERATION * 3 / 2, "write {number}: {result:?} after {took:?}");
    }
}

#[cfg(debug_assertions)]
#[test]
fn planted_reads_postpone_mark() {
    use holdfast_storage_node_shard::bugs;
    use holdfast_testkit_planted::must_find;

    must_find(bugs::READS_POSTPONE_MARK, damage_of_the_last_batch_is_noticed_although_the_disk_was_read_all_the_time);
    must_find(bugs::READS_POSTPONE_MARK, consecutive_writes_to_a_slow_disk_wait_for_no_mark);
}
