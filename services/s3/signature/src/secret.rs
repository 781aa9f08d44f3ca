//! [`Secret`]: the secret of an access key. All comparisons take constant time.

use std::sync::Mutex;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use hmac::{Hmac, KeyInit as _, Mac as _};
use sha1::Sha1;
use sha2::Sha256;

pub struct Secret {
    text: String,
    /// With its scope. Deriving it takes longer than the rest of a verification, and most requests of a day have the same.
    last_key: Mutex<Option<(String, Hmac<Sha256>)>>,
}

impl Secret {
    pub fn new(text: impl Into<String>) -> Secret {
        Secret { text: text.into(), last_key: Mutex::default() }
    }

    /// The key of Signature Version 4.
    pub(crate) fn key(&self, scope: &str) -> Hmac<Sha256> {
        let mut last_key = self.last_key.lock().expect("nothing panics while it is locked");
        last_key.take_if(|(last_scope, _)| last_scope != scope);
        last_key.get_or_insert_with(|| (scope.to_owned(), signing_key(&self.text, scope))).1.clone()
    }

    pub(crate) fn has_signed_in_version_2(&self, text: &[u8], signature: &str) -> bool {
        let key = Hmac::<Sha1>::new_from_slice(self.text.as_bytes()).expect("a key may have any length");
        BASE64_STANDARD.decode(signature).is_ok_and(|signature| key.chain_update(text).verify_slice(&signature).is_ok())
    }
}

pub(crate) fn is_signature(key: &Hmac<Sha256>, text: &str, signature: &str) -> bool {
    hex::decode(signature).is_ok_and(|signature| key.clone().chain_update(text).verify_slice(&signature).is_ok())
}

pub(crate) fn signing_key(secret: &str, scope: &str) -> Hmac<Sha256> {
    let mac = |key: &[u8]| Hmac::<Sha256>::new_from_slice(key).expect("a key may have any length");
    scope
        .split('/')
        .fold(mac(format!("AWS4{secret}").as_bytes()), |key, part| mac(&key.chain_update(part).finalize().into_bytes()))
}
