//! Lifecycle rules.

use holdfast_s3_engine::buckets::PutBucket;
use holdfast_s3_engine::lifecycle::{Expiry, Filter, Rule};
use holdfast_s3_engine::listing::{ListVersions, Query};
use holdfast_s3_engine::locks::{ObjectLock, SetObjectLock};
use holdfast_s3_engine::settings::{Configuration, ConfigurationKind, PutConfiguration};
use holdfast_s3_engine::state::DAY;
use holdfast_s3_engine::versions::Attributes;
use holdfast_service_journal::advance_date;

use crate::index::{BUCKET, Index};

fn set_rule(index: &mut Index, rule: Rule) {
    let configuration = Some(Configuration::Lifecycle(vec![Rule { is_enabled: true, ..rule }]));
    index.call(PutConfiguration { bucket: BUCKET.into(), kind: ConfigurationKind::Lifecycle, configuration }).unwrap();
}

/// A delete marker has the size 0.
fn sizes(index: &mut Index) -> Vec<u64> {
    let page =
        index.call(ListVersions(Query { bucket: BUCKET.into(), limit: 1000, ..Query::default() }, None)).unwrap();
    page.entries.into_iter().map(|(_, summary)| summary.unwrap().object.map_or(0, |(size, _)| size)).collect()
}

#[test]
fn only_the_selected_objects_expire_and_not_before_their_time() {
    let mut index = Index::new();
    let filter = Filter { prefix: "logs/".into(), larger_than: Some(1), ..Filter::default() };
    set_rule(&mut index, Rule { filter, expiry: Some(Expiry::Days(2)), ..Rule::default() });
    // More than one step of the scan has.
    for number in 0..120 {
        index.put(&format!("logs/{number}"), 2).unwrap();
    }
    index.put("logs", 3).unwrap();
    index.put("logs/small", 1).unwrap();
    index.pass_days(2);
    assert_eq!(sizes(&mut index).len(), 122);
    index.put("logs/7", 4).unwrap();
    index.pass_days(1);
    assert_eq!(sizes(&mut index), [3, 4, 1]);
}

#[test]
fn older_versions_expire_except_the_kept_and_the_held_ones() {
    let mut index = Index::versioned();
    index.call(SetObjectLock { bucket: BUCKET.into(), lock: ObjectLock::default() }).unwrap();
    for size in 1..=5 {
        index.put_with("a", size, Attributes { legal_hold: Some(size == 1), ..Attributes::default() }).unwrap();
    }
    set_rule(&mut index, Rule { noncurrent_days: Some(1), kept_versions: Some(2), ..Rule::default() });
    index.pass_days(3);
    assert_eq!(sizes(&mut index), [5, 4, 3, 1]);

    set_rule(&mut index, Rule { noncurrent_days: Some(1), expiry: Some(Expiry::Days(1)), ..Rule::default() });
    index.put("b", 6).unwrap();
    index.pass_days(7);
    assert_eq!(sizes(&mut index), [0, 1], "the marker above a held version stays, and a lone one goes");
}

#[test]
fn the_date_neither_jumps_nor_goes_back_with_the_clock() {
    assert_eq!([0, DAY + 10, 900 * DAY].map(|now| advance_date(DAY, now, 10)), [DAY, DAY + 10, DAY + 20]);
}

#[test]
fn nothing_expires_in_a_bucket_without_its_claim() {
    let mut index = Index::new();
    set_rule(&mut index, Rule { expiry: Some(Expiry::Days(1)), ..Rule::default() });
    index.put("a", 1).unwrap();
    for (is_released, size) in [(true, Some(1)), (false, None)] {
        index.serve(PutBucket { name: BUCKET.into(), is_released, ..PutBucket::default() }).unwrap();
        index.pass_days(3);
        assert_eq!(index.size("a"), size);
    }
}
