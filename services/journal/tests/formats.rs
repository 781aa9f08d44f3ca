//! The header and the records, against their golden files.
//!
//! Golden files are never changed: volumes written by any release must stay readable. A new format gets new files.

#![allow(clippy::unwrap_used, reason = "tests")]

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use holdfast_service_journal::{Header, Journal, Limits, Position, RING_OFFSET, Replay, Rows as _, Transaction};

const BLOCK: usize = 4096;
const HEADER: Header = Header {
    unfinished_openings: 2,
    kind: *b"testing1",
    salt: 0x1112_1314_1516_1718,
    ring_bytes: 64 << 10,
    redb_bytes: 0x21_2223_2000,
    has_root: false,
};
const LIMITS: Limits = Limits { checkpoint_bytes: 8 << 10, checkpoint_rows: 100, transaction_bytes_max: 8 << 10 };
/// The last block of the third lap, so that the second record is the first of the ring.
const CHECKPOINT: Position = Position { offset: 3 * HEADER.ring_bytes - BLOCK as u64, checksum: 0x3132_3334_3536_3738 };
const OPENING: u64 = 0x4142_4344_4546_4748;

/// The golden block of this name; the file is written if it does not exist and `REWRITE` is set. It omits the last zeros.
fn golden(name: &str, actual: &[u8]) -> Vec<u8> {
    let path = Path::new("tests/testdata/golden").join(format!("{name}.hex"));
    if !path.exists() && std::env::var_os("REWRITE").is_some() {
        let used = &actual[..=actual.iter().rposition(|byte| *byte != 0).unwrap()];
        let lines: Vec<String> =
            used.chunks(16).map(|line| line.chunks(1).map(hex::encode).collect::<Vec<_>>().join(" ")).collect();
        std::fs::write(&path, lines.join("\n") + "\n").unwrap();
    }
    let text = std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    let mut block = hex::decode(text.split_whitespace().collect::<String>()).unwrap();
    block.resize(BLOCK, 0);
    block
}

/// Replays a ring with these blocks at its end and at its start, over a tree with one row.
fn replay(last_block: &[u8], first_block: &[u8]) -> Journal {
    let ring = [first_block, &vec![0; HEADER.ring_bytes as usize - 2 * BLOCK], last_block].concat();
    let mut replay = Replay::new(HEADER, CHECKPOINT);
    while let Some(reads) = replay.next_reads() {
        let read = |(offset, length)| &ring[(offset - RING_OFFSET) as usize..][..length as usize];
        replay.on_read(&reads.into_iter().map(read).collect::<Vec<_>>());
    }
    replay.finish(Arc::new(BTreeMap::from([(Bytes::from("deleted"), Bytes::from("former"))])), LIMITS, OPENING)
}

/// The first record has a deletion, an empty value and a value. The second has two transactions.
fn records() -> [(u64, Bytes); 2] {
    let mut journal = replay(&[0; BLOCK], &[0; BLOCK]);
    let mut write = |transactions: &[&[(&'static str, Option<&'static str>)]]| {
        for changes in transactions {
            let view = journal.latest_view();
            let mut transaction = Transaction::new(&view);
            for (key, value) in *changes {
                match value {
                    Some(value) => transaction.put(*key, *value),
                    None => transaction.delete(*key),
                }
            }
            journal.commit(transaction.finish());
        }
        journal.take_request().unwrap().writes.remove(0)
    };
    [
        write(&[&[("deleted", None), ("empty", Some("")), ("key", Some("one"))]]),
        write(&[&[("key", Some("two"))], &[("key", Some("three"))]]),
    ]
}

fn values(journal: &Journal) -> [Option<Bytes>; 3] {
    ["deleted", "empty", "key"].map(|key| journal.durable_view().get(key.as_bytes()).unwrap())
}

#[test]
fn the_header_matches_its_golden_file() {
    let golden = golden("header-1", &HEADER.encode());
    assert_eq!(HEADER.encode(), golden);
    assert_eq!(Header::decode(&golden, HEADER.kind), Ok(Some(HEADER)));
    assert_eq!(HEADER.tree_offset(), 0x11_0000);
}

#[test]
fn records_match_their_golden_files() {
    let [(first_offset, first), (second_offset, second)] = records();
    assert_eq!((first_offset, second_offset), (0x10_f000, 0x10_0000));
    let (golden_first, golden_second) = (golden("record-1", &first), golden("record-1-next-lap", &second));
    assert_eq!(first, golden_first);
    assert_eq!(second, golden_second);
    assert_eq!(values(&replay(&golden_first, &golden_second)), [None, Some("".into()), Some("three".into())]);
}

#[test]
fn a_changed_byte_ends_the_journal_before_its_record() {
    let [(_, first), (_, second)] = records();
    for offset in 0..=first.iter().rposition(|byte| *byte != 0).unwrap() {
        let mut changed = first.to_vec();
        changed[offset] ^= 0x81;
        assert_eq!(values(&replay(&changed, &second)), [Some("former".into()), None, None], "byte {offset}");
    }
}
