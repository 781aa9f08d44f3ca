//! Deletions give space back to disks that have too little for the usual steps of the tree.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use holdfast_service_index::Config;
use holdfast_service_journal::{Limits, RING_OFFSET};
use holdfast_testkit_random::Prng;

use crate::holder::{CONFIG, Holder, Map, TREE_BYTES, fill, wait_until};
use crate::recorder::{Blocks, Recorder};

const CHECKPOINT_BYTES: usize = 256 << 10;
const FILE_BYTES: usize = CHECKPOINT_BYTES / 8;
const LONG_STEPS: Config = Config {
    ring_bytes: 2 << 20,
    limits: Limits {
        checkpoint_bytes: CHECKPOINT_BYTES as u64,
        checkpoint_rows: 5000,
        transaction_bytes_max: 512 << 10,
    },
    ..CONFIG
};

/// The rows of one checkpoint. Their keys lie between those of all others, so a merge keeps no file as it is.
async fn add_rows(holder: &mut Holder, seed: u64) -> Vec<Bytes> {
    let mut random = Prng::new(seed);
    let keys: Vec<Bytes> = (0..CHECKPOINT_BYTES / 1000).map(|_| random.next_u64().to_string().into()).collect();
    holder.commit(keys.iter().map(|key| (key.clone(), Some(vec![1; 1000].into())))).await;
    keys
}

async fn delete(holder: &mut Holder, keys: impl IntoIterator<Item = Bytes>) {
    holder.commit(keys.into_iter().map(|key| (key, None))).await;
    holder.index.request_checkpoint();
}

async fn wait_for_checkpoints(holder: &Holder) {
    wait_until(|| holder.index.memory_bytes() == 0).await;
}

/// A tree with this many checkpoints, whose merge the disks have suspended. They have `free_bytes` left for it.
async fn on_full_disks(checkpoints: u64, free_bytes: usize) -> Holder {
    let device = Recorder::with_tree_at(RING_OFFSET + LONG_STEPS.ring_bytes, Blocks::new(), 64 << 20);
    let mut holder = Holder::open(device, LONG_STEPS, Map::new()).await;
    holder.device.reports_full.store(true, Ordering::Relaxed);
    for seed in 0..checkpoints {
        add_rows(&mut holder, seed).await;
        wait_for_checkpoints(&holder).await;
    }
    holder.device.allocated_bytes_max.set(holder.device.allocated_bytes() + free_bytes).unwrap();
    holder
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn deletions_of_old_rows_make_room_for_the_checkpoint_before_them() {
    let mut holder = on_full_disks(3, FILE_BYTES).await;
    let old_keys: Vec<Bytes> = holder.rows.keys().cloned().collect();
    add_rows(&mut holder, 9).await;
    delete(&mut holder, old_keys).await;
    wait_for_checkpoints(&holder).await;
    holder.take_over().await.check();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_checkpoint_that_does_not_fit_leaves_out_the_rows_that_were_deleted_after_it() {
    let mut holder = on_full_disks(0, FILE_BYTES).await;
    let keys = add_rows(&mut holder, 9).await;
    delete(&mut holder, keys[1..].to_vec()).await;
    holder.put(keys[2].clone(), "again").await;
    holder.index.request_checkpoint();
    wait_for_checkpoints(&holder).await;
    holder.take_over().await.check();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_merge_that_has_begun_needs_no_space_for_rows_that_were_deleted_since() {
    let mut holder = on_full_disks(3, FILE_BYTES).await;
    let keys: Vec<Bytes> = holder.rows.keys().cloned().collect();
    delete(&mut holder, keys).await;
    wait_until(|| holder.device.allocated_bytes() < FILE_BYTES).await;
    holder.take_over().await.check();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_merge_that_keeps_most_rows_needs_only_the_space_of_a_few_files() {
    let mut holder = on_full_disks(3, 4 * FILE_BYTES).await;
    let allocated_bytes = holder.device.allocated_bytes();
    let keys: Vec<Bytes> = holder.rows.keys().step_by(3).cloned().collect();
    delete(&mut holder, keys).await;
    wait_until(|| holder.device.allocated_bytes() < allocated_bytes * 3 / 4).await;
    holder.take_over().await.check();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_checkpoint_on_full_disks_gets_the_space_of_long_reads() {
    let mut holder = Holder::open(Recorder::new(Blocks::new(), 64 << 20), CONFIG, Map::new()).await;
    holder.device.allocated_bytes_max.set(TREE_BYTES).unwrap();
    let mut views = Vec::new();
    for byte in 0..8 {
        fill(&mut holder, TREE_BYTES / 5, byte).await;
        views.push(holder.index.durable_view());
    }
    holder.take_over().await.check();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn deletions_free_the_rows_of_a_merge_that_full_disks_have_suspended() {
    let mut holder = Holder::open(Recorder::new(Blocks::new(), 64 << 20), CONFIG, Map::new()).await;
    holder.device.reports_full.store(true, Ordering::Relaxed);
    fill(&mut holder, TREE_BYTES / 2, 0).await;
    holder.commit(holder.rows.clone().into_keys().map(|key| (key, None))).await;
    holder.write_until(|holder| holder.device.allocated_bytes() <= TREE_BYTES / 16).await;
    holder.take_over().await.check();
}
