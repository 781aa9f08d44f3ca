//! The stored rows of the kind `s3store1`.

use holdfast_s3_engine::access::Access;
use holdfast_s3_engine::buckets::{Configuration, ConfigurationKind, CorsRule, PutConfiguration, SetVersioning, Tags};
use holdfast_s3_engine::lifecycle::{Expiry, Filter, Rule};
use holdfast_s3_engine::locks::{Mode, ObjectLock, Period, SetObjectLock};
use holdfast_s3_engine::versions::Attributes;

use crate::index::{BUCKET, Index};
use crate::uploads::{begin, complete};

const STORED: &str = include_str!("s3store1.txt");

/// With every type of value.
fn example() -> Index {
    let (mut index, tags) = (Index::new(), Tags::from([("colour".into(), "blue".into())]));
    index.add_key("reader", Some(Access::Read));
    for (key, size) in [("freed", 4 << 20), ("dead", 4 << 20), ("a", 1)] {
        index.put(key, size).unwrap();
    }
    index.delete("freed", None, false).unwrap();
    index.pass_days(1);
    index.delete("dead", None, false).unwrap();
    index.call(SetVersioning { bucket: BUCKET.into(), is_enabled: true }).unwrap();
    let lock = ObjectLock { default: Some((Mode::Governance, Period::Years(2))) };
    index.call(SetObjectLock { bucket: BUCKET.into(), lock }).unwrap();
    let headers = vec![("content-type".into(), "text/plain".into())];
    index
        .put_with("a", 2, Attributes { headers, tags: tags.clone(), retention: None, legal_hold: Some(true) })
        .unwrap();
    index.delete("a", None, false).unwrap();
    let upload = begin(&mut index, &[3]);
    complete(&mut index, upload, &[(1, 3)]).unwrap();
    begin(&mut index, &[4]);
    let filter = Filter { prefix: "p".into(), tags: tags.clone(), larger_than: Some(5), smaller_than: Some(6) };
    let rule = Rule {
        filter,
        expiry: Some(Expiry::Days(7)),
        noncurrent_days: Some(8),
        kept_versions: Some(9),
        ..Rule::default()
    };
    let cors = CorsRule {
        origins: vec!["*".into()],
        methods: vec!["GET".into()],
        max_age_seconds: Some(10),
        ..CorsRule::default()
    };
    for (kind, configuration) in [
        (ConfigurationKind::Lifecycle, Configuration::Lifecycle(vec![rule])),
        (ConfigurationKind::Cors, Configuration::Cors(vec![cors])),
        (ConfigurationKind::Tags, Configuration::Tags(tags)),
    ] {
        index.call(PutConfiguration { bucket: BUCKET.into(), kind, configuration: Some(configuration) }).unwrap();
    }
    index
}

/// A difference needs another kind of index, with a migration from this file.
#[test]
fn the_rows_have_the_released_format() {
    let rows = example().rows.into_iter().map(|(key, value)| format!("{}={}\n", hex::encode(key), hex::encode(value)));
    let rows: String = rows.collect();
    assert!(rows == STORED, "the rows are now:\n{rows}");
}
