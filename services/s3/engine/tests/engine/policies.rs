//! Policies, ACLs, and what stops a bucket from being public.

use holdfast_s3_engine::Code::{AccessDenied, MalformedPolicy, NoSuchKey, ServiceUnavailable};
use holdfast_s3_engine::access::{Access, Caller};
use holdfast_s3_engine::buckets::{GetBucket, PutBucket, SetVersioning};
use holdfast_s3_engine::listing::{ListObjects, Query};
use holdfast_s3_engine::objects::{Change, ChangeObject, GetObject};
use holdfast_s3_engine::origin::Fact;
use holdfast_s3_engine::quotas::{Limits, SetLimits};
use holdfast_s3_engine::settings::{
    Acl, ChangeSetting, Configuration, ConfigurationKind, Ownership, PublicAccess, PublicAccessBlock, PutConfiguration,
    Setting,
};
use holdfast_s3_engine::uploads::CreateUpload;
use holdfast_s3_engine::versions::{Attributes, VersionId};
use holdfast_s3_engine::{Action, Result};
use proptest::prelude::*;
use serde_json::{Value, json};

use crate::index::{BUCKET, Index, code, name};
use crate::uploads;

const LEVELS: [PublicAccess; 4] = [PublicAccess::None, PublicAccess::Get, PublicAccess::List, PublicAccess::Write];

/// It allows everything to everybody, except as the changes say. A `null` removes an element.
fn statement(changes: &Value) -> Value {
    let mut statement =
        json!({ "Effect": "Allow", "Principal": "*", "Action": "s3:*", "Resource": "arn:aws:s3:::data*" });
    let fields = statement.as_object_mut().unwrap();
    fields.extend(changes.as_object().unwrap().clone());
    fields.retain(|_, value| !value.is_null());
    statement
}

pub fn set_policy(index: &mut Index, statements: &[Value]) -> Result<()> {
    set_text(
        index,
        json!({ "Version": "2012-10-17", "Statement": Vec::from_iter(statements.iter().map(statement)) }).to_string(),
    )
}

fn set_text(index: &mut Index, text: String) -> Result<()> {
    let put = PutConfiguration {
        bucket: BUCKET.into(),
        kind: ConfigurationKind::Policy,
        configuration: Some(Configuration::Policy(text)),
    };
    index.request(Caller::Key("owner".into()), None, put)
}

pub fn set(index: &mut Index, setting: Setting) -> Result<()> {
    index.request(Caller::Key("owner".into()), None, ChangeSetting { bucket: BUCKET.into(), setting })
}

pub fn allow(index: &mut Index, by_store: PublicAccess, by_bucket: PublicAccess) {
    let limit = |public_access| SetLimits(Limits { public_access, ..Limits::default() });
    index.serve(limit(PublicAccess::Write)).unwrap();
    index.serve(PutBucket { name: BUCKET.into(), public_access: Some(by_bucket), ..PutBucket::default() }).unwrap();
    index.serve(limit(by_store)).unwrap();
}

pub fn public_object() -> Attributes {
    let mut attributes = Attributes::default();
    attributes.set_acl(Acl::PublicRead);
    attributes
}

fn set_facts(index: &mut Index, facts: &[(Fact, &str)]) {
    index.circumstances.as_mut().unwrap().facts =
        facts.iter().map(|(fact, value)| (fact.clone(), (*value).to_owned())).collect();
}

/// Whether a stranger can read `a`, list, write, and configure the bucket.
pub fn rights_of_strangers(index: &mut Index) -> [bool; 4] {
    let caller = std::mem::replace(&mut index.caller, Caller::Anonymous);
    let codes = [
        code(index.get("a")),
        code(index.call(ListObjects(Query { bucket: BUCKET.into(), ..Query::default() }))),
        code(index.put("b", 0)),
        code(index.call(SetVersioning { bucket: BUCKET.into(), is_enabled: true })),
    ];
    index.caller = caller;
    codes.map(|code| code != Some(AccessDenied))
}

/// One is open by its policy, and the other by ACLs.
fn open_buckets() -> [Index; 2] {
    let [mut by_policy, mut by_acl] = [(); 2].map(|()| {
        let mut index = Index::new();
        allow(&mut index, PublicAccess::Write, PublicAccess::Write);
        index.put("a", 1).unwrap();
        assert_eq!(rights_of_strangers(&mut index), [false; 4]);
        index
    });
    set_policy(&mut by_policy, &[json!({})]).unwrap();
    set(&mut by_acl, Setting::Acl(Acl::PublicReadWrite)).unwrap();
    by_acl.put_with("a", 1, public_object()).unwrap();
    [by_policy, by_acl]
}

#[test]
fn everybody_gets_only_what_the_store_and_the_bucket_allow_now() {
    for (by_store, by_bucket) in LEVELS.into_iter().flat_map(|by_store| LEVELS.map(|by_bucket| (by_store, by_bucket))) {
        let [_, gets, lists, writes] = LEVELS.map(|level| level <= by_store.min(by_bucket));
        for mut index in open_buckets() {
            allow(&mut index, by_store, by_bucket);
            assert_eq!(rights_of_strangers(&mut index), [gets, lists, writes, false], "{by_store:?}, {by_bucket:?}");
            let policies = ["s3:GetObject", "s3:List*", "s3:putobject"]
                .map(|action| set_policy(&mut index, &[json!({ "Action": action })]).is_ok());
            assert_eq!(policies, [gets, lists, writes]);
            assert_eq!(index.put_with("c", 0, public_object()).is_ok(), gets);
            assert_eq!(
                [Acl::PublicRead, Acl::PublicReadWrite].map(|acl| set(&mut index, Setting::Acl(acl)).is_ok()),
                [lists, writes]
            );
        }
    }
}

#[test]
fn a_block_and_the_end_of_the_claim_close_a_bucket() {
    for mut index in open_buckets() {
        let block = PublicAccessBlock { blocks_acls: true, blocks_policy: true, ..PublicAccessBlock::default() };
        set(&mut index, Setting::Block(Some(block))).unwrap();
        assert_eq!(
            [code(set_policy(&mut index, &[json!({})])), code(index.put_with("c", 0, public_object()))],
            [Some(AccessDenied); 2]
        );
        assert_eq!(rights_of_strangers(&mut index), [true, true, true, false]);
        set(
            &mut index,
            Setting::Block(Some(PublicAccessBlock { ignores_acls: true, restricts_policy: true, ..block })),
        )
        .unwrap();
        assert_eq!(rights_of_strangers(&mut index), [false; 4]);
        set(&mut index, Setting::Block(None)).unwrap();
        index
            .serve(PutBucket { name: BUCKET.into(), is_released: true, is_public: true, ..PutBucket::default() })
            .unwrap();
        assert_eq!(rights_of_strangers(&mut index), [false; 4]);
    }
    let [_, mut by_acl] = open_buckets();
    set(&mut by_acl, Setting::Acl(Acl::Private)).unwrap();
    set(&mut by_acl, Setting::Ownership(Some(Ownership::BucketOwnerEnforced))).unwrap();
    assert_eq!(rights_of_strangers(&mut by_acl), [false; 4]);
}

#[test]
fn a_named_key_gets_its_prefix_and_a_denial_binds_all_but_the_repair_of_the_policy() {
    let mut index = Index::new();
    index.put("theirs/kept", 1).unwrap();
    let guest = index.add_key("guest", None);
    let grant = json!({ "Principal": { "AWS": "arn:aws:iam:::user/guest" }, "Resource": "arn:aws:s3:::data/theirs/*" });
    set_policy(&mut index, &[json!({ "Effect": "Deny" })]).unwrap();
    assert_eq!(code(index.get("theirs/kept")), Some(AccessDenied));
    set_policy(
        &mut index,
        &[grant, json!({ "Effect": "Deny", "Action": "s3:DeleteObject", "Resource": "arn:aws:s3:::data/*/kept" })],
    )
    .unwrap();
    index.caller = guest;
    assert_eq!(
        ["theirs/a", "theirs", "ours/a"].map(|key| code(index.put(key, 1))),
        [None, Some(AccessDenied), Some(AccessDenied)]
    );
    assert_eq!(["theirs/b", "ours/b"].map(|key| code(index.get(key))), [Some(NoSuchKey), Some(AccessDenied)]);
    for version in [None, Some(VersionId::Null)] {
        assert_eq!(
            ["theirs/a", "theirs/kept"].map(|key| code(index.delete(key, version, false))),
            [None, Some(AccessDenied)]
        );
    }
    index.caller = index.add_key("guest2", Some(Access::Read));
    assert_eq!(code(index.put("theirs/a", 1)), Some(AccessDenied));
}

#[test]
fn the_right_to_write_gives_none_to_tag_publish_or_lock() {
    let mut index = Index::new();
    allow(&mut index, PublicAccess::Write, PublicAccess::Write);
    set_policy(&mut index, &[json!({ "Action": "s3:PutObject" })]).unwrap();
    index.caller = Caller::Anonymous;
    index.put("a", 1).unwrap();
    let tagged = Attributes { tags: [("approved".into(), "yes".into())].into(), ..Attributes::default() };
    for attributes in [tagged, public_object(), Attributes { legal_hold: Some(true), ..Attributes::default() }] {
        assert_eq!(code(index.put_with("a", 1, attributes)), Some(AccessDenied));
    }
}

#[test]
fn each_operator_holds_as_in_iam() {
    let mut index = Index::new();
    index
        .put_with("a", 1, Attributes { tags: [("colour".into(), "blue".into())].into(), ..Attributes::default() })
        .unwrap();
    set_facts(
        &mut index,
        &[(Fact::SourceIp, "10.1.2.3"), (Fact::Referer, "https://Shop/a"), (Fact::TlsVersion, "1.2")],
    );
    for (operator, key, values, holds) in [
        ("IpAddress", "aws:SourceIp", json!(["::1", "10.1.0.0/16"]), true),
        ("IpAddress", "AWS:sourceip", json!("10.1.2.4"), false),
        ("NotIpAddress", "aws:SourceIp", json!(["::1", "10.1.2.3"]), false),
        ("Bool", "aws:SecureTransport", json!(false), false),
        ("Bool", "aws:SecureTransport", json!("True"), true),
        ("NumericLessThan", "s3:TlsVersion", json!(1.2), false),
        ("NumericLessThanEquals", "s3:TlsVersion", json!("1.2"), true),
        ("StringLike", "aws:Referer", json!("https://S?op/*"), true),
        ("StringEquals", "aws:Referer", json!("https://shop/a"), false),
        ("StringEqualsIgnoreCase", "aws:Referer", json!("https://SHOP/a"), true),
        ("StringEquals", "s3:x-amz-acl", json!("private"), false),
        ("StringEqualsIfExists", "s3:x-amz-acl", json!("private"), true),
        ("StringNotEquals", "s3:x-amz-acl", json!("private"), true),
        ("Null", "s3:x-amz-acl", json!("true"), true),
        ("Null", "aws:Referer", json!("true"), false),
        ("StringEquals", "s3:ExistingObjectTag/colour", json!("blue"), true),
        ("StringNotLike", "aws:username", json!("own*"), false),
        ("DateGreaterThan", "aws:CurrentTime", json!("1972-09-26T23:59:59Z"), true),
        ("DateGreaterThan", "aws:CurrentTime", json!("1972-09-27"), false),
    ] {
        set_policy(&mut index, &[json!({ "Effect": "Deny", "Condition": { operator: { key: values } } })]).unwrap();
        assert_eq!(code(index.get("a")), holds.then_some(AccessDenied), "{operator} {key} {values}");
    }
}

#[test]
fn parts_are_judged_by_the_headers_of_their_upload() {
    let mut index = Index::new();
    let older = uploads::begin(&mut index, &[]);
    let condition = json!({ "Null": { "s3:x-amz-server-side-encryption": true } });
    set_policy(&mut index, &[json!({ "Effect": "Deny", "Action": "s3:PutObject", "Condition": condition })]).unwrap();
    assert_eq!(code(uploads::create(&mut index, Default::default())), Some(AccessDenied));
    set_facts(&mut index, &[(Fact::Encryption, "AES256")]);
    assert_eq!(code(uploads::put_part(&mut index, older, 1, 1)), Some(AccessDenied));
    let upload = uploads::begin(&mut index, &[]);
    set_facts(&mut index, &[]);
    uploads::put_part(&mut index, upload, 1, 1).unwrap();
    let written = uploads::complete(&mut index, upload, &[(1, 1)]).unwrap();
    assert_eq!(uploads::complete(&mut index, upload, &[(1, 1)]), Ok(written));
}

#[test]
fn a_gateway_of_an_earlier_version_gets_nothing_that_it_would_misread() {
    for mut index in open_buckets() {
        index.circumstances = None;
        assert_eq!(code(index.get("a")), Some(ServiceUnavailable));
    }
}

#[test]
fn a_part_that_is_not_evaluated_is_refused_by_name_and_grants_nothing() {
    let mut index = Index::new();
    allow(&mut index, PublicAccess::Write, PublicAccess::Write);
    let texts = [
        (json!({ "Conditions": {} }), "Conditions"),
        (json!({ "Action": ["s3:GetObject", "s3:GetObjekt"] }), "s3:GetObjekt"),
        (json!({ "Action": "s3:PutBucketPolicy" }), "only to named keys"),
        (json!({ "Action": [] }), "must not be empty"),
        (
            json!({ "Effect": "Deny", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::data" }),
            "applies to its Resource",
        ),
        (
            json!({ "Effect": "Deny", "Action": "s3:ListBucket", "Resource": "arn:aws:s3:::data/*" }),
            "applies to its Resource",
        ),
        (
            json!({ "Action": "s3:GetObject", "Condition": { "StringNotLike": { "s3:prefix": "a*" } } }),
            "only to listings",
        ),
        (json!({ "Principal": { "Service": "logging" } }), "Service"),
        (json!({ "Principal": { "AWS": "arn:aws:iam:::user/nobody" } }), "nobody"),
        (json!({ "Principal": null, "NotPrincipal": "*" }), "NotPrincipal"),
        (json!({ "Resource": "arn:aws:s3:::other/*" }), "other/*"),
        (json!({ "Resource": "arn:aws:s3:::data/${aws:username}/*" }), "${aws:username}"),
        (json!({ "Condition": { "StringEquals": { "aws:SourceVpc": "a" } } }), "aws:SourceVpc"),
        (json!({ "Condition": { "ForAnyValue:StringLike": { "s3:prefix": "a" } } }), "ForAnyValue"),
        (json!({ "Condition": { "IpAddress": { "aws:SourceIp": "10.0.0" } } }), "10.0.0"),
        (json!({ "Condition": { "NotIpAddress": { "aws:Referer": "10.0.0.1" } } }), "cannot be used with"),
        (json!({ "Sid": "a".repeat(21_000) }), "20 KiB"),
    ];
    let texts = texts.map(|(changes, expected)| (json!({ "Statement": statement(&changes) }).to_string(), expected));
    let twice = format!(r#"{{"Statement":[],"Statement":{}}}"#, statement(&json!({})));
    for (text, expected) in
        texts.into_iter().chain([(twice, "Statement is given twice"), ("[".repeat(10_000), "recursion limit")])
    {
        let error = set_text(&mut index, text).unwrap_err();
        assert!(error.code == MalformedPolicy && error.message.contains(expected), "{expected}: {error}");
        assert_eq!(rights_of_strangers(&mut index), [false; 4]);
    }
}

#[test]
fn naming_a_version_avoids_no_denial_of_a_change() {
    let mut index = Index::versioned();
    let version = index.put("a", 1).unwrap().version;
    let actions = ["s3:PutObjectAcl", "s3:DeleteObjectTagging", "s3:DeleteObject"];
    set_policy(&mut index, &[json!({ "Effect": "Deny", "Action": actions })]).unwrap();
    for change in [Change::Acl(Acl::Private), Change::DeleteTags] {
        assert_eq!(code(index.call(ChangeObject { name: name("a"), version, change })), Some(AccessDenied));
    }
    assert_eq!(code(index.delete("a", version, false)), Some(AccessDenied));
}

#[test]
fn an_empty_prefix_of_a_listing_is_absent() {
    let mut index = Index::new();
    let condition = json!({ "Null": { "s3:prefix": "true" } });
    set_policy(&mut index, &[json!({ "Effect": "Deny", "Action": "s3:ListBucket", "Condition": condition })]).unwrap();
    for (prefix, expected) in [("", Some(AccessDenied)), ("a", None)] {
        set_facts(&mut index, &[(Fact::Prefix, prefix)]);
        assert_eq!(code(index.call(GetBucket::for_action(BUCKET.into(), Action::ListBucket))), expected);
    }
}

#[test]
fn a_completion_needs_the_rights_for_the_attributes_of_its_upload() {
    let mut index = Index::new();
    allow(&mut index, PublicAccess::Get, PublicAccess::Get);
    let create = CreateUpload {
        name: name("a"),
        attributes: public_object(),
        algorithm: None,
        is_composite: false,
        conditions: Default::default(),
    };
    let upload = index.call(create).unwrap();
    uploads::put_part(&mut index, upload, 1, 1).unwrap();
    set_policy(&mut index, &[json!({ "Effect": "Deny", "Action": "s3:PutObjectAcl" })]).unwrap();
    assert_eq!(code(uploads::complete(&mut index, upload, &[(1, 1)])), Some(AccessDenied));
}

#[test]
fn a_copy_that_would_lose_tags_is_refused() {
    let mut index = Index::new();
    index.put("a", 1).unwrap();
    let change = Change::Tags([("kind".to_owned(), "secret".to_owned())].into());
    index.call(ChangeObject { name: name("a"), version: None, change }).unwrap();
    set_policy(&mut index, &[json!({ "Effect": "Deny", "Action": "s3:GetObjectTagging" })]).unwrap();
    for (action, expected) in [(None, None), (Some(Action::GetObjectTagging), Some(AccessDenied))] {
        let read = GetObject { name: name("a"), reads_data: true, is_for_public: true, action, ..GetObject::default() };
        assert_eq!(code(index.call(read)), expected);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2000))]
    #[test]
    fn no_altered_policy_causes_a_panic_or_gives_more_than_the_bucket_allows(
        changes in prop::collection::vec((any::<prop::sample::Index>(), 0..4_usize, r#"([*?\[\]{}",:/$é0-9a]|Not|IfExists|null){0,3}"#), 0..3),
    ) {
        let condition = json!({ "NotIpAddress": { "aws:SourceIp": "10.0.0.0/8" }, "StringNotLike": { "aws:Referer": ["a*"] } });
        let policy = json!({ "Statement": [statement(&json!({ "Action": ["s3:GetObject"], "Condition": condition }))] });
        let mut text: Vec<char> = policy.to_string().chars().collect();
        for (position, length, replacement) in changes {
            let start = position.index(text.len() - length);
            text.splice(start..start + length, replacement.chars());
        }
        let mut index = Index::new();
        allow(&mut index, PublicAccess::Write, PublicAccess::Get);
        let is_stored = set_text(&mut index, text.into_iter().collect()).is_ok();
        let [gets, others @ ..] = rights_of_strangers(&mut index);
        prop_assert!(others == [false; 3] && (is_stored || !gets));
    }
}
