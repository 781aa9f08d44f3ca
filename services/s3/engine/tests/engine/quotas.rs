//! Rows count for the quotas of buckets and namespaces.

use holdfast_s3_engine::Code::QuotaExceeded;
use holdfast_s3_engine::access::{Access, Caller};
use holdfast_s3_engine::buckets::{DeleteBucket, DropBucket, GetBucket, PutBucket, Usage};
use holdfast_s3_engine::deletions::{DeleteObjects, Deletion};
use holdfast_s3_engine::lifecycle::{Expiry, Filter, Rule};
use holdfast_s3_engine::objects::{Name, PutObject};
use holdfast_s3_engine::quotas::{Limits, SetLimits};
use holdfast_s3_engine::settings::{Configuration, ConfigurationKind, PutConfiguration};
use holdfast_s3_engine::trash::EmptyTrash;
use holdfast_s3_engine::uploads::CreateUpload;
use holdfast_s3_engine::versions::Attributes;
use holdfast_s3_engine::{Action, Result};

use crate::index::{BUCKET, Index, code, name};

fn set_quota(index: &mut Index, bytes: u64) {
    index.serve(PutBucket { name: BUCKET.into(), quota: Usage { bytes, objects: 0 }, ..PutBucket::default() }).unwrap();
}

pub fn row_bytes(index: &mut Index) -> u64 {
    index.serve(GetBucket::for_action(BUCKET.into(), Action::ListBucket)).unwrap().extension.row_bytes
}

fn long_headers() -> Attributes {
    Attributes { headers: vec![("x-amz-meta-a".into(), "a".repeat(8000))], ..Attributes::default() }
}

fn put_into_other_bucket(index: &mut Index, size: u64) -> Result<()> {
    index.serve(PutBucket { name: "other".into(), namespace: "shop".into(), ..PutBucket::default() })?;
    let name = Name { bucket: "other".into(), key: "a".into() };
    let put = PutObject {
        name,
        body: index.body(size),
        attributes: long_headers(),
        conditions: Default::default(),
        slices: Vec::new(),
    };
    index.turn.number += 1;
    index.request(Caller::Server, Some(index.turn), put).map(drop)
}

#[test]
fn nothing_without_data_lets_a_bucket_with_a_quota_fill_the_index() {
    let add_object = |index: &mut Index| code(index.put_with("empty", 0, long_headers()));
    let add_upload = |index: &mut Index| {
        let conditions = Default::default();
        code(index.call(CreateUpload {
            name: name("a"),
            attributes: long_headers(),
            algorithm: None,
            is_composite: false,
            conditions,
        }))
    };
    let add_markers = |index: &mut Index| {
        let deletions = vec![Deletion { key: "a".repeat(1000), ..Deletion::default() }; 8];
        code(index.call(DeleteObjects { bucket: BUCKET.into(), deletions, bypasses_governance: false }))
    };
    let ways: [(fn(&mut Index) -> _, _); 3] =
        [(add_object, Some(QuotaExceeded)), (add_upload, Some(QuotaExceeded)), (add_markers, None)];
    // The second quota is larger than the whole index.
    for (quota, row_bytes_max) in [(1000, 270 << 10), (100 << 20, 780 << 10)] {
        for (add, expected) in ways {
            let mut index = Index::versioned();
            set_quota(&mut index, quota);
            index.put("kept", 1).unwrap();
            let outcomes: Vec<_> = (0..140).map(|_| add(&mut index)).collect();
            assert_eq!(outcomes.last(), Some(&expected));
            assert!(row_bytes(&mut index) < row_bytes_max);
            put_into_other_bucket(&mut index, 1).unwrap();
            assert!(index.delete("kept", None, false).unwrap().is_marker);
        }
    }
}

#[test]
fn the_buckets_of_a_namespace_share_its_quota() {
    let mut index = Index::new();
    index.call(DeleteBucket { name: BUCKET.into() }).unwrap();
    put_into_other_bucket(&mut index, 60).unwrap();
    index.serve(SetLimits(Limits { namespace_bytes: 100, ..Limits::default() })).unwrap();
    index.serve(PutBucket { name: BUCKET.into(), namespace: "shop".into(), ..PutBucket::default() }).unwrap();
    index.caller = index.add_key("tenant", Some(Access::Write));
    assert_eq!([code(index.put("a", 41)), code(index.put("a", 40))], [Some(QuotaExceeded), None]);
    index.serve(DropBucket { name: "other".into(), with_objects: true, namespace: None }).unwrap();
    assert_eq!([code(index.put("b", 61)), code(index.put("b", 60))], [Some(QuotaExceeded), None]);
    index.serve(SetLimits(Limits::default())).unwrap();
    index.put("c", 1000).unwrap();
}

#[test]
fn the_trash_of_one_bucket_does_not_crowd_out_another() {
    let mut index = Index::new();
    index.context.index_quota_bytes = 40_000;
    set_quota(&mut index, 100 << 10);
    for _ in 0..400 {
        put_into_other_bucket(&mut index, 1).unwrap();
        while index.serve(EmptyTrash).unwrap() {}
        index.put("a", 0).unwrap();
        index.delete("a", None, false).unwrap();
    }
}

#[test]
fn the_rules_of_many_buckets_beyond_their_quota_do_not_fill_the_index() {
    let mut index = Index::new();
    index.context.index_quota_bytes = 1 << 20;
    index.serve(SetLimits(Limits { namespace_bytes: 100, ..Limits::default() })).unwrap();
    let mut refusals = Vec::new();
    for bucket in (0..60).map(|number| format!("shop-{number}")) {
        index.serve(PutBucket { name: bucket.clone(), namespace: "shop".into(), ..PutBucket::default() }).unwrap();
        let filter = Filter { prefix: "p".repeat(20_000), ..Filter::default() };
        let rule = Rule { filter, expiry: Some(Expiry::Days(1)), ..Rule::default() };
        let configuration = Some(Configuration::Lifecycle(vec![rule]));
        refusals.push(code(index.serve(PutConfiguration {
            bucket,
            kind: ConfigurationKind::Lifecycle,
            configuration,
        })));
    }
    index.put("a", 1).unwrap();
    assert_eq!([refusals[20], refusals[59]], [None, Some(QuotaExceeded)]);
}
