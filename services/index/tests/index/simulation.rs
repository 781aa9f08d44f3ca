//! Random changes, reads, takeovers and full disks, compared with a map. `HOLDFAST_SEEDS` selects other seeds. The thread of
//! the tree runs freely, so a seed repeats the calls, but not their timing.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use holdfast_service_index::Config;
use holdfast_service_journal::{Direction, Limits, RING_OFFSET, Rows, View};
use holdfast_testkit_random::Prng;

use crate::formats::volume_of_format_1;
use crate::holder::{CONFIG, Holder, Map, scan};
use crate::recorder::{Blocks, Recorder};

const STEPS: u64 = 500;
const KEYS: u64 = 3000;

/// The keys of one family differ only behind the part that branches have.
fn key(family: u64, number: u64) -> Bytes {
    format!("{family}{}{number:05}", "-".repeat([0, 0, 252, 300][family as usize])).into()
}

fn any_key(random: &mut Prng) -> Bytes {
    key(random.below(4), random.below(KEYS))
}

fn value(random: &mut Prng) -> Bytes {
    let length = *random.pick(&[0, 1, 5, 5, 20, 400]);
    random.bytes(length).into()
}

fn changes(random: &mut Prng, step: u64, rows: &Map) -> Vec<(Bytes, Option<Bytes>)> {
    let count = random.between(1, 60);
    let present = rows.range(any_key(random)..).map(|(key, _)| key.clone()).take(count as usize);
    match random.below(8) {
        0 | 1 => present.map(|key| (key, None)).collect(),
        2 => present.map(|key| (key, Some(value(random)))).collect(),
        3 => vec![(any_key(random), Some(random.bytes(20_000).into())), (any_key(random), None)],
        4 | 5 => (0..count).map(|number| (key(step % 3, 60 * step + number), Some(value(random)))).collect(),
        _ => (0..count).map(|_| (any_key(random), Some(value(random)))).collect(),
    }
}

fn compare(random: &mut Prng, view: &dyn Rows, rows: &Map) {
    let from = any_key(random);
    let to = if random.one_in(4) { "z".into() } else { any_key(random) };
    let limit = *random.pick(&[1, 5, 200]);
    for direction in [Direction::Forward, Direction::Backward] {
        let expected = scan(rows, direction, &from, &to, limit).unwrap();
        assert!(scan(view, direction, &from, &to, limit).unwrap() == expected, "{direction:?} in [{from:?}, {to:?})");
        for key in expected.iter().map(|(key, _)| key).take(3).chain([&from]) {
            assert_eq!(view.get(key).unwrap().as_ref(), rows.get(key), "{key:?}");
        }
    }
}

async fn simulate(seed: u64) {
    let random = &mut Prng::new(seed);
    let mut rows = Map::new();
    let mut blocks = Blocks::new();
    let mut config = CONFIG;
    match seed % 3 {
        0 => {
            rows = (0..KEYS).map(|_| (any_key(random), value(random))).collect();
            blocks = volume_of_format_1(&rows, 0);
        }
        // Its blocks have several rows.
        1 => {
            config = Config {
                ring_bytes: 2 << 20,
                limits: Limits { checkpoint_bytes: 256 << 10, ..CONFIG.limits },
                ..CONFIG
            }
        }
        _ => {}
    }
    let mut holder =
        Holder::open(Recorder::with_tree_at(RING_OFFSET + config.ring_bytes, blocks, 64 << 20), config, rows).await;
    let mut kept: Option<(View, Map)> = None;
    for step in 0..STEPS {
        holder.commit(changes(random, step, &holder.rows)).await;
        compare(random, &holder.index.durable_view(), &holder.rows);
        if let Some((view, rows)) = &kept {
            compare(random, view, rows);
        }
        match random.below(40) {
            0 => kept = Some((holder.index.durable_view(), holder.rows.clone())),
            1 => {
                holder = holder.take_over().await;
                holder.check();
                // Only once for each holder, since a longer shortage would end the kept view.
                holder.device.refuses_once.store(random.one_in(2), Ordering::Relaxed);
            }
            2 => holder.device.reports_full.store(random.one_in(2), Ordering::Relaxed),
            _ => {}
        }
    }
    holder.check();
}

#[test]
fn the_index_shows_the_rows_of_a_map_in_both_directions() {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_time().build().unwrap();
    holdfast_testkit_seeds::for_each_seed(1..=6, |seed| runtime.block_on(simulate(seed)));
}
