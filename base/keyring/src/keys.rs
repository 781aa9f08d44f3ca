//! [`Keys`]: wrapping keys that people keep, in files or in a Secret.

use std::fs::{self, File};
use std::io::Read as _;
use std::path::Path;

use holdfast_encryption_cipher::{UserKey, VolumeKey};

use crate::{KeyError, Provider, WrappedKey};

/// The name of the entry with the key that wraps. Keys in other entries only unwrap.
pub const CURRENT: &str = "key";
/// Far more than a key with comments. The path may be that of a device.
const FILE_BYTES_MAX: u64 = 64 << 10;

#[derive(Default)]
pub struct Keys {
    current: Option<UserKey>,
    former: Vec<UserKey>,
}

impl Keys {
    /// Reads the entries of a Secret. One that is no key is ignored, unless it is [`CURRENT`].
    pub fn from_entries(entries: impl IntoIterator<Item = (String, Vec<u8>)>) -> Result<Keys, KeyError> {
        let mut keys = Keys::default();
        for (name, content) in entries {
            match UserKey::parse(&content) {
                key if name == CURRENT => keys.current = Some(key.map_err(|error| invalid(&name, &error))?),
                key => keys.former.extend(key),
            }
        }
        Ok(keys)
    }

    /// Reads a mounted Secret.
    pub fn from_directory(directory: &Path) -> Result<Keys, KeyError> {
        let files = fs::read_dir(directory).map_err(|error| invalid(&directory.display(), &error))?.flatten();
        let files = files.filter(|file| file.path().is_file());
        let entries = files.map(|file| Ok((file.file_name().to_string_lossy().into_owned(), content(&file.path())?)));
        Keys::from_entries(entries.collect::<Result<Vec<_>, KeyError>>()?)
    }

    /// The first file has the current key.
    pub fn from_files(files: &[impl AsRef<Path>]) -> Result<Keys, KeyError> {
        let mut keys = files.iter().map(|file| Keys::read(file.as_ref()));
        Ok(Keys { current: keys.next().transpose()?, former: keys.collect::<Result<_, _>>()? })
    }

    pub fn read(file: &Path) -> Result<UserKey, KeyError> {
        UserKey::parse(&content(file)?).map_err(|error| invalid(&file.display(), &error))
    }

    pub fn into_former(self) -> Vec<UserKey> {
        self.former
    }

    /// The name of the key that wraps.
    pub fn current(&self) -> Result<String, KeyError> {
        self.current.as_ref().map(UserKey::name).ok_or(KeyError::NoCurrentKey)
    }

    pub fn wrap(&self, key: &VolumeKey) -> Result<WrappedKey, KeyError> {
        let current = self.current.as_ref().ok_or(KeyError::NoCurrentKey)?;
        let data = current.wrap_volume_key(key.reveal());
        let wrapped = WrappedKey { provider: Provider::Secret, key_id: current.name(), data };
        if self.unwrap(&wrapped)? == *key { Ok(wrapped) } else { Err(KeyError::Malformed) }
    }

    pub fn unwrap(&self, wrapped: &WrappedKey) -> Result<VolumeKey, KeyError> {
        let all = || self.current.iter().chain(&self.former);
        let unknown =
            || KeyError::UnknownKey { needed: wrapped.key_id.clone(), known: all().map(UserKey::name).collect() };
        let key = all().find(|key| key.name() == wrapped.key_id).ok_or_else(unknown)?;
        let bytes = key.unwrap_volume_key(&wrapped.data).map_err(|_| KeyError::Malformed)?;
        VolumeKey::from_bytes(&bytes).ok_or(KeyError::Malformed)
    }
}

fn content(path: &Path) -> Result<Vec<u8>, KeyError> {
    let mut content = Vec::new();
    let read = File::open(path).and_then(|file| file.take(FILE_BYTES_MAX).read_to_end(&mut content));
    read.map(|_| content).map_err(|error| invalid(&path.display(), &error))
}

fn invalid(name: &impl ToString, cause: &impl ToString) -> KeyError {
    KeyError::Invalid { name: name.to_string(), cause: cause.to_string() }
}
