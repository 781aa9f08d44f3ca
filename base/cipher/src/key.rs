//! [`VolumeKey`]: the secret of a volume and its clones.

use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};

use crate::seal::random;

const BYTES: usize = 32;

/// `Debug` does not show it. Its serialized form is secret, and must not reach a disk.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct VolumeKey([u8; BYTES]);

impl VolumeKey {
    fn new(bytes: [u8; BYTES]) -> VolumeKey {
        crate::forbid_core_files();
        VolumeKey(bytes)
    }

    /// # Panics
    /// If the system has no random numbers, which Linux has once it has booted.
    pub fn generate() -> VolumeKey {
        VolumeKey::new(random())
    }

    /// `None` unless there are 32 bytes.
    pub fn from_bytes(bytes: &[u8]) -> Option<VolumeKey> {
        bytes.try_into().ok().map(VolumeKey::new)
    }

    /// Reads a field of a message, which is empty for a volume that is not encrypted.
    ///
    /// # Errors
    /// The field has another length than a key.
    pub fn from_field(bytes: &[u8]) -> Result<Option<VolumeKey>, &'static str> {
        if bytes.is_empty() { Ok(None) } else { VolumeKey::from_bytes(bytes).map(Some).ok_or(INVALID) }
    }

    pub fn reveal(&self) -> &[u8; BYTES] {
        &self.0
    }
}

const INVALID: &str = "the key of a volume has 32 bytes";

impl fmt::Debug for VolumeKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("VolumeKey(secret)")
    }
}

impl TryFrom<String> for VolumeKey {
    type Error = &'static str;

    fn try_from(text: String) -> Result<VolumeKey, &'static str> {
        STANDARD.decode(text).ok().and_then(|bytes| VolumeKey::from_bytes(&bytes)).ok_or(INVALID)
    }
}

impl From<VolumeKey> for String {
    fn from(key: VolumeKey) -> String {
        STANDARD.encode(key.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_serialized_but_never_printed() {
        let key = VolumeKey::generate();
        let json = serde_json::to_string(&key).unwrap();
        assert_eq!(serde_json::from_str::<VolumeKey>(&json).unwrap(), key);
        assert_eq!(format!("{key:?}"), "VolumeKey(secret)");
        assert!(serde_json::from_str::<VolumeKey>(r#""AAAA""#).is_err() && VolumeKey::from_field(&[1]).is_err());
    }
}
