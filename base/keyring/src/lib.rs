//! Wraps the keys of volumes, with keys that people keep or with a plugin that has the KMS v2 API of Kubernetes.
//!
//! The catalogue stores the wrapped key, and cannot unwrap it. `docs/internals/formats/encryption.md` has its format.
//!
//! Invariants:
//! 1. A wrapped key is returned only after it was unwrapped to the same key.
//! 2. Every call of a plugin ends within a time limit.

#![forbid(unsafe_code)]

mod error;
mod keys;
mod kms;
mod wrapped;

pub use error::KeyError;
pub use keys::{CURRENT, Keys};
pub use kms::Kms;
pub use wrapped::{Provider, WrappedKey};

use std::path::PathBuf;

use holdfast_encryption_cipher::VolumeKey;

/// The wrapping keys that a process has.
#[derive(Default)]
pub struct Keyring {
    pub keys: Keys,
    /// The first plugin wraps, and each one unwraps: some plugins have a single key.
    pub kms: Vec<Kms>,
}

/// Where a process finds its wrapping keys.
#[derive(Clone, Debug, Default)]
pub struct KeySources {
    /// Files with keys, or one directory with such files.
    pub paths: Vec<PathBuf>,
    pub kms_sockets: Vec<PathBuf>,
}

impl KeySources {
    /// Reads the files again, since they may have been replaced.
    pub fn keyring(&self) -> Result<Keyring, KeyError> {
        let keys = match &self.paths[..] {
            [directory] if directory.is_dir() => Keys::from_directory(directory)?,
            files => Keys::from_files(files)?,
        };
        Ok(Keyring { keys, kms: self.kms_sockets.iter().cloned().map(Kms::new).collect() })
    }

    /// The key of a volume with this field `wrapped_key`. `None`: the volume is not encrypted.
    pub async fn unwrap_field(&self, wrapped_key: &str) -> Result<Option<VolumeKey>, KeyError> {
        let Some(wrapped) = WrappedKey::from_field(wrapped_key)? else { return Ok(None) };
        self.keyring()?.unwrap(&wrapped).await.map(Some)
    }
}

impl Keyring {
    pub async fn wrap(&self, provider: Provider, key: &VolumeKey) -> Result<WrappedKey, KeyError> {
        match provider {
            Provider::Secret => self.keys.wrap(key),
            Provider::Kms => self.kms()?.wrap(key).await,
        }
    }

    pub async fn unwrap(&self, wrapped: &WrappedKey) -> Result<VolumeKey, KeyError> {
        match wrapped.provider {
            Provider::Secret => self.keys.unwrap(wrapped),
            Provider::Kms => {
                let mut unwrapped = self.kms()?.unwrap(wrapped).await;
                for former in &self.kms[1..] {
                    let Err(first) = unwrapped else { break };
                    unwrapped = former.unwrap(wrapped).await.map_err(|_| first);
                }
                unwrapped
            }
        }
    }

    pub fn kms(&self) -> Result<&Kms, KeyError> {
        self.kms.first().ok_or(KeyError::NoKms)
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use holdfast_encryption_cipher::UserKey;
    use holdfast_testkit_servers::kms::Plugin;

    use super::*;

    fn keys(entries: &[(&str, &UserKey)]) -> Keys {
        Keys::from_entries(entries.iter().map(|(name, key)| ((*name).to_owned(), key.reveal().into_bytes()))).unwrap()
    }

    #[test]
    fn a_former_key_unwraps_and_only_the_current_one_wraps() {
        let (old, new, key) = (UserKey::generate(), UserKey::generate(), VolumeKey::generate());
        let wrapped: WrappedKey = keys(&[("key", &old)]).wrap(&key).unwrap().to_string().parse().unwrap();
        let both = keys(&[("before", &old), ("key", &new)]);
        assert_eq!((both.unwrap(&wrapped).unwrap(), both.wrap(&key).unwrap().key_id), (key.clone(), new.name()));
        let missing = keys(&[("key", &new)]).unwrap(&wrapped).unwrap_err().to_string();
        assert!(missing.contains(&old.name()) && missing.contains(&new.name()), "{missing}");
        assert_matches!(keys(&[("before", &old)]).wrap(&key), Err(KeyError::NoCurrentKey));
    }

    #[test]
    fn a_changed_wrapped_key_is_refused() {
        let keys = keys(&[("key", &UserKey::generate())]);
        let text = keys.wrap(&VolumeKey::generate()).unwrap().to_string();
        for at in 0..text.len() {
            let other = if &text[at..=at] == "A" { "B" } else { "A" };
            for changed in [format!("{}{other}{}", &text[..at], &text[at + 1..]), text[..at].to_owned()] {
                assert!(changed.parse().and_then(|wrapped| keys.unwrap(&wrapped)).is_err(), "{changed}");
            }
        }
    }

    #[tokio::test]
    async fn a_plugin_wraps_with_its_current_key_and_its_failures_are_named() {
        let directory = tempfile::tempdir().unwrap();
        let (socket, state) = (directory.path().join("socket"), directory.path().join("keys"));
        let (kms, key) = (Kms::new(socket.clone()), VolumeKey::generate());
        assert!(kms.wrap(&key).await.unwrap_err().to_string().contains(socket.to_str().unwrap()));
        let _plugin = Plugin::start(&socket, &state).unwrap();
        std::fs::write(&state, "a").unwrap();
        let wrapped: WrappedKey = kms.wrap(&key).await.unwrap().to_string().parse().unwrap();
        std::fs::write(&state, "a b").unwrap();
        assert_eq!((wrapped.key_id.as_str(), kms.current().await.unwrap().as_str()), ("a", "b"));
        assert_eq!(kms.unwrap(&wrapped).await.unwrap(), key);
        std::fs::write(&state, "b").unwrap();
        assert!(kms.unwrap(&wrapped).await.unwrap_err().to_string().contains("the key a has expired"));
    }

    #[tokio::test]
    async fn the_first_of_two_plugins_with_one_key_each_wraps_and_both_unwrap() {
        let directory = tempfile::tempdir().unwrap();
        let socket = |name: &str| directory.path().join(format!("{name}.sock"));
        let _plugins = ["old", "new"].map(|name| {
            std::fs::write(directory.path().join(name), name).unwrap();
            Plugin::start(&socket(name), &directory.path().join(name)).unwrap()
        });
        let keyring = |names: &[&str]| Keyring {
            kms: names.iter().map(|name| Kms::new(socket(name))).collect(),
            ..Keyring::default()
        };
        let (key, both) = (VolumeKey::generate(), keyring(&["new", "old"]));
        let wrapped = keyring(&["old"]).wrap(Provider::Kms, &key).await.unwrap();
        assert!(keyring(&["new"]).unwrap(&wrapped).await.is_err());
        assert_eq!(both.unwrap(&wrapped).await.unwrap(), key);
        assert_eq!(both.wrap(Provider::Kms, &key).await.unwrap().key_id, "new");
    }
}
