//! [`WrappedKey`] as text: `1:PROVIDER:KEY:DATA`, with the last two in Base64 for URLs.

use std::fmt;
use std::str::FromStr;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

use crate::KeyError;

const VERSION: &str = "1";

/// What wraps a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Provider {
    Secret,
    Kms,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WrappedKey {
    pub provider: Provider,
    /// The name of the wrapping key. It is not secret.
    pub key_id: String,
    pub(crate) data: Vec<u8>,
}

impl Provider {
    pub fn name(self) -> &'static str {
        match self {
            Provider::Secret => "secret",
            Provider::Kms => "kms",
        }
    }
}

impl WrappedKey {
    /// Reads a field of a message, which is empty for a volume that is not encrypted.
    pub fn from_field(text: &str) -> Result<Option<WrappedKey>, KeyError> {
        (!text.is_empty()).then(|| text.parse()).transpose()
    }
}

impl fmt::Display for WrappedKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (key_id, data) = (URL_SAFE_NO_PAD.encode(&self.key_id), URL_SAFE_NO_PAD.encode(&self.data));
        write!(f, "{VERSION}:{}:{key_id}:{data}", self.provider.name())
    }
}

impl FromStr for WrappedKey {
    type Err = KeyError;

    fn from_str(text: &str) -> Result<WrappedKey, KeyError> {
        let parse = || {
            let [VERSION, provider, key_id, data] = text.split(':').collect::<Vec<_>>()[..] else { return None };
            Some(WrappedKey {
                provider: [Provider::Secret, Provider::Kms].into_iter().find(|known| known.name() == provider)?,
                key_id: String::from_utf8(URL_SAFE_NO_PAD.decode(key_id).ok()?).ok()?,
                data: URL_SAFE_NO_PAD.decode(data).ok()?,
            })
        };
        parse().ok_or(KeyError::Malformed)
    }
}
