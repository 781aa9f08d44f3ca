//! Authenticated encryption of keys and of the objects of backups: HKDF-SHA-256 and AES-256-GCM.

use bytes::BufMut;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::hkdf::{HKDF_SHA256, Salt};

pub const KEY_BYTES: usize = 32;
pub const SALT_BYTES: usize = 16;
pub const TAG_BYTES: usize = 16;

pub type Secret = [u8; KEY_BYTES];

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the message was changed, or was sealed with another key or at another offset")]
pub struct NotAuthentic;

/// # Panics
/// If the system has no random numbers, which Linux has once it has booted.
pub fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).expect("the system has random numbers");
    bytes
}

pub fn derive(secret: &Secret, salt: &[u8], info: &[&[u8]]) -> Secret {
    let mut derived = [0; KEY_BYTES];
    let extracted = Salt::new(HKDF_SHA256, salt).extract(secret);
    extracted.expand(info, HKDF_SHA256).and_then(|key| key.fill(&mut derived)).expect("the length is that of the hash");
    derived
}

/// The key of one object. It must not seal two messages at one offset.
pub struct SealingKey(LessSafeKey);

impl SealingKey {
    pub fn new(key: &Secret) -> SealingKey {
        SealingKey(LessSafeKey::new(UnboundKey::new(&AES_256_GCM, key).expect("the key has 256 bits")))
    }

    /// Appends the sealed message to the object. Its offset there is the nonce.
    pub fn append(&self, object: &mut (impl BufMut + AsMut<[u8]>), associated: &[u8], message: &[u8]) {
        let offset = object.as_mut().len();
        object.put_slice(message);
        self.seal_from(offset, object, associated);
    }

    /// Seals the message that the object ends with.
    pub fn seal_from(&self, offset: usize, object: &mut (impl BufMut + AsMut<[u8]>), associated: &[u8]) {
        let message = &mut object.as_mut()[offset..];
        let tag = self.0.seal_in_place_separate_tag(nonce(offset), Aad::from(associated), message);
        object.put_slice(tag.expect("a message is far below the limit of 64 GiB").as_ref());
    }

    pub fn open(&self, offset: usize, associated: &[u8], sealed: &[u8]) -> Result<Vec<u8>, NotAuthentic> {
        let mut message = sealed.to_vec();
        let opened = self.0.open_in_place(nonce(offset), Aad::from(associated), &mut message);
        let length = opened.map_err(|_| NotAuthentic)?.len();
        message.truncate(length);
        Ok(message)
    }
}

fn nonce(offset: usize) -> Nonce {
    let mut nonce = [0; NONCE_LEN];
    nonce[..8].copy_from_slice(&(offset as u64).to_le_bytes());
    Nonce::assume_unique_for_key(nonce)
}
