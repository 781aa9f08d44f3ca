//! The stored rows of the formats 1 and 2.

use holdfast_s3_engine::access::Access;
use holdfast_s3_engine::buckets::SetVersioning;
use holdfast_s3_engine::deletions::{DeleteObjects, Deletion};
use holdfast_s3_engine::lifecycle::{Expiry, Filter, Rule};
use holdfast_s3_engine::locks::{Mode, ObjectLock, Period, SetObjectLock};
use holdfast_s3_engine::origin::{Fact, hash_of_secret};
use holdfast_s3_engine::quotas::{CountRows, Limits, SetLimits};
use holdfast_s3_engine::settings::{
    Acl, Configuration, ConfigurationKind, CorsRule, Ownership, PublicAccess, PublicAccessBlock, PutConfiguration,
    Setting, Tags,
};
use holdfast_s3_engine::state::{State, UpgradeFormat};
use holdfast_s3_engine::versions::Attributes;
use holdfast_s3_engine::{Code, decode};
use serde_json::json;

use crate::index::{BUCKET, Index, code};
use crate::policies::{allow, public_object, rights_of_strangers, set, set_policy};
use crate::quotas::row_bytes;
use crate::uploads::{begin, complete};

const FORMAT_1: &str = include_str!("s3store1.txt");
const FORMAT_2: &str = include_str!("s3store2.txt");

/// With every type of value.
fn example() -> Index {
    let mut index = Index::new();
    let tags = Tags::from([("colour".into(), "blue".into())]);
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
    index.circumstances.as_mut().unwrap().facts.push((Fact::Tag("colour".into()), "blue".into()));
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
    allow(&mut index, PublicAccess::Write, PublicAccess::List);
    index.put_with("public", 1, public_object()).unwrap();
    set_policy(&mut index, &[json!({ "Action": "s3:GetObject" })]).unwrap();
    let block = PublicAccessBlock { blocks_acls: true, blocks_policy: true, ..PublicAccessBlock::default() };
    for setting in [
        Setting::Acl(Acl::AuthenticatedRead),
        Setting::Ownership(Some(Ownership::ObjectWriter)),
        Setting::Block(Some(block)),
    ] {
        set(&mut index, setting).unwrap();
    }
    index
        .serve(SetLimits(Limits { public_access: PublicAccess::List, retention_days: Some(11), namespace_bytes: 12 }))
        .unwrap();
    index
}

fn store_of_format_1() -> Index {
    let mut index = Index::new();
    let bytes = |text| hex::decode(text).unwrap().into();
    index.rows = FORMAT_1
        .lines()
        .filter_map(|line| line.split_once('='))
        .map(|(key, value)| (bytes(key), bytes(value)))
        .collect();
    index.circumstances.as_mut().unwrap().secret_hash = hash_of_secret("s");
    index.turn.number = 1000;
    index
}

/// It is all that a server of the format 1 reads before it serves.
fn opens_in_format_1(index: &Index) -> bool {
    decode::<State>(&index.rows[&[1][..]]).is_some()
}

/// A difference needs another format, with a migration from this file.
#[test]
fn the_rows_have_the_released_format() {
    let rows = example().rows.into_iter().map(|(key, value)| format!("{}={}\n", hex::encode(key), hex::encode(value)));
    let rows: String = rows.collect();
    assert!(rows == FORMAT_2, "the rows are now:\n{rows}");
}

#[test]
fn a_store_keeps_the_format_1_until_its_upgrade_by_which_nobody_gains_a_right() {
    let mut index = store_of_format_1();
    let denial = [json!({ "Effect": "Deny", "Action": "s3:DeleteBucket" })];
    index.put("long", 1 << 20).unwrap();
    assert_eq!(code(set_policy(&mut index, &denial)), Some(Code::ServiceUnavailable));
    assert!(opens_in_format_1(&index) && index.get("long").unwrap().locations.slices.is_empty());

    index.serve(UpgradeFormat).unwrap();
    assert!(!opens_in_format_1(&index));
    assert_eq!(index.size("a"), Some(3));
    assert_eq!(rights_of_strangers(&mut index), [false; 4]);
    let grants = [
        code(set_policy(&mut index, &[json!({ "Action": "s3:GetObject" })])),
        code(index.put_with("b", 0, public_object())),
    ];
    assert_eq!(grants, [Some(Code::AccessDenied); 2]);
    set_policy(&mut index, &denial).unwrap();
    index.pass_days(2);
}

/// Each change checks the count against the rows.
#[test]
fn the_rows_of_a_former_bucket_are_counted_while_they_change() {
    let mut index = store_of_format_1();
    let deletions = vec![Deletion { key: "m".into(), ..Deletion::default() }; 4500];
    index.call(DeleteObjects { bucket: BUCKET.into(), deletions, bypasses_governance: false }).unwrap();
    index.serve(UpgradeFormat).unwrap();
    assert_eq!(row_bytes(&mut index), 0);
    while index.serve(CountRows).unwrap() {
        for key in ["b", "m", "z"] {
            index.put(key, 1).unwrap();
        }
    }
    assert!(row_bytes(&mut index) > 4500 * 40);
}
