//! Access keys, and who may use which bucket. Rights are checked in every call, so a change of them holds at once.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::error::{Code, Error, Result};
use crate::row_key::Span;
use crate::rows::{ACCESS_KEYS, BUCKETS, KEY_NAMES};
pub use crate::store::Caller;
use crate::store::{Run, Store};
use crate::stored::Bucket;
pub use crate::stored::{Access, AccessKey};

const KEYS_MAX: u64 = 50_000;
const KEY_BUCKETS_MAX: usize = 1000;
const KEY_NAME_BYTES_MAX: usize = 400;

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
            Rights::OfKey(id, _) if bucket.creator.as_ref() == Some(id) => Some(Access::Owner),
            Rights::OfKey(_, key) => {
                key.buckets.get(name).filter(|(id, _)| *id == bucket.id).map(|(_, access)| *access)
            }
            Rights::All => Some(Access::Owner),
        }
    }
}

impl Store<'_> {
    pub(crate) fn rights(&self) -> Result<Rights> {
        Ok(match self.caller {
            Caller::Anonymous => Rights::None,
            Caller::Key(id) => Rights::OfKey(id.clone(), self.get(ACCESS_KEYS, id)?.ok_or_else(unknown_key)?),
            Caller::Server => Rights::All,
        })
    }

    fn describe_key(&self, id: String, key: AccessKey) -> Result<KeyDescription> {
        let mut buckets = BTreeMap::new();
        for (name, (bucket_id, access)) in key.buckets {
            if self.get(BUCKETS, &name)?.is_some_and(|it| it.id == bucket_id && it.creator.as_ref() != Some(&id)) {
                buckets.insert(name, access);
            }
        }
        Ok(KeyDescription {
            name: key.name,
            id,
            secret: key.secret,
            may_create_buckets: key.may_create_buckets,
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

impl Run for GetSecret {
    type Answer = String;

    fn run(&self, store: &mut Store<'_>) -> Result<String> {
        Ok(store.get(ACCESS_KEYS, &self.id)?.ok_or_else(unknown_key)?.secret)
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyDescription {
    pub name: String,
    pub id: String,
    pub secret: String,
    pub may_create_buckets: bool,
    pub buckets: BTreeMap<String, Access>,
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

/// A key that has this name already keeps its identifier and its secret.
#[derive(Debug, Serialize, Deserialize)]
pub struct PutKey(pub KeyDescription);

impl Run for PutKey {
    type Answer = KeyDescription;

    fn run(&self, store: &mut Store<'_>) -> Result<KeyDescription> {
        let KeyDescription { name, may_create_buckets, .. } = self.0.clone();
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._/-".contains(&byte);
        Code::InvalidArgument.unless(
            (1..=KEY_NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_allowed),
            "the name of a key has 1 to 400 letters, digits, dots, underscores, slashes and hyphens",
        )?;
        Code::InvalidArgument.unless(self.0.buckets.len() <= KEY_BUCKETS_MAX, "a key has at most 1,000 buckets")?;
        let present_id = store.get(KEY_NAMES, &name)?;
        let with_id = |(bucket_name, access): (&String, &Access)| {
            let bucket = store.bucket(bucket_name)?;
            Code::InvalidArgument.unless(
                present_id.is_none() || bucket.creator != present_id,
                &format!("the key has created the bucket {bucket_name}, and stays its owner until the key is deleted"),
            )?;
            Ok((bucket_name.clone(), (bucket.id, *access)))
        };
        let buckets = self.0.buckets.iter().map(with_id).collect::<Result<_>>()?;
        let (id, secret) = if let Some(id) = present_id {
            let secret = store.get(ACCESS_KEYS, &id)?.ok_or_else(unknown_key)?.secret;
            (id, secret)
        } else {
            Code::InvalidArgument.unless(store.state.access_keys < KEYS_MAX, "a store has at most 50,000 keys")?;
            store.state.access_keys += 1;
            store.put(KEY_NAMES, &name, &self.0.id)?;
            (self.0.id.clone(), self.0.secret.clone())
        };
        let key = AccessKey { name, secret, may_create_buckets, buckets };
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
