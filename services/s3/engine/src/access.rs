//! Access keys, and the access that each has to buckets.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use holdfast_service_journal::row_key::Span;
use serde::{Deserialize, Serialize};

use crate::appended;
use crate::error::{Code, Error, Result};
pub use crate::origin::Caller;
use crate::origin::hash_of_secret;
use crate::rows::{ACCESS_KEYS, BUCKETS, KEY_NAMES};
use crate::store::{Run, Store};
pub use crate::stored::{Access, AccessKey};
use crate::stored::{Bucket, PublicAccess};

const KEYS_MAX: u64 = 50_000;
const KEY_BUCKETS_MAX: usize = 1000;
/// They include what MinIO allows.
pub const KEY_ID_BYTES: RangeInclusive<usize> = 3..=128;

/// The caller, with what the index has about it.
pub(crate) enum Rights {
    None,
    OfKey(String, AccessKey),
    All,
}

impl Rights {
    pub fn on(&self, name: &str, bucket: &Bucket) -> Option<Access> {
        match self {
            Rights::None => None,
            Rights::OfKey(id, key) if key.has_created(id, bucket) => Some(Access::Owner),
            Rights::OfKey(_, key) => {
                key.buckets.get(name).filter(|(id, _)| *id == bucket.id).map(|(_, access)| *access)
            }
            Rights::All => Some(Access::Owner),
        }
    }
}

impl AccessKey {
    fn has_created(&self, id: &String, bucket: &Bucket) -> bool {
        bucket.creator.as_ref() == Some(id) && bucket.id > self.created_after
    }
}

impl Store<'_> {
    pub(crate) fn rights(&self) -> Result<Rights> {
        Ok(match self.caller {
            Caller::Anonymous => Rights::None,
            Caller::Key(id) => {
                let has_secret =
                    |key: &AccessKey| self.circumstances.is_none_or(|it| it.secret_hash == hash_of_secret(&key.secret));
                Rights::OfKey(id.clone(), self.get(ACCESS_KEYS, id)?.filter(has_secret).ok_or_else(unknown_key)?)
            }
            Caller::Server => Rights::All,
        })
    }

    fn describe_key(&self, id: String, key: AccessKey) -> Result<KeyDescription> {
        let mut buckets = BTreeMap::new();
        for (name, (bucket_id, access)) in &key.buckets {
            if self.get(BUCKETS, name)?.is_some_and(|bucket| bucket.id == *bucket_id && !key.has_created(&id, &bucket))
            {
                buckets.insert(name.clone(), *access);
            }
        }
        Ok(KeyDescription {
            name: key.name,
            id,
            secret: key.secret,
            may_create_buckets: key.may_create_buckets,
            public_access: key.public_access,
            buckets,
        })
    }
}

fn unknown_key() -> Error {
    Code::InvalidAccessKeyId.with("the store has no such access key; it may have been deleted")
}

#[derive(Debug, Serialize, Deserialize)]
pub struct GetSecret {
    pub id: String,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Credentials {
    pub secret: String,
    /// The [`Bucket::tenant`] of the first bucket that the key was given.
    #[serde(with = "appended")]
    pub tenant: Option<String>,
}

impl Run for GetSecret {
    type Answer = Credentials;

    fn run(&self, store: &mut Store<'_>) -> Result<Credentials> {
        let key = store.get(ACCESS_KEYS, &self.id)?.ok_or_else(unknown_key)?;
        let mut tenant = None;
        for (name, (bucket_id, _)) in key.buckets.iter().filter(|_| !key.may_create_buckets) {
            if let Some(bucket) = store.get(BUCKETS, name)?.filter(|bucket| bucket.id == *bucket_id) {
                tenant = Some(bucket.tenant());
                break;
            }
        }
        Ok(Credentials { secret: key.secret, tenant })
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyDescription {
    pub name: String,
    pub id: String,
    pub secret: String,
    pub may_create_buckets: bool,
    pub buckets: BTreeMap<String, Access>,
    pub public_access: PublicAccess,
}

/// Lists the keys from this name on.
#[derive(Debug, Serialize, Deserialize)]
pub struct ListKeys {
    pub from: String,
    pub limit: usize,
}

impl Run for ListKeys {
    type Answer = Vec<KeyDescription>;

    fn run(&self, store: &mut Store<'_>) -> Result<Vec<KeyDescription>> {
        let ids = store.range(KEY_NAMES, &Span::ALL.from(&self.from), self.limit)?;
        let describe = |(_, id): (String, String)| {
            let key = store.get(ACCESS_KEYS, &id)?.ok_or_else(unknown_key)?;
            store.describe_key(id, key)
        };
        ids.into_iter().map(describe).collect()
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub struct PutKey {
    pub key: KeyDescription,
    /// A person has chosen the identifier and the secret. Otherwise a key that has this name already keeps its own.
    pub is_imported: bool,
}

impl Run for PutKey {
    type Answer = KeyDescription;

    fn run(&self, store: &mut Store<'_>) -> Result<KeyDescription> {
        Code::InvalidArgument.unless(self.key.buckets.len() <= KEY_BUCKETS_MAX, "a key has at most 1,000 buckets")?;
        let KeyDescription { name, mut id, secret, may_create_buckets, public_access, buckets } = self.key.clone();
        if self.is_imported || public_access != PublicAccess::None {
            store.require_format_2()?;
        }
        let created_after = if self.is_imported { store.state.last_id } else { 0 };
        let mut key =
            AccessKey { name, secret, may_create_buckets, buckets: BTreeMap::new(), public_access, created_after };
        if let Some(former_id) = store.get(KEY_NAMES, &key.name)? {
            let former = store.get(ACCESS_KEYS, &former_id)?.ok_or_else(unknown_key)?;
            store.delete(ACCESS_KEYS, &former_id)?;
            if !self.is_imported {
                id.clone_from(&former_id);
                key.secret = former.secret;
            }
            if id == former_id {
                key.created_after = former.created_after;
            }
        } else {
            Code::InvalidArgument.unless(store.state.access_keys < KEYS_MAX, "a store has at most 50,000 keys")?;
            store.state.access_keys += 1;
        }
        let message =
            format!("another key of the store has the identifier {id}: delete that key, or choose another identifier");
        Code::InvalidArgument.unless(store.get(ACCESS_KEYS, &id)?.is_none(), &message)?;
        for (bucket_name, access) in buckets {
            let bucket = store.bucket(&bucket_name)?;
            let message =
                format!("the key has created the bucket {bucket_name}, and stays its owner until the key is deleted");
            Code::InvalidArgument.unless(!key.has_created(&id, &bucket), &message)?;
            key.buckets.insert(bucket_name, (bucket.id, access));
        }
        store.put(KEY_NAMES, &key.name, &id)?;
        store.put(ACCESS_KEYS, &id, &key)?;
        store.describe_key(id, key)
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub struct DeleteKey {
    pub name: String,
}

impl Run for DeleteKey {
    type Answer = ();

    fn run(&self, store: &mut Store<'_>) -> Result<()> {
        let missing = || {
            Code::InvalidAccessKeyId
                .with(format!("the store has no key {:.400}; `holdfast s3 key list` shows those that exist", self.name))
        };
        let id = store.get(KEY_NAMES, &self.name)?.ok_or_else(missing)?;
        store.state.access_keys -= 1;
        store.delete(KEY_NAMES, &self.name)?;
        store.delete(ACCESS_KEYS, &id)
    }
}
