//! Rights and locks.

use holdfast_s3_engine::Code::{
    AccessDenied, BucketAlreadyExists, BucketNotEmpty, InvalidAccessKeyId, InvalidArgument, InvalidBucketState,
    InvalidRetentionPeriod,
};
use holdfast_s3_engine::access::{Access, Caller, DeleteKey, GetSecret, KeyDescription, PutKey};
use holdfast_s3_engine::buckets::{CreateBucket, DeleteBucket, DropBucket, ListBuckets, PutBucket, SetVersioning};
use holdfast_s3_engine::listing::{ListObjects, Query};
use holdfast_s3_engine::locks::{Mode, ObjectLock, Period, Retention, SetObjectLock};
use holdfast_s3_engine::objects::{Change, ChangeObject};
use holdfast_s3_engine::quotas::{Limits, SetLimits};
use holdfast_s3_engine::state::DAY;
use holdfast_s3_engine::versions::Attributes;

use crate::index::{BUCKET, Index, SECRET, code, name};

fn list() -> ListObjects {
    ListObjects(Query { bucket: BUCKET.into(), limit: 1, ..Query::default() })
}

#[test]
fn each_access_allows_what_it_names_and_no_more() {
    for (access, allowed) in [(None, 0), (Some(Access::Read), 2), (Some(Access::Write), 4), (Some(Access::Owner), 6)] {
        let mut index = Index::versioned();
        let version = index.put("a", 1).unwrap().version;
        index.caller = index.add_key("other", access);
        let outcomes = [
            code(index.get("a")),
            code(index.call(list())),
            code(index.put("a", 2)),
            code(index.delete("a", None, false)),
            code(index.delete("a", version, false)),
            code(index.call(SetVersioning { bucket: BUCKET.into(), is_enabled: false })),
            code(index.call(GetSecret { id: "owner".into() })),
        ];
        assert_eq!(outcomes, std::array::from_fn(|call| (call >= allowed).then_some(AccessDenied)), "{access:?}");
        assert_eq!(index.call(ListBuckets::default()).unwrap().len(), usize::from(access.is_some()));
        index.serve(DeleteKey { name: "other".into() }).unwrap();
        assert_eq!(code(index.get("a")), Some(InvalidAccessKeyId));
    }
}

#[test]
fn a_bucket_with_a_former_name_has_neither_the_rights_nor_the_namespace_of_the_former_one() {
    let mut index = Index::new();
    let other = index.add_key("other", Some(Access::Owner));
    index.call(DeleteBucket { name: BUCKET.into() }).unwrap();
    let claim =
        |namespace: &str| PutBucket { name: BUCKET.into(), namespace: namespace.into(), ..PutBucket::default() };
    index.serve(claim("shop")).unwrap();
    assert_eq!(code(index.serve(claim("blog"))), Some(BucketAlreadyExists));
    assert_eq!(
        code(index.call(CreateBucket { name: BUCKET.into(), ..CreateBucket::default() })),
        Some(BucketAlreadyExists)
    );
    assert_eq!(code(index.call(list())), Some(AccessDenied));
    assert_eq!(code(index.request(other, None, list())), Some(AccessDenied));
}

#[test]
fn an_access_that_would_not_limit_the_creator_of_a_bucket_is_refused() {
    let buckets = [(BUCKET.into(), Access::Read)].into();
    let limited = PutKey {
        key: KeyDescription { name: "owner".into(), buckets, ..KeyDescription::default() },
        is_imported: false,
    };
    assert_eq!(code(Index::new().serve(limited)), Some(InvalidArgument));
}

#[test]
fn strangers_only_read_the_objects_of_a_public_bucket() {
    let mut index = Index::new();
    index.put("a", 1).unwrap();
    index.caller = Caller::Anonymous;
    assert_eq!(code(index.get("a")), Some(AccessDenied));
    index.serve(PutBucket { name: BUCKET.into(), is_public: true, ..PutBucket::default() }).unwrap();
    assert_eq!(index.size("a"), Some(1));
    assert_eq!(
        [code(index.call(list())), code(index.put("a", 2)), code(index.delete("a", None, false))],
        [Some(AccessDenied); 3]
    );
}

#[test]
fn nothing_removes_a_version_in_compliance_mode_before_its_time() {
    let mut index = Index::versioned();
    index.call(SetObjectLock { bucket: BUCKET.into(), lock: ObjectLock::default() }).unwrap();
    let until = index.context.now + 3 * DAY;
    let [governed, locked] = [Mode::Governance, Mode::Compliance].map(|mode| {
        let attributes = Attributes { retention: Some(Retention { mode, until }), ..Attributes::default() };
        index.put_with("a", 1, attributes).unwrap().version
    });
    assert_eq!(code(index.delete("a", governed, false)), Some(AccessDenied));
    index.delete("a", governed, true).unwrap();

    for retention in [
        None,
        Some(Retention { mode: Mode::Compliance, until: until - 1 }),
        Some(Retention { mode: Mode::Governance, until }),
    ] {
        let change = Change::Retention { retention, bypasses_governance: true };
        assert_eq!(code(index.call(ChangeObject { name: name("a"), version: locked, change })), Some(AccessDenied));
    }
    assert_eq!(code(index.call(SetVersioning { bucket: BUCKET.into(), is_enabled: false })), Some(InvalidBucketState));
    assert_eq!(
        code(index.serve(DropBucket { name: BUCKET.into(), with_objects: true, namespace: None })),
        Some(BucketNotEmpty)
    );
    // A clock that jumps ends no lock.
    index.context.now += 100 * DAY;
    index.pass_days(2);
    assert_eq!(code(index.delete("a", locked, true)), Some(AccessDenied));
    index.pass_days(1);
    index.delete("a", locked, false).unwrap();
}

#[test]
fn an_imported_key_has_nothing_of_a_former_one_with_its_identifier() {
    let mut index = Index::new();
    let import = |name: &str, secret: &str| {
        let key = KeyDescription {
            name: name.into(),
            id: "owner".into(),
            secret: secret.into(),
            ..KeyDescription::default()
        };
        PutKey { key, is_imported: true }
    };
    assert_eq!(code(index.serve(import("thief", SECRET))), Some(InvalidArgument));
    // A gateway still has the former secret.
    index.serve(import("owner", "another secret")).unwrap();
    assert_eq!(code(index.call(list())), Some(InvalidAccessKeyId));
    index.serve(import("owner", SECRET)).unwrap();
    index.call(list()).unwrap();
    index.serve(DeleteKey { name: "owner".into() }).unwrap();
    index.serve(import("thief", SECRET)).unwrap();
    assert_eq!(code(index.call(list())), Some(AccessDenied));
}

#[test]
fn a_client_locks_only_with_consent_and_no_longer_than_the_store_allows() {
    let mut index = Index::new();
    index.call(DeleteBucket { name: BUCKET.into() }).unwrap();
    let claim =
        |has_lock| PutBucket { name: BUCKET.into(), is_versioned: Some(true), has_lock, ..PutBucket::default() };
    let limit = |days| SetLimits(Limits { retention_days: Some(days), ..Limits::default() });
    let default = |days| SetObjectLock {
        bucket: BUCKET.into(),
        lock: ObjectLock { default: Some((Mode::Compliance, Period::Days(days))) },
    };
    index.serve(claim(false)).unwrap();
    index.caller = index.add_key("tenant", Some(Access::Owner));
    assert_eq!(code(index.call(default(1))), Some(AccessDenied));
    index.serve(limit(0)).unwrap();
    assert_eq!(code(index.serve(claim(true))), Some(AccessDenied));
    index.serve(limit(30)).unwrap();
    index.serve(claim(true)).unwrap();
    for (days, expected) in [(30, None), (31, Some(InvalidRetentionPeriod))] {
        let retention = Some(Retention { mode: Mode::Compliance, until: index.context.now + u64::from(days) * DAY });
        assert_eq!(code(index.put_with("a", 1, Attributes { retention, ..Attributes::default() })), expected);
        let change = Change::Retention { retention, bypasses_governance: false };
        assert_eq!(code(index.call(ChangeObject { name: name("a"), version: None, change })), expected);
        assert_eq!(code(index.call(default(days))), expected);
    }
}
