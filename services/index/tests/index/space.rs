//! The space of the tree, and the requests that it takes.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use holdfast_service_index::Config;
use holdfast_service_journal::{Direction, Limits, Rows};
use holdfast_testkit_random::Prng;

use crate::holder::{CONFIG, Holder, Map, TREE_BYTES, all_rows, fill, scan, wait_until};
use crate::recorder::{Blocks, Recorder};

async fn empty() -> Holder {
    Holder::open(Recorder::new(Blocks::new(), TREE_BYTES as u64), CONFIG, Map::new()).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn ever_longer_values_use_the_space_of_deleted_ones_and_all_of_it_returns_to_the_disks() {
    let mut holder = empty().await;
    for length in [700, 2100, 9000, 40_000] {
        let used_bytes: usize = holder.rows.values().map(Bytes::len).sum();
        let keys: Vec<Bytes> =
            (0..(TREE_BYTES / 3 - used_bytes) / length).map(|number| format!("{length} {number}").into()).collect();
        for key in &keys {
            holder.put(key.clone(), vec![1; length]).await;
        }
        holder.commit(keys.chunks(8).flat_map(|eight| &eight[1..]).map(|key| (key.clone(), None))).await;
    }
    holder.check();
    holder.commit(holder.rows.clone().into_keys().map(|key| (key, None))).await;
    holder.write_until(|holder| holder.device.allocated_bytes() <= 32 << 10).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_long_read_keeps_its_rows_until_their_space_is_needed_and_then_fails_alone() {
    let mut holder = empty().await;
    fill(&mut holder, TREE_BYTES / 4, 0).await;
    let view = holder.index.durable_view();
    let rows = holder.rows.clone();
    for byte in 1..20 {
        fill(&mut holder, TREE_BYTES / 4, byte).await;
    }
    assert!(all_rows(&view).unwrap() == rows);
    let later_view = holder.index.durable_view();
    fill(&mut holder, TREE_BYTES * 2 / 3, 20).await;
    fill(&mut holder, TREE_BYTES * 2 / 3, 21).await;
    for view in [view, later_view] {
        assert!(all_rows(&view).err().unwrap().0.contains("repeat it"));
    }
    holder.put("further", "value").await;
    holder.check();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn an_index_with_too_many_rows_reports_that_and_goes_on_when_its_volume_has_grown() {
    let mut holder = empty().await;
    let index = Arc::clone(&holder.index);
    let device = Arc::clone(&holder.device);
    let growing = async {
        wait_until(|| index.lacks_space()).await;
        let stored_bytes: usize = all_rows(&index.durable_view()).unwrap().values().map(Bytes::len).sum();
        assert!(stored_bytes > TREE_BYTES * 3 / 4, "it lacks space with {stored_bytes} bytes");
        device.tree_bytes.fetch_add(2 * TREE_BYTES as u64, Ordering::Relaxed);
    };
    tokio::join!(fill(&mut holder, 2 * TREE_BYTES, 1), growing);
    assert!(!index.lacks_space());
    holder.take_over().await.check();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn random_keys_are_written_and_scanned_in_long_requests() {
    const ROWS: usize = 40_000;
    let limits = Limits { checkpoint_bytes: 2 << 20, checkpoint_rows: 5000, transaction_bytes_max: 1 << 20 };
    let config = Config { ring_bytes: 10 << 20, limits, ..CONFIG };
    let mut holder = Holder::open(Recorder::new(Blocks::new(), 64 << 20), config, Map::new()).await;
    let mut random = Prng::new(1);
    for _ in 0..ROWS / 1000 {
        holder.commit((0..1000).map(|_| (random.next_u64().to_string().into(), Some(vec![1; 200].into())))).await;
    }
    // Each request is two events.
    assert!(holder.device.events.lock().len() / 2 < ROWS / 50);

    // It does not run, so no merge reads beside the test.
    let device = holder.device.copy();
    let view = crate::holder::open(&device).await.durable_view();
    assert!(device.reads.swap(0, Ordering::Relaxed) < 30, "an opening must not read the tree");
    for direction in [Direction::Forward, Direction::Backward] {
        assert_eq!(scan(&view, direction, b"", b"z", usize::MAX).unwrap().len(), ROWS);
        assert!(device.reads.swap(0, Ordering::Relaxed) < ROWS as u64 / 50);
    }
    assert!(holder.rows.keys().all(|key| view.get(&[key, &b"."[..]].concat()) == Ok(None)));
    assert!(device.reads.load(Ordering::Relaxed) < ROWS as u64 / 20, "missing keys must be found by the filters");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn only_the_first_scan_of_a_queue_passes_its_deleted_rows() {
    let mut holder = Holder::open(Recorder::new(Blocks::new(), 64 << 20), CONFIG, Map::new()).await;
    fill(&mut holder, 8 << 20, 0).await;
    let deleted: Vec<Bytes> = holder.rows.keys().take(40).cloned().collect();
    holder.commit(deleted.iter().map(|key| (key.clone(), None))).await;
    // No merge removes the deletions now. The journal has no room for these writes without a checkpoint.
    holder.device.reports_full.store(true, Ordering::Relaxed);
    for _ in 0..40 {
        holder.put("busy", "").await;
    }
    let device = holder.device.copy();
    let view = crate::holder::open(&device).await.durable_view();
    let first_row = |rows: &dyn Rows| scan(rows, Direction::Forward, b"key", b"z", 1).unwrap();
    for _ in 0..200 {
        assert!(first_row(&view) == first_row(&holder.rows));
    }
    assert!(device.reads.load(Ordering::Relaxed) < 1000);

    first_row(&holder.index.durable_view());
    for key in std::iter::once(deleted[7].clone()).chain(std::iter::repeat_n("busy".into(), 40)) {
        holder.put(key, "").await;
        assert!(first_row(&holder.index.durable_view()) == first_row(&holder.rows));
    }
}
