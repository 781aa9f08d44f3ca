//! Decides what a BucketClaim needs next, and what its status is. Pure.

use holdfast_crds::names::SERVED;
use holdfast_crds::{BucketClaim, DataPolicy, PublicAccess, S3Store};
use holdfast_reasons::{Obstacle, Reason};
use holdfast_wire_api::v1;
use kube::ResourceExt as _;

use super::objects::{self, Key};
use super::observe::{Observed, Served, waiting};
use crate::kind::Kind as _;
use crate::service::change::Change;
use crate::service::credentials::Credentials;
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
    PutKey {
        key: v1::AccessKey,
        imported: bool,
    },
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
    let desired = objects::keys(claim);
    let existing = || desired.iter().filter(|key| stored_key(key, served).is_some());
    if let (Some(_), Ok(secrets)) = (own_settings(plan, served), &observed.secrets) {
        let calls = existing().filter_map(|key| put_key(claim, key, served, secrets));
        plan.rotate(calls.filter(|call| matches!(call, Call::PutKey { imported: true, .. })));
    }
    // First, so that no key can keep itself by a change of the bucket that makes the next call fail.
    // The credentials of a removed key `default` must not become those of the owner, which has the same name.
    let would_become_owner = |key: &v1::AccessKey| {
        claim.spec.keys.is_empty()
            && key
                .buckets
                .get(&objects::bucket_name(claim))
                .is_some_and(|access| *access != i32::from(v1::BucketAccess::Owner))
    };
    let former =
        served.keys.iter().filter(|key| would_become_owner(key) || desired.iter().all(|other| other.name != key.name));
    plan.call(former.map(|key| Call::DeleteKey(key.name.clone())))?;
    if let Some(present) = own_settings(plan, served) {
        // Rights are withdrawn by calls that do nothing else, so that no refused import or setting keeps them.
        put_keys(plan, existing(), served, &Secrets::new())?;
        withdraw_public_access(plan, present)?;
    }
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
    let Some(present) = own_settings(plan, served) else { return plan.call(keys) };
    let put = |settings: v1::BucketSettings| {
        (settings != *present).then(|| Call::PutBucket {
            name: objects::bucket_name(plan.owner),
            settings,
            must_exist: true,
        })
    };
    // Nobody manages a bucket without a claim, so it must neither stay public nor go on deleting.
    let private =
        v1::BucketSettings { public_read: false, allow_public: Some(v1::PublicAccess::None.into()), ..present.clone() };
    plan.call(put(private.clone()).into_iter().chain(bucket.map(Call::DeleteBucket)).chain(keys))?;
    // Last, since it waits until all servers are updated.
    plan.call(put(v1::BucketSettings { released: true, ..private }))?;
    if !present.released {
        return Err(waiting("the servers of S3 have an earlier version, which cannot release the bucket".into()).into());
    }
    Ok(())
}

fn withdraw_public_access(plan: &Plan<'_, BucketClaim>, present: &v1::BucketSettings) -> Planned<BucketClaim> {
    let claim = plan.owner;
    let allowed = i32::from(objects::public_access(claim.spec.allow_public.unwrap_or(PublicAccess::None)));
    let settings = v1::BucketSettings {
        public_read: present.public_read && claim.spec.public_read,
        allow_public: present.allow_public.map(|level| level.min(allowed)),
        ..present.clone()
    };
    let name = objects::bucket_name(claim);
    plan.call((settings != *present).then_some(Call::PutBucket { name, settings, must_exist: true }))
}

/// `None`: the claim has no bucket, or not any more.
fn own_settings<'a>(plan: &Plan<'_, BucketClaim>, served: &'a Served) -> Option<&'a v1::BucketSettings> {
    let present = served.bucket.as_ref().filter(|_| plan.status.bucket_name.is_some())?.settings.as_ref()?;
    Some(present).filter(|present| plan.owner.metadata.namespace.as_ref() == Some(&present.namespace))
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
    let names: Vec<String> = desired.iter().map(|key| key.secret_name.clone()).collect();
    desired.retain(|key| plan.check_secret(secrets, &key.secret_name).is_ok());
    put_keys(plan, desired.iter(), served, secrets)?;
    let mut changes = Vec::new();
    for (name, key) in desired.iter().filter_map(|key| Some((&key.secret_name, stored_key(key, served)?))) {
        let credentials = Credentials { id: key.id.clone(), secret: key.secret.clone() };
        changes.extend(credentials.write(claim, name, &objects::secret_entries(claim, store), secrets));
    }
    plan.change(changes)?;
    names.iter().try_for_each(|name| plan.check_secret(secrets, name))?;
    let sources = desired.iter().filter_map(|key| key.from_secret.clone());
    plan.keep_only(secrets, &Vec::from_iter(sources.chain(names.clone())))?;
    plan.status.secrets = names;
    Ok(desired.iter().try_for_each(|key| check_key(claim, key, served, secrets))?)
}

/// Imports are last, since the store may refuse them.
fn put_keys<'a>(
    plan: &Plan<'_, BucketClaim>,
    keys: impl Iterator<Item = &'a Key>,
    served: &Served,
    secrets: &Secrets,
) -> Planned<BucketClaim> {
    let mut calls: Vec<_> = keys.filter_map(|key| put_key(plan.owner, key, served, secrets)).collect();
    calls.sort_by_key(|call| matches!(call, Call::PutKey { imported: true, .. }));
    plan.call(calls)
}

fn stored_key<'a>(key: &Key, served: &'a Served) -> Option<&'a v1::AccessKey> {
    served.keys.iter().find(|stored| stored.name == key.name)
}

/// `None`: the store has it as it should be, or it cannot be created yet. Its rights also change while its source is missing.
fn put_key(claim: &BucketClaim, key: &Key, served: &Served, secrets: &Secrets) -> Option<Call> {
    let stored = stored_key(key, served);
    let credentials = Credentials::import(key.from_secret.as_ref(), secrets).unwrap_or_default();
    if stored.is_none() && key.from_secret.is_some() && credentials.is_none() {
        return None;
    }
    let others = key.other_claims.iter().filter_map(|other| served.other_buckets.get(other).cloned());
    let buckets = others.chain([objects::bucket_name(claim)]).map(|bucket| (bucket, key.access.into())).collect();
    let has_rights = stored.is_some_and(|stored| stored.buckets == buckets && !stored.may_create_buckets);
    let lacks = |Credentials { id, secret }: &Credentials| {
        stored.is_none_or(|stored| stored.id != *id || stored.secret != *secret)
    };
    // The rights go first and alone, since the store may refuse the credentials.
    let credentials = credentials.filter(|credentials| (has_rights || stored.is_none()) && lacks(credentials));
    let imported = credentials.is_some();
    let Credentials { id, secret } = credentials.unwrap_or_default();
    let key = v1::AccessKey { name: key.name.clone(), id, secret, buckets, ..v1::AccessKey::default() };
    (imported || !has_rights).then_some(Call::PutKey { key, imported })
}

/// Says why a key is not yet all that the claim asks for.
fn check_key(claim: &BucketClaim, key: &Key, served: &Served, secrets: &Secrets) -> Result<(), Obstacle> {
    Credentials::import(key.from_secret.as_ref(), secrets)?;
    if let Some(other) =
        key.other_claims.iter().find(|other| **other != claim.name_any() && !served.other_buckets.contains_key(*other))
    {
        let store = &claim.spec.store;
        return Err(waiting(format!(
            "no claim {other} has a bucket in the S3Store {store} yet: create it, or remove it from otherClaims"
        )));
    }
    match put_key(claim, key, served, secrets) {
        Some(_) => Err(waiting(format!(
            "the store does not have the key {} as it was sent; its servers may need an update",
            key.name
        ))),
        None => Ok(()),
    }
}
