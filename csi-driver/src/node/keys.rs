//! [`WrappingKeys`]: where this plugin finds what unwraps the keys of volumes.

use std::path::PathBuf;

use holdfast_encryption_keyring::{KeyError, Keyring, Keys, Kms};

#[derive(Clone, Debug, Default)]
pub struct WrappingKeys {
    /// A mounted Secret.
    pub directory: Option<PathBuf>,
    pub kms_sockets: Vec<PathBuf>,
}

impl WrappingKeys {
    /// Reads the files again, because kubelet replaces them when the Secret changes.
    pub fn keyring(&self) -> Result<Keyring, KeyError> {
        let keys = self.directory.as_deref().map(Keys::from_directory).transpose()?.unwrap_or_default();
        Ok(Keyring { keys, kms: self.kms_sockets.iter().cloned().map(Kms::new).collect() })
    }
}
