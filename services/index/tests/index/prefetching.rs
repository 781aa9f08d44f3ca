//! Rows that were announced need no read of their own.

use std::sync::atomic::Ordering;

use holdfast_service_journal::Rows as _;

use crate::holder::{CONFIG, Holder, Map, open};
use crate::recorder::{Blocks, Recorder};

#[tokio::test(flavor = "multi_thread")]
async fn scattered_rows_of_several_files_come_from_the_cache_after_a_prefetch() {
    let mut holder = Holder::open(Recorder::new(Blocks::new(), 64 << 20), CONFIG, Map::new()).await;
    for number in 0..1000 {
        holder.put(format!("{number:04}"), vec![number as u8; 500]).await;
    }
    let device = holder.device.copy();
    let index = open(&device).await;
    let view = index.durable_view();
    let keys: Vec<Vec<u8>> = holder.rows.keys().step_by(97).map(|key| key.to_vec()).collect();
    view.prefetch(&keys).unwrap();
    let reads = device.reads.load(Ordering::Relaxed);
    for key in keys {
        assert_eq!(view.get(&key).unwrap().as_ref(), holder.rows.get(&key[..]));
    }
    assert_eq!(device.reads.load(Ordering::Relaxed), reads);
}
