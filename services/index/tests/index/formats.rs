//! Volumes of format 1 and their conversion, the golden volume of format 2, and damage.

use std::path::Path;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use holdfast_service_index::{Cache, Index};
use holdfast_service_journal::{Header, Position, RING_OFFSET, Rows as _};
use holdfast_testkit_random::Prng;
use redb::TableDefinition;

use crate::crashes::crashes;
use crate::holder::{CONFIG, Holder, Map, TREE_OFFSET, all_rows, content, open};
use crate::recorder::{BLOCK, Blocks, Change, Recorder};

const PLACE_BYTES: usize = 4 << 20;
/// Each line has the offset of a block, and its bytes without the last zeros.
const GOLDEN: &str = "tests/testdata/golden/volume-2.hex";

/// A volume as a killed server of format 1 leaves it. The file of redb also has this many bytes of deleted rows.
pub fn volume_of_format_1(rows: &Map, deleted_bytes: usize) -> Blocks {
    const ROWS: TableDefinition<'_, &[u8], &[u8]> = TableDefinition::new("rows");
    const POSITION: TableDefinition<'_, (), (u64, u64)> = TableDefinition::new("position");
    let file = tempfile::NamedTempFile::new().unwrap();
    let database = redb::Database::create(file.path()).unwrap();
    let former_value = vec![7; deleted_bytes / rows.len()];
    for is_last in [false, true] {
        let mut transaction = database.begin_write().unwrap();
        transaction.set_quick_repair(true);
        let mut table = transaction.open_table(ROWS).unwrap();
        for (key, value) in rows {
            table.insert(&key[..], if is_last { &value[..] } else { &former_value[..] }).unwrap();
        }
        drop(table);
        let Position { offset, checksum } = Position::default();
        transaction.open_table(POSITION).unwrap().insert((), (offset, checksum)).unwrap();
        transaction.commit().unwrap();
    }
    let bytes = std::fs::read(file.path()).unwrap();
    let header = Header {
        unfinished_openings: 0,
        kind: CONFIG.kind,
        salt: 1,
        ring_bytes: CONFIG.ring_bytes,
        redb_bytes: bytes.len() as u64,
        has_root: false,
    };
    let mut blocks = Blocks::from([(0, header.encode())]);
    let mut table = vec![0; BLOCK];
    let written = bytes.chunks(PLACE_BYTES).enumerate().filter(|(_, part)| part.iter().any(|byte| *byte != 0));
    for ((number, part), place) in written.rev().zip(1_u8..) {
        table[4 * number] = place;
        Change::Write(TREE_OFFSET + u64::from(place) * PLACE_BYTES as u64, Bytes::copy_from_slice(part))
            .apply(&mut blocks);
    }
    blocks.insert(TREE_OFFSET, table.into());
    blocks
}

fn header_of(device: &Recorder) -> Header {
    Header::decode(&device.blocks.lock()[&0], CONFIG.kind).unwrap().unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_tree_of_format_1_is_converted_despite_crashes_also_if_its_file_fills_the_volume() {
    let mut random = Prng::new(1);
    let rows: Map = (0..400).map(|number| (format!("key {number}").into(), random.bytes(15_000).into())).collect();
    let blocks = volume_of_format_1(&rows, 6 << 20);
    let tree_bytes = (blocks.keys().last().unwrap() - TREE_OFFSET).next_multiple_of(PLACE_BYTES as u64);
    let mut holder = Holder::open(Recorder::new(blocks.clone(), tree_bytes), CONFIG, rows.clone()).await;
    holder.check();
    let opened = holder.device.blocks.lock().clone();
    assert!(
        blocks.iter().all(|(offset, block)| opened[offset] == block),
        "an opening must leave the volume to former servers"
    );
    let allocated_bytes = holder.device.allocated_bytes();
    holder.device.reports_full.store(true, Ordering::Relaxed);
    for _ in 0..300 {
        holder.put("busy", "").await;
    }
    assert!(holder.device.allocated_bytes() < allocated_bytes + (64 << 10), "a conversion must spare full disks");
    holder.device.reports_full.store(false, Ordering::Relaxed);
    holder
        .write_until(|holder| header_of(&holder.device).redb_bytes == 0 && holder.device.allocated_bytes() < 8 << 20)
        .await;
    holder.check();

    let events = holder.device.events.lock().clone();
    for (blocks, _) in crashes(blocks, &events, &mut random, 100) {
        let mut stored = content(&open(&Recorder::new(blocks, tree_bytes)).await);
        stored.remove(&b"busy"[..]);
        assert!(stored == rows, "a crash during the conversion has changed the rows");
    }
}

fn golden_rows() -> Map {
    let mut rows: Map =
        (1..90).map(|number| (format!("key {number}").into(), "v".repeat(number % 20).into())).collect();
    rows.extend(["busy".into(), "l".repeat(300)].map(|key| (key.into(), Bytes::new())));
    rows
}

/// The file is written if it does not exist and `REWRITE` is set. It is never changed.
async fn golden_blocks() -> Blocks {
    if !Path::new(GOLDEN).exists() && std::env::var_os("REWRITE").is_some() {
        let mut holder = Holder::open(Recorder::new(Blocks::new(), 1 << 20), CONFIG, Map::new()).await;
        let rows = golden_rows().into_iter().chain([("key 0".into(), "deleted".into())]);
        holder.commit(rows.map(|(key, value)| (key, Some(value)))).await;
        holder.commit([("key 0".into(), None)]).await;
        holder
            .write_until(|holder| holder.device.events.lock().iter().filter(|event| event.commits_tree()).count() > 2)
            .await;
        let mut text = String::new();
        for (offset, block) in
            holder.device.blocks.lock().iter().filter(|(offset, _)| !(RING_OFFSET..TREE_OFFSET).contains(offset))
        {
            text += &format!("{offset} {}\n", hex::encode(block).trim_end_matches("00"));
        }
        std::fs::write(GOLDEN, text).unwrap();
    }
    let parse = |line: &str| {
        let (offset, bytes) = line.split_once(' ').unwrap();
        let mut block = hex::decode(bytes).unwrap();
        block.resize(BLOCK, 0);
        (offset.parse().unwrap(), block.into())
    };
    std::fs::read_to_string(GOLDEN).unwrap().lines().map(parse).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn the_golden_volume_has_its_rows_and_a_changed_byte_never_shows_others() {
    let blocks = golden_blocks().await;
    let rows = golden_rows();
    let view = open(&Recorder::new(blocks.clone(), 1 << 20)).await.durable_view();
    assert_eq!(all_rows(&view).unwrap(), rows);
    assert!(rows.iter().all(|(key, value)| view.get(key).unwrap().as_ref() == Some(value)));
    let mut failed_reads = 0;
    for (offset, block) in &blocks {
        for position in (0..BLOCK).step_by(7).filter(|position| block[*position] != 0) {
            let device = Recorder::new(blocks.clone(), 1 << 20);
            let mut changed = block.to_vec();
            changed[position] ^= 0x11;
            device.blocks.lock().insert(*offset, changed.into());
            let Ok(index) = Index::open(device, CONFIG, Cache::new(1 << 20)).await else { continue };
            if let Ok(read) = all_rows(&index.durable_view()) {
                assert_eq!(read, rows);
            } else {
                assert!(index.run(|| false).await.unwrap_err().to_string().contains("restore a snapshot"));
                failed_reads += 1;
            }
        }
    }
    assert!(failed_reads > 100);
}
