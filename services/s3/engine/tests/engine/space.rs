//! Segments, quotas, and changes that arrive late or twice.

use holdfast_s3_engine::Code::{
    InsufficientStorage, PreconditionFailed, QuotaExceeded, ServiceUnavailable, SessionEnded,
};
use holdfast_s3_engine::buckets::{DropBucket, PutBucket, Usage};
use holdfast_s3_engine::conditions::Conditions;
use holdfast_s3_engine::objects::PutObject;
use holdfast_s3_engine::segments::SetDataVolume;
use holdfast_s3_engine::sessions::{EndSession, RenewSession};
use holdfast_s3_engine::state::GetStatus;

use crate::index::{BUCKET, Index, code, name};

#[test]
fn a_commit_is_refused_once_its_segment_was_given_back() {
    let mut index = Index::new();
    let body = index.body(10);
    index.pass_days(1);
    let late = PutObject {
        name: name("a"),
        body,
        attributes: Default::default(),
        conditions: Default::default(),
        slices: Vec::new(),
    };
    assert_eq!(code(index.call(late)), Some(ServiceUnavailable));
}

#[cfg(debug_assertions)]
#[test]
fn a_commit_without_a_check_of_its_segment_is_found() {
    use holdfast_s3_engine::bugs;
    use holdfast_testkit_planted::must_find;
    must_find(bugs::S3_GRANT_UNCHECKED, a_commit_is_refused_once_its_segment_was_given_back);
}

#[test]
fn a_repeated_change_gets_its_first_answer_and_a_late_one_is_refused() {
    let mut index = Index::new();
    let (body, conditions) = (index.body(1), Conditions { if_none_match: Some("*".into()), ..Conditions::default() });
    let create = || PutObject {
        name: name("a"),
        body: body.clone(),
        attributes: Default::default(),
        conditions: conditions.clone(),
        slices: Vec::new(),
    };
    let (written, caller, turn) = (index.call(create()).unwrap(), index.caller.clone(), Some(index.turn));
    assert_eq!(index.request(caller.clone(), turn, create()), Ok(written));
    assert_eq!(code(index.call(create())), Some(PreconditionFailed));
    index.delete("a", None, false).unwrap();
    assert_eq!(code(index.request(caller, turn, create())), Some(ServiceUnavailable));
    index.serve(EndSession(index.turn.session)).unwrap();
    assert_eq!((code(index.call(create())), index.size("a")), (Some(SessionEnded), None));
}

#[test]
fn a_quota_is_exact_and_a_bucket_above_it_can_shrink() {
    let mut index = Index::new();
    let quota =
        |bytes, objects| PutBucket { name: BUCKET.into(), quota: Usage { bytes, objects }, ..PutBucket::default() };
    index.serve(quota(100, 2)).unwrap();
    let puts = [("a", 60), ("b", 41), ("b", 40), ("c", 0), ("a", 60)].map(|(key, size)| code(index.put(key, size)));
    assert_eq!(puts, [None, Some(QuotaExceeded), None, Some(QuotaExceeded), None]);
    index.serve(quota(10, 1)).unwrap();
    assert_eq!(
        [code(index.put("a", 50)), code(index.put("a", 51)), code(index.delete("b", None, false))],
        [None, Some(QuotaExceeded), None]
    );
}

#[test]
fn a_full_index_refuses_puts_and_still_deletes() {
    for mut index in [Index::new(), Index::versioned()] {
        index.context.index_quota_bytes = 4000;
        let versions: Vec<_> = (0..100).map_while(|key| index.put(&key.to_string(), 1).ok()).collect();
        assert_eq!(code(index.put("further", 1)), Some(InsufficientStorage));
        for (key, written) in versions.iter().enumerate() {
            index.delete(&key.to_string(), written.version, false).unwrap();
        }
        index.pass_days(1);
        index.put("further", 1).unwrap();
    }
}

#[test]
fn a_deleted_bucket_leaves_nothing() {
    let mut index = Index::versioned();
    for number in 0..150 {
        index.put(&(number % 140).to_string(), 100 << 10).unwrap();
    }
    index.delete("1", None, false).unwrap();
    crate::uploads::begin(&mut index, &[1]);
    index.serve(DropBucket { name: BUCKET.into(), with_objects: true, namespace: None }).unwrap();
    index.pass_days(2);
    let report = index.report();
    assert_eq!([report.objects, report.live_bytes, report.used_segments, report.trash], [0; 4]);
}

#[test]
fn a_preferred_volume_gets_the_packs_until_it_is_fuller_by_a_tenth() {
    let mut index = Index::new();
    index.serve(SetDataVolume { part: 2, segments: 64 }).unwrap();
    let renewal = || RenewSession { needed: 1, preferred: vec![2], ..RenewSession::default() };
    let parts: Vec<_> = (0..10).map(|_| index.renew(renewal())[0].segment.part).collect();
    assert_eq!(parts, [2, 2, 2, 2, 2, 2, 2, 1, 2, 1]);
    assert_eq!(index.renew(RenewSession { avoided: vec![2], ..renewal() })[0].segment.part, 1);
}

#[test]
fn the_trash_does_not_count_as_used() {
    let mut index = Index::new();
    for _ in 0..10 {
        index.put("state", 8 << 20).unwrap();
    }
    assert_eq!(index.report().used_segments, 20);
    assert_eq!(index.serve(GetStatus).unwrap().used_bytes(), 8 << 20);
}
