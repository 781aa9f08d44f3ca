//! Access keys. A gateway verifies the signature, and each part checks the key in the view that it answers from.

use serde::{Deserialize, Serialize};

use crate::access::{Access, AccessKey, Caller};
use crate::error::{Error, Refusal, Reply};
use crate::messages::Entry;
use crate::part::{Part, Run};
use crate::rows::KEYS;

pub const KEYS_MAX: usize = 1000;
/// Of its name, identifier and secret together.
const KEY_BYTES_MAX: usize = 1024;

impl Part<'_> {
    /// `None`: only servers may make the call.
    pub(crate) fn check_caller(&self, caller: &Caller, access: Option<Access>) -> Reply<()> {
        let Caller::Key { id, secret_hash } = caller else { return Ok(()) };
        let key = self.get(KEYS, id)?.filter(|key| key.secret_hash() == *secret_hash).ok_or(Error::UnknownKey)?;
        if access.is_none_or(|access| key.access < access) {
            return Err(Error::ReadOnlyKey.into());
        }
        Ok(())
    }
}

/// By its identifier.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct GetKey(pub String);

impl Run for GetKey {
    type Answer = AccessKey;

    fn run(&self, part: &mut Part<'_>) -> Reply<AccessKey> {
        Ok(part.get(KEYS, &self.0)?.ok_or(Error::UnknownKey)?)
    }
}

/// In the order of their names.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ListKeys;

impl Run for ListKeys {
    type Answer = Vec<AccessKey>;

    fn run(&self, part: &mut Part<'_>) -> Reply<Vec<AccessKey>> {
        let mut keys: Vec<_> = part.all(KEYS)?.into_iter().map(|(_, key)| key).collect();
        keys.sort_by(|one, other| one.name.cmp(&other.name));
        Ok(keys)
    }
}

/// It replaces the key with the same name.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PutKey(pub AccessKey);

impl Run for PutKey {
    type Answer = ();

    fn run(&self, part: &mut Part<'_>) -> Reply<()> {
        let PutKey(key) = self;
        if key.name.len() + key.id.len() + key.secret.len() > KEY_BYTES_MAX {
            return Err(Refusal::invalid(format!("an access key must have at most {KEY_BYTES_MAX} bytes")));
        }
        let keys = ListKeys.run(part)?;
        if let Some(other) = keys.iter().find(|other| other.id == key.id && other.name != key.name) {
            let message = format!("the key {} has this identifier already: use or delete that key", other.name);
            return Err(Error::InUse(message).into());
        }
        match keys.iter().find(|former| former.name == key.name) {
            Some(former) if former == key => return Ok(()),
            Some(former) => {
                if former.id != key.id {
                    part.publish(Entry::KeyDeleted(former.id.clone()))?;
                }
                return part.publish(Entry::Key(key.clone()));
            }
            None => {}
        }
        if keys.len() >= KEYS_MAX {
            return Err(Error::LimitExceeded(format!("a store has at most {KEYS_MAX} access keys: delete one")).into());
        }
        part.publish_addition(Entry::Key(key.clone()))
    }
}

/// By its name. Returns whether it has existed.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct DeleteKey(pub String);

impl Run for DeleteKey {
    type Answer = bool;

    fn run(&self, part: &mut Part<'_>) -> Reply<bool> {
        let Some(key) = ListKeys.run(part)?.into_iter().find(|key| key.name == self.0) else { return Ok(false) };
        part.publish(Entry::KeyDeleted(key.id)).map(|()| true)
    }
}
