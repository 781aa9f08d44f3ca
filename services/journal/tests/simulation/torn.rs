//! A sequence of crashes that is too rare for the random search.

use bytes::Bytes;
use holdfast_service_journal::{BLOCK_BYTES, Journal, Request, Rows as _, Transaction};

use crate::volume::{HEADER, Volume};

/// Puts a row whose record has two blocks.
fn put(journal: &mut Journal, key: &'static str) {
    let view = journal.latest_view();
    let mut transaction = Transaction::new(&view);
    transaction.put(key, vec![7; 6000]);
    journal.commit(transaction.finish());
}

/// Carries out all requests before the next record, and returns the writes of that.
fn next_record(journal: &mut Journal, volume: &mut Volume) -> Vec<(u64, Bytes)> {
    loop {
        let Request { round, writes } = journal.take_request().unwrap();
        if writes.iter().any(|(_, bytes)| bytes.contains(&7)) {
            return writes;
        }
        assert!(journal.take_request().is_none(), "a record may overtake this request");
        writes.iter().for_each(|(offset, bytes)| volume.write(*offset, bytes));
        journal.on_done(round);
    }
}

#[test]
fn a_successor_that_repeats_a_torn_record_does_not_bring_back_the_one_behind_it() {
    let mut volume = Volume::new();
    // The end of the ring splits the first record into two writes.
    volume.checkpoint.offset = HEADER.ring_bytes - BLOCK_BYTES;

    let mut first = volume.take_over(1);
    for key in ["repeated", "lost"] {
        put(&mut first, key);
        let (offset, bytes) = next_record(&mut first, &mut volume).remove(0);
        volume.write(offset, &bytes);
    }

    let mut second = volume.take_over(2);
    assert_eq!(second.durable_view().get(b"lost"), Ok(None));
    put(&mut second, "repeated");
    let (offset, bytes) = next_record(&mut second, &mut volume).remove(1);
    volume.write(offset, &bytes);

    assert!(volume.take_over(3).durable_view().get(b"lost").unwrap().is_none(), "a fenced transaction has come back");
}
