//! Decides what a BucketClaim needs next, and what its status is. Pure.

use holdfast_crds::names::SERVED;
use holdfast_crds::{BucketClaim, DataPolicy, S3Store};
use holdfast_reasons::{Obstacle, Reason};
use holdfast_wire_api::v1;
use kube::ResourceExt as _;
use serde_json::json;

use super::objects;
use super::observe::{Observed, Served, waiting};
use crate::kind::Kind as _;
use crate::service::change::Change;
use crate::service::owner::Owner as _;
use crate::service::plan::{Plan, Planned, Secrets};
use crate::{bugs, recorded};

#[derive(Clone, PartialEq)]
pub enum Call {
    PutBucket {
        name: String,
        settings: v1::BucketSettings,
        must_exist: bool,
    },
    /// With its objects.
    DeleteBucket(String),
    PutKey(v1::AccessKey),
    DeleteKey(String),
}

pub fn serve(plan: &mut Plan<'_, BucketClaim>, observed: &Observed) -> Planned<BucketClaim> {
    let claim = plan.owner;
    let endpoint = observed.store.as_ref().and_then(|store| store.last_status().endpoint);
    plan.awaits_watch = endpoint.is_none();
    let missing =
        || waiting(format!("there is no S3Store {}: create it, or name another in spec.store", claim.spec.store));
    let store = observed.store.as_ref().ok_or_else(missing)?;
    check_admission(claim, store, observed)?;
    let served = observed.served.as_ref()?;
    // First, so that no key can keep itself by a change of the bucket that makes the next call fail.
    let desired = objects::keys(claim);
    let former = served.keys.iter().filter(|key| desired.iter().all(|(_, other)| other.name != key.name));
    plan.call(former.map(|key| Call::DeleteKey(key.name.clone())))?;
    bucket(plan, served)?;
    plan.status.endpoint = endpoint;
    keys(plan, store, served, observed.secrets.as_ref()?)
}

pub fn delete(plan: &Plan<'_, BucketClaim>, observed: &Observed) -> Planned<BucketClaim> {
    let Some(store) = &observed.store else { return Ok(()) };
    // A store that is not served yet deletes the keys without a claim when it is.
    if plan.status.bucket_name.is_none() && store.last_status().endpoint.is_none() {
        return Ok(());
    }
    // The bucket is in use at the other site, and must not be deleted when this one is promoted.
    if observed.index.as_ref().is_some_and(|index| index.volume.is_held_by_mirror())
        && !bugs::STANDBY_AWAITS_STORE.is_planted()
    {
        return Ok(());
    }
    let served = observed.served.as_ref()?;
    let bucket = plan.status.bucket_name.clone().filter(|_| plan.owner.spec.deletion_policy == DataPolicy::Delete);
    // The keys end last, since only they can empty a bucket with Object Lock.
    let keys = served.keys.iter().map(|key| Call::DeleteKey(key.name.clone()));
    plan.call(bucket.map(Call::DeleteBucket).into_iter().chain(keys))
}

/// A claim that has its bucket keeps it, so that its keys can still be changed.
fn check_admission(claim: &BucketClaim, store: &S3Store, observed: &Observed) -> Result<(), Obstacle> {
    if claim.last_status().bucket_name.is_some() {
        return Ok(());
    }
    if store.is_deleted() {
        return Err(waiting(format!("the S3Store {} is being deleted", claim.spec.store)));
    }
    let namespace = claim.namespace().unwrap_or_default();
    if !store.spec.namespaces.is_empty() && !store.spec.namespaces.contains(&namespace) {
        let cause = format!("the S3Store {} does not admit the namespace {namespace}", claim.spec.store);
        return Err(BucketClaim::obstacle(Reason::NamespaceForbidden, cause));
    }
    // Two claims would undo each other's settings, and one could delete the bucket of the other.
    let bucket = objects::bucket_name(claim);
    let rank =
        |claim: &BucketClaim| (claim.last_status().bucket_name.is_none(), claim.creation_timestamp(), claim.name_any());
    match observed.neighbours.iter().find(|other| objects::bucket_name(other) == bucket && rank(other) < rank(claim)) {
        Some(rival) => Err(BucketClaim::obstacle(
            Reason::NameTaken,
            format!("the claim {} has the bucket {bucket}", rival.name_any()),
        )),
        None => Ok(()),
    }
}

/// The server refuses a bucket of another namespace, and one that must exist and does not.
fn bucket(plan: &mut Plan<'_, BucketClaim>, served: &Served) -> Planned<BucketClaim> {
    let claim = plan.owner;
    let name = objects::bucket_name(claim);
    let desired = objects::bucket_settings(claim)?;
    let is_recorded = recorded::recover(claim, SERVED) == Some(&name);
    let present = served.bucket.as_ref().and_then(|bucket| bucket.settings.as_ref());
    if !present.is_some_and(|present| satisfies(present, &desired)) {
        let must_exist = plan.status.bucket_name.is_some() || is_recorded;
        plan.call([Call::PutBucket { name: name.clone(), settings: desired.clone(), must_exist }])?;
    }
    let own = served.bucket.as_ref().filter(|_| present.is_some_and(|present| present.namespace == desired.namespace));
    let own = own.ok_or_else(|| waiting(format!("the bucket {name} was deleted a moment ago")))?;
    plan.change((!is_recorded).then(|| Change::merge(claim, recorded::patch(claim, SERVED, &name))))?;
    plan.status.bucket_name = Some(name);
    plan.status.used = Some(objects::rounded_usage(own.used_bytes));
    Ok(())
}

/// Object Lock stays once it is set, and versioning may be left to the clients.
fn satisfies(present: &v1::BucketSettings, desired: &v1::BucketSettings) -> bool {
    let has_versioning = desired.versioning.is_none_or(|is_enabled| is_enabled == present.versioning.unwrap_or(false));
    let object_lock = present.object_lock || desired.object_lock;
    has_versioning && *present == v1::BucketSettings { versioning: present.versioning, object_lock, ..desired.clone() }
}

fn keys(plan: &mut Plan<'_, BucketClaim>, store: &S3Store, served: &Served, secrets: &Secrets) -> Planned<BucketClaim> {
    let claim = plan.owner;
    let mut desired = objects::keys(claim);
    let names: Vec<String> = desired.iter().map(|(name, _)| name.clone()).collect();
    desired.retain(|(name, _)| plan.check_secret(secrets, name).is_ok());
    let stored = |key: &v1::AccessKey| served.keys.iter().find(|stored| stored.name == key.name);
    let has_rights =
        |key| stored(key).is_some_and(|stored| stored.buckets == key.buckets && !stored.may_create_buckets);
    plan.call(desired.iter().filter(|(_, key)| !has_rights(key)).map(|(_, key)| Call::PutKey(key.clone())))?;
    let mut changes = Vec::new();
    for (name, key) in &desired {
        let key = stored(key).ok_or_else(|| waiting(format!("the key {} was deleted a moment ago", key.name)))?;
        let data = objects::secret_data(claim, store, key);
        let secret = claim.owned("Secret", &claim.namespace().unwrap_or_default(), name).with("data", json!(data));
        changes.extend(Change::apply(secret, secrets.get(name).filter(|present| present.data.as_ref() == Some(&data))));
    }
    plan.change(changes)?;
    names.iter().try_for_each(|name| plan.check_secret(secrets, name))?;
    plan.keep_only(secrets, &names)?;
    plan.status.secrets = names;
    Ok(())
}
