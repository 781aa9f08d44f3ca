//! [`Secret`]: the secret of an access key. All comparisons take constant time.

use std::sync::Mutex;

use hmac::{Hmac, KeyInit as _, Mac as _};
use sha2::Sha256;

pub struct Secret {
    text: String,
    /// With its scope. Deriving it takes longer than the rest of a verification, and most requests of a day have the same.
    last_key: Mutex<Option<(String, SigningKey)>>,
}

/// What a secret signs with in one scope.
#[derive(Clone)]
pub struct SigningKey(Hmac<Sha256>);

impl Secret {
    pub fn new(text: impl Into<String>) -> Secret {
        Secret { text: text.into(), last_key: Mutex::default() }
    }

    pub fn text(&self) -> &str {
        &self.text
    }

    pub fn key(&self, scope: &str) -> SigningKey {
        let mut last_key = self.last_key.lock().expect("nothing panics while it is locked");
        last_key.take_if(|(last_scope, _)| last_scope != scope);
        let (_, key) = last_key.get_or_insert_with(|| (scope.to_owned(), SigningKey::derive(&self.text, scope)));
        key.clone()
    }
}

impl SigningKey {
    fn derive(secret: &str, scope: &str) -> SigningKey {
        let mac = |key: &[u8]| Hmac::<Sha256>::new_from_slice(key).expect("a key may have any length");
        let first_key = mac(format!("AWS4{secret}").as_bytes());
        SigningKey(scope.split('/').fold(first_key, |key, part| mac(&key.chain_update(part).finalize().into_bytes())))
    }

    pub fn sign(&self, text: &str) -> String {
        hex::encode(self.0.clone().chain_update(text).finalize().into_bytes())
    }

    pub fn has_signed(&self, text: &str, signature: &str) -> bool {
        hex::decode(signature).is_ok_and(|signature| self.0.clone().chain_update(text).verify_slice(&signature).is_ok())
    }
}
