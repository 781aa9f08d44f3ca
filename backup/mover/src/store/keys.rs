//! The objects with the wrapped master key. Without one of them no backup can be read, so each key has two.

use std::collections::BTreeSet;
use std::fmt;

use bytes::Bytes;
use holdfast_backup_format::{FormatError, MasterKey, StoreId};
use holdfast_backup_repository::{MARK, Store as _};
use holdfast_encryption_cipher::UserKey;

use super::BackupStore;
use crate::objects::Objects;
use crate::{Error, Location};

const KEYS: &str = "keys";
/// The second copies, which stores of released versions lack.
const SPARE_KEYS: &str = "spare-keys";
/// Marks of keys that were removed on purpose, and that nobody writes again.
pub(super) const REMOVED_KEYS: &str = "removed-keys";

/// A copy of a wrapped key was missing or damaged.
#[derive(Debug)]
pub struct KeyProblem {
    pub object: String,
    pub is_repaired: bool,
}

impl fmt::Display for KeyProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let object = &self.object;
        match self.is_repaired {
            true => {
                write!(f, "the key object {object} was lost, and is written again; find out what changes the store")
            }
            false => write!(f, "the key object {object} is lost; add that key again, with the right to write"),
        }
    }
}

impl BackupStore {
    /// The names of the keys that open the store.
    pub async fn keys(&self) -> Result<Vec<String>, Error> {
        names(&self.objects).await
    }

    pub async fn add_key(&self, key: &UserKey) -> Result<(), Error> {
        let name = key.name();
        self.objects.delete(&removal_mark(&name)).await?;
        for copy in copies(&name) {
            if read_copy(&self.objects, &copy, key, self.id()).await?.is_err() {
                replace(&self.objects, &copy, self.key.wrap_with(key).into()).await?;
                // The old key may be removed next, so the new one must be known to work.
                read_copy(&self.objects, &copy, key, self.id()).await??;
            }
        }
        Ok(())
    }

    /// Whether somebody has removed this key on purpose.
    pub async fn is_key_removed(&self, name: &str) -> Result<bool, Error> {
        is_removed(&self.objects, name).await
    }

    pub async fn remove_key(&self, name: &str) -> Result<(), Error> {
        let key = name.trim().to_ascii_lowercase();
        if key == self.user_key.name() {
            return Err(Error::KeyInUse { key });
        }
        if !self.keys().await?.contains(&key) {
            return Err(Error::UnknownKey { key });
        }
        self.check_own_key().await?;
        self.objects.create(&removal_mark(&key), MARK).await?;
        for copy in copies(&key).iter().rev() {
            self.objects.delete(copy).await?;
        }
        Ok(())
    }

    /// Checks that a new process could open the store with the key of this one, and writes lost copies again.
    ///
    /// # Errors
    /// The key was removed, or both copies are lost and cannot be written.
    pub async fn check_own_key(&self) -> Result<Vec<KeyProblem>, Error> {
        let (objects, key, mut problems) = (&self.impatient(), &self.user_key, Vec::new());
        let [first, spare] = copies(&key.name());
        for (object, other, is_spare) in [(spare.clone(), first.clone(), true), (first, spare, false)] {
            let Err(loss) = read_copy(objects, &object, key, self.id()).await? else { continue };
            if is_removed(objects, &key.name()).await? {
                break;
            }
            // A copy that cannot be read now may be intact, and the last one.
            let may_be_last = matches!(loss, Error::Unreadable { .. } | Error::Archived { .. })
                && read_copy(objects, &other, key, self.id()).await?.is_err();
            let is_repaired = !may_be_last && repair(objects, &object, self.key.wrap_with(key).into()).await;
            if !(is_spare && matches!(loss, Error::Missing { .. })) {
                problems.push(KeyProblem { object, is_repaired });
            }
        }
        unwrap(objects, &self.location, key, self.id()).await.map(|_| problems)
    }

    /// As [`BackupStore::check_own_key`], for all keys. The others cannot be unwrapped, so only their form is checked.
    pub async fn check_keys(&self) -> Result<Vec<KeyProblem>, Error> {
        let mut problems = self.check_own_key().await?;
        for name in self.keys().await?.into_iter().filter(|name| *name != self.user_key.name()) {
            let [first, spare] = copies(&name);
            let contents = (self.read_plausible(&first).await?, self.read_plausible(&spare).await?);
            if self.is_key_removed(&name).await? {
                continue;
            }
            match contents {
                (Some(_), Some(_)) => {}
                (Some(content), None) => _ = repair(&self.objects, &spare, content).await,
                (None, Some(content)) => {
                    let is_repaired = repair(&self.objects, &first, content).await;
                    problems.push(KeyProblem { object: first, is_repaired });
                }
                (None, None) => problems.push(KeyProblem { object: first, is_repaired: false }),
            }
        }
        Ok(problems)
    }

    async fn read_plausible(&self, object: &str) -> Result<Option<Bytes>, Error> {
        match self.objects.get(object).await {
            Err(error) if error.is_damage() => Ok(None),
            content => Ok(content?.filter(|content| MasterKey::may_be_wrapped_in(content, self.id()))),
        }
    }
}

pub(super) fn object(name: &str) -> String {
    format!("{KEYS}/{name}")
}

pub(super) fn copies(name: &str) -> [String; 2] {
    [object(name), format!("{SPARE_KEYS}/{name}")]
}

pub(super) async fn unwrap(
    objects: &Objects,
    location: &Location,
    key: &UserKey,
    id: StoreId,
) -> Result<MasterKey, Error> {
    let [first, spare] = copies(&key.name());
    let loss = match read_copy(objects, &first, key, id).await? {
        Ok(master) => return Ok(master),
        Err(loss) => loss,
    };
    if let Ok(master) = read_copy(objects, &spare, key, id).await?
        && !is_removed(objects, &key.name()).await?
    {
        return Ok(master);
    }
    Err(match loss {
        Error::Missing { .. } => {
            Error::WrongKey { location: location.to_string(), key: key.name(), keys: names(objects).await? }
        }
        loss => loss,
    })
}

/// The inner error says how the copy is lost.
async fn read_copy(
    objects: &Objects,
    object: &str,
    key: &UserKey,
    id: StoreId,
) -> Result<Result<MasterKey, Error>, Error> {
    let missing = || Error::Missing { object: object.to_owned() };
    let content = match objects.get(object).await {
        Err(error) if error.is_damage() => return Ok(Err(error)),
        content => content?,
    };
    match content.map(|wrapped| MasterKey::unwrap_with(key, &wrapped)) {
        // A later version has written it, and it is not replaced.
        Some(Err(newer @ FormatError::Newer { .. })) => Err(Error::damaged(object)(newer)),
        Some(Err(cause)) => Ok(Err(Error::damaged(object)(cause))),
        // A key of another store is left if two processes have created the store at the same time.
        Some(Ok(master)) => Ok(Some(master).filter(|master| master.store() == id).ok_or_else(missing)),
        None => Ok(Err(missing())),
    }
}

async fn replace(objects: &Objects, object: &str, content: Bytes) -> Result<(), Error> {
    objects.delete(object).await?;
    objects.create(object, content).await.map(drop)
}

/// Returns whether the copy was written. A store that can only be read stays usable.
async fn repair(objects: &Objects, object: &str, content: Bytes) -> bool {
    let replaced = replace(objects, object, content).await;
    replaced.inspect_err(|error| tracing::debug!(%error, "failed to write a copy of a key")).is_ok()
}

fn removal_mark(name: &str) -> String {
    format!("{REMOVED_KEYS}/{name}")
}

async fn is_removed(objects: &Objects, name: &str) -> Result<bool, Error> {
    Ok(objects.get(&removal_mark(name)).await?.is_some())
}

async fn names(objects: &Objects) -> Result<Vec<String>, Error> {
    let list = |directory| async move {
        let listed = objects.list(directory).await?.into_iter().map(|object| object.name);
        Ok::<BTreeSet<String>, Error>(listed.filter(|name| UserKey::is_name(name)).collect())
    };
    let spare = &list(SPARE_KEYS).await? - &list(REMOVED_KEYS).await?;
    Ok(list(KEYS).await?.union(&spare).cloned().collect())
}
