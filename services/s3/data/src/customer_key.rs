//! [`CustomerKey`]: encrypts the pieces of an object with a key that its client sends with each request, and that no server stores.
//!
//! With `derive(label, input)` as the HMAC-SHA256 of the label and the input under the client's key:
//!
//! | What | Is |
//! |---|---|
//! | the key of a piece | `derive("piece", salt)`, with 16 random bytes for each piece |
//! | a slice | AES-256-GCM under that key; the nonce is its position in the piece, as 12 bytes, big-endian |
//! | the digest of the key | a further salt and `derive("check", salt)`, in hexadecimal |
//! | the ETag | the first 16 bytes of `derive("etag.", MD5)` |
//!
//! Salts and tags are in the index. So a piece keeps its length, and compaction and checks need no key.

use holdfast_s3_engine::bodies::{Encryption, SLICE_BYTES};
use holdfast_s3_engine::{Code, Result};
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use ring::hmac;
use ring::rand::{self, SystemRandom};

type Salt = [u8; 16];

const DIGEST_LABEL: &[u8; 5] = b"check";

pub struct CustomerKey(hmac::Key);

impl CustomerKey {
    pub fn new(key: &[u8; 32]) -> CustomerKey {
        CustomerKey(hmac::Key::new(hmac::HMAC_SHA256, key))
    }

    pub fn new_digest(&self) -> String {
        let salt = new_salt();
        hex::encode([&salt, self.derive(DIGEST_LABEL, &salt).as_ref()].concat())
    }

    pub fn has_digest(&self, digest: &str) -> bool {
        let digest = hex::decode(digest).unwrap_or_default();
        let parts = digest.split_at_checked(size_of::<Salt>());
        parts.is_some_and(|(salt, tag)| hmac::verify(&self.0, &[DIGEST_LABEL, salt].concat(), tag).is_ok())
    }

    /// The MD5 itself would let anybody who lists the bucket test guesses of the content.
    pub fn etag(&self, md5: &[u8; 16]) -> [u8; 16] {
        *self.derive(b"etag.", md5).as_ref().first_chunk().expect("an HMAC is longer")
    }

    pub(crate) fn encrypt(&self, piece: &mut [u8]) -> Encryption {
        let salt = new_salt();
        let cipher = self.cipher(&salt);
        let seal = |(position, slice)| {
            let tag =
                cipher.seal_in_place_separate_tag(nonce(position), Aad::empty(), slice).expect("a slice is short");
            *tag.as_ref().first_chunk().expect("a tag has 16 bytes")
        };
        Encryption { salt, tags: piece.chunks_mut(SLICE_BYTES).enumerate().map(seal).collect() }
    }

    /// `slices`: those of a piece from the position `first` on.
    pub(crate) fn decrypt(&self, encryption: Option<&Encryption>, first: usize, slices: &mut [u8]) -> Result<()> {
        let damaged =
            || Code::InternalError.with("the object cannot be decrypted although the key is right: restore it");
        let encryption = encryption.ok_or_else(damaged)?;
        let cipher = self.cipher(&encryption.salt);
        for (position, slice) in (first..).zip(slices.chunks_mut(SLICE_BYTES)) {
            let tag = *encryption.tags.get(position).ok_or_else(damaged)?;
            cipher
                .open_in_place_separate_tag(nonce(position), Aad::empty(), tag.into(), slice, 0..)
                .map_err(|_| damaged())?;
        }
        Ok(())
    }

    fn cipher(&self, salt: &Salt) -> LessSafeKey {
        LessSafeKey::new(
            UnboundKey::new(&AES_256_GCM, self.derive(b"piece", salt).as_ref()).expect("an HMAC has 32 bytes"),
        )
    }

    fn derive(&self, label: &[u8; 5], input: &[u8]) -> hmac::Tag {
        hmac::sign(&self.0, &[label, input].concat())
    }
}

fn nonce(position: usize) -> Nonce {
    Nonce::assume_unique_for_key(*(position as u128).to_be_bytes().last_chunk().expect("the number is longer"))
}

fn new_salt() -> Salt {
    rand::generate(&SystemRandom::new()).expect("the kernel gave random numbers when the process started").expose()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The values were computed from the table above, with the module `crypto` of Node.js.
    #[test]
    fn the_released_format_decrypts_only_unchanged_and_with_its_key() {
        let key = CustomerKey::new(&[7; 32]);
        let other_key = CustomerKey::new(&[8; 32]);
        let digest = "010101010101010101010101010101012629f42ead58901f5ce75f6d244cf67bc895c731973209ce4d0f150b894ceb86";
        assert!(key.has_digest(digest) && !other_key.has_digest(digest) && !key.has_digest(""));
        let tag = hex::decode("2b947aa6eb6d54aa7a703fc0021ba606").unwrap().try_into().unwrap();
        let encryption = Encryption { salt: [1; 16], tags: vec![tag; 2] };
        let decrypt = |key: &CustomerKey, position, text| {
            let mut slice = hex::decode(text).unwrap();
            key.decrypt(Some(&encryption), position, &mut slice).ok().map(|()| slice)
        };
        assert_eq!(decrypt(&key, 1, "c84bd7b4a0"), Some(b"hello".to_vec()));
        assert_eq!(decrypt(&other_key, 1, "c84bd7b4a0"), None);
        assert_eq!(decrypt(&key, 0, "c84bd7b4a0"), None);
        assert_eq!(decrypt(&key, 1, "0000000000"), None);
    }
}
