//! [`UserKey`]: a key that a person keeps. It wraps the keys of volumes and the master keys of backup stores.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hex::FromHex as _;

use crate::seal::{self, KEY_BYTES, NotAuthentic, SALT_BYTES, SealingKey, Secret, random};

const KEY_PREFIX: &str = "HOLDFAST-KEY-";
/// How a key begins in the output of `kubectl get secret`.
const KEY_PREFIX_BASE64: &str = "SE9MREZBU1QtS0VZ";
/// Associated data, so that no other sealed message passes as the key of a volume.
const VOLUME_KEY: &[u8] = b"volume key";
const NAME_BYTES: usize = 8;

/// A key that a person keeps. It is neither `Debug` nor `Display`, so that no log contains it.
#[derive(Clone)]
pub struct UserKey(Secret);

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ParseKeyError {
    #[error("it is no key of Holdfast: a key begins with HOLDFAST-KEY-, and `holdfast backup key new` prints one")]
    NoKey,
    #[error("the key is incomplete or mistyped: its check digits do not match")]
    MistypedKey,
}

impl UserKey {
    fn new(secret: Secret) -> UserKey {
        crate::forbid_core_files();
        UserKey(secret)
    }

    pub fn generate() -> UserKey {
        UserKey::new(random())
    }

    /// Reads a key as people and editors save it: in any case, with spaces, line breaks, quotes or a byte order mark, as
    /// UTF-8 or UTF-16, or still in Base64.
    pub fn parse(file: &[u8]) -> Result<UserKey, ParseKeyError> {
        let is_content = |byte: &&u8| byte.is_ascii_graphic() && !b"\"'".contains(byte);
        let content: Vec<u8> = file.iter().filter(is_content).copied().collect();
        if content.starts_with(KEY_PREFIX_BASE64.as_bytes()) {
            return UserKey::parse(&STANDARD.decode(content).map_err(|_| ParseKeyError::MistypedKey)?);
        }
        let text = String::from_utf8_lossy(&content).to_ascii_uppercase();
        let (_, digits) = text.split_once(KEY_PREFIX).ok_or(ParseKeyError::NoKey)?;
        let secret = digits.get(..2 * KEY_BYTES).and_then(|digits| Secret::from_hex(digits).ok());
        let key = secret.map(UserKey::new);
        key.filter(|key| text.contains(&key.reveal().to_ascii_uppercase())).ok_or(ParseKeyError::MistypedKey)
    }

    /// The secret text of the key. It ends with the name, which also detects typing errors.
    pub fn reveal(&self) -> String {
        format!("{KEY_PREFIX}{}-{}", hex::encode(self.0), self.name())
    }

    /// The name of the key in a store. It is not secret.
    pub fn name(&self) -> String {
        hex::encode(&seal::derive(&self.0, &[], &[b"name"])[..NAME_BYTES])
    }

    /// Whether the text has the form of the name of a key.
    pub fn is_name(text: &str) -> bool {
        text.len() == 2 * NAME_BYTES && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
    }

    /// Whether the text contains the secret of a key, even a mistyped one, and so must not be repeated in a message.
    pub fn is_in(text: &str) -> bool {
        let is_secret = |rest: &str| rest.bytes().take_while(u8::is_ascii_hexdigit).count() > KEY_BYTES;
        text.to_ascii_uppercase().split(KEY_PREFIX).skip(1).any(is_secret) || text.contains(KEY_PREFIX_BASE64)
    }

    /// Seals the key of a volume: a random salt, then the ciphertext with its tag.
    pub fn wrap_volume_key(&self, key: &[u8]) -> Vec<u8> {
        let salt: [u8; SALT_BYTES] = random();
        let mut wrapped = salt.to_vec();
        self.sealing_key(&salt).append(&mut wrapped, VOLUME_KEY, key);
        wrapped
    }

    pub fn unwrap_volume_key(&self, wrapped: &[u8]) -> Result<Vec<u8>, NotAuthentic> {
        let (salt, sealed) = wrapped.split_at_checked(SALT_BYTES).ok_or(NotAuthentic)?;
        self.sealing_key(salt).open(SALT_BYTES, VOLUME_KEY, sealed)
    }

    /// The key that seals one wrapped key. The salt must be random.
    pub fn sealing_key(&self, salt: &[u8]) -> SealingKey {
        SealingKey::new(&seal::derive(&self.0, salt, &[b"wrap"]))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_key_is_read_as_editors_save_it_and_refused_if_mistyped() {
        let key = UserKey::generate();
        let text = key.reveal();
        let utf16 = format!("\u{feff}{text}\r\n").encode_utf16().flat_map(u16::to_le_bytes).collect();
        let wrapped = format!("# Für shop\n  \"{}\n{}\"\n", &text[..40], &text[40..]);
        for file in [
            format!("\u{feff}{text}\r\n").into(),
            text.to_lowercase().into(),
            wrapped.into(),
            utf16,
            STANDARD.encode(&text).into(),
        ] {
            let file: Vec<u8> = file;
            assert_eq!(UserKey::parse(&file).unwrap().name(), key.name());
        }
        let mistyped = format!("{}{}{}", &text[..20], if &text[20..21] == "0" { "1" } else { "0" }, &text[21..]);
        for file in [&mistyped, &text[..text.len() - 1], &text[..30]] {
            assert_eq!(UserKey::parse(file.as_bytes()).err(), Some(ParseKeyError::MistypedKey));
        }
        assert_eq!(UserKey::parse(b"hunter2").err(), Some(ParseKeyError::NoKey));
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_are_no_key(bytes in proptest::collection::vec(prop_oneof![0..3u8, any::<u8>()], 0..200)) {
            prop_assert!(UserKey::parse(&[b"HOLDFAST-KEY-", &bytes[..]].concat()).is_err());
        }
    }
}
