//! [`Tenants`]: the secrets of keys, and whose memory a request takes.
//!
//! All keys of a namespace are one tenant, since it chooses their number. Requests without a signature to its buckets are a
//! second one, so that strangers take nothing from its keys.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use holdfast_s3_data::Client;
use holdfast_s3_engine::access::{Caller, GetSecret, KEY_ID_BYTES};
use holdfast_s3_engine::buckets::{GetBucket, NAMESPACE_TENANT};
use holdfast_s3_engine::origin::hash_of_secret;
use holdfast_s3_engine::{Action, Call, Code, Result};
use holdfast_service_signature::Secret;
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use crate::limits::{Limits, LimitsByTenant, Resources, Uncommitted};

/// No right depends on it: the index checks the key and its secret in each call.
const KNOWN_FOR: Duration = Duration::from_secs(60);
/// Requests that wait to learn their tenant.
const LOOKUPS_MAX: usize = 2048;
const STRANGERS_OF: &str = "strangers of ";

pub(crate) struct Tenants {
    pub uncommitted: Uncommitted,
    /// For requests without a signature and without a bucket that exists.
    pub nobody: Arc<Limits>,
    resources: Arc<Resources>,
    known: Mutex<Known>,
    lookups: Semaphore,
}

pub(crate) struct Key {
    pub id: String,
    pub secret_hash: u64,
    pub limits: Arc<Limits>,
    secret: Secret,
}

struct Known {
    since: Instant,
    /// By their identifiers.
    keys: HashMap<String, Arc<Key>>,
    /// By the names of buckets.
    strangers: HashMap<String, Arc<Limits>>,
    /// Those of tenants whose names mean something only in this store.
    limits: LimitsByTenant,
}

impl Tenants {
    pub fn new(resources: Arc<Resources>) -> Tenants {
        let known =
            Known { since: Instant::now(), keys: HashMap::new(), strangers: HashMap::new(), limits: HashMap::new() };
        Tenants {
            uncommitted: Uncommitted::default(),
            nobody: Arc::new(resources.limits()),
            resources,
            known: Mutex::new(known),
            lookups: Semaphore::new(LOOKUPS_MAX),
        }
    }

    /// Also returns what `verify` makes of the secret.
    pub async fn authenticate<T>(
        &self,
        client: &Client,
        id: &str,
        verify: impl Fn(&Secret) -> Result<T>,
    ) -> Result<(Arc<Key>, T)> {
        let known_key = self.known().keys.get(id).cloned();
        if let Some(key) = known_key {
            match verify(&key.secret) {
                // The key may have got another secret.
                Err(error) if error.code == Code::SignatureDoesNotMatch => {}
                outcome => return Ok((key, outcome?)),
            }
        }
        Code::InvalidAccessKeyId.unless(KEY_ID_BYTES.contains(&id.len()), "the store has no such access key")?;
        let credentials = self.look_up(client, GetSecret { id: id.to_owned() }).await?;
        let key = Arc::new(Key {
            id: id.to_owned(),
            secret_hash: hash_of_secret(&credentials.secret),
            limits: self.limits_of(credentials.tenant.unwrap_or_else(|| id.to_owned())),
            secret: Secret::new(credentials.secret),
        });
        self.known().keys.insert(id.to_owned(), Arc::clone(&key));
        verify(&key.secret).map(|verified| (key, verified))
    }

    /// `None`: there is no such bucket.
    pub async fn strangers_of(&self, client: &Client, bucket: &str) -> Result<Option<Arc<Limits>>> {
        let known_limits = self.known().strangers.get(bucket).cloned();
        if known_limits.is_some() || bucket.is_empty() {
            return Ok(known_limits);
        }
        let limits =
            match self.look_up(client, GetBucket::for_action(bucket.to_owned(), Action::GetBucketLocation)).await {
                Err(error) if error.code == Code::NoSuchBucket => return Ok(None),
                outcome => self.limits_of(format!("{STRANGERS_OF}{}", outcome?.tenant())),
            };
        self.known().strangers.insert(bucket.to_owned(), Arc::clone(&limits));
        Ok(Some(limits))
    }

    pub fn forget_key(&self, id: &str) {
        self.known().keys.remove(id);
    }

    fn known(&self) -> parking_lot::MutexGuard<'_, Known> {
        let mut known = self.known.lock();
        // Requests with unknown keys could otherwise keep the known ones from being looked up again.
        if known.since.elapsed() >= KNOWN_FOR && self.lookups.available_permits() > LOOKUPS_MAX / 2 {
            known.since = Instant::now();
            known.keys.clear();
            known.strangers.clear();
            for tenants in [&mut known.limits, &mut self.resources.namespaces.lock()] {
                tenants.retain(|_, limits| limits.strong_count() > 0);
            }
        }
        known
    }

    async fn look_up<C: Call>(&self, client: &Client, call: C) -> Result<C::Answer> {
        let busy = |_| Code::SlowDown.with("too many requests wait for the index of the store: try again");
        let _turn = self.lookups.try_acquire().map_err(busy)?;
        client.ask(&Caller::Server, call).await
    }

    fn limits_of(&self, tenant: String) -> Arc<Limits> {
        let mut known = self.known();
        let mut namespaces = self.resources.namespaces.lock();
        let is_namespace = tenant.trim_start_matches(STRANGERS_OF).starts_with(NAMESPACE_TENANT);
        let limits_by_tenant = if is_namespace { &mut *namespaces } else { &mut known.limits };
        let entry = limits_by_tenant.entry(tenant).or_default();
        let limits = entry.upgrade().unwrap_or_else(|| Arc::new(self.resources.limits()));
        *entry = Arc::downgrade(&limits);
        limits
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_namespace_is_one_tenant_in_all_stores() {
        let resources = Arc::new(Resources::default());
        let [first, second] = [(); 2].map(|()| Tenants::new(Arc::clone(&resources)));
        let is_shared = |name: &str| Arc::ptr_eq(&first.limits_of(name.into()), &second.limits_of(name.into()));
        assert_eq!(["namespace shop", "strangers of namespace shop", "bucket 2"].map(is_shared), [true, true, false]);
    }
}
