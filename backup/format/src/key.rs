//! The keys of a store: those that people keep, and the master key that each of them wraps.

use crate::FormatError;
use crate::seal::{self, Cipher, KEY_BYTES, SALT_BYTES, Secret, random};
use crate::table::{Hash, Table};
use crate::wire::{HEADER_BYTES, Kind};

const FORMAT: Kind = Kind { magic: *b"HFBS", name: "the description of a backup store" };
const WRAPPED: Kind = Kind { magic: *b"HFBK", name: "a wrapped key" };
const KEY_PREFIX: &str = "HOLDFAST-KEY-";
/// Associated data, so that no other sealed message passes as the key of a volume.
const VOLUME_KEY: &[u8] = b"volume key";
const NAME_BYTES: usize = 8;
const STORE_ID_BYTES: usize = 16;
const WRAPPED_AT: usize = HEADER_BYTES + STORE_ID_BYTES + SALT_BYTES;

/// Random, and the content of the object `format`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoreId([u8; STORE_ID_BYTES]);

/// A key that a person keeps. It is neither `Debug` nor `Display`, so that no log contains it.
pub struct UserKey(Secret);

pub struct MasterKey {
    store: StoreId,
    secret: Secret,
    slot_hash: Secret,
    table_hash: Secret,
}

impl StoreId {
    pub fn encode(self) -> Vec<u8> {
        [&FORMAT.header()[..], &self.0].concat()
    }

    pub fn decode(object: &[u8]) -> Result<StoreId, FormatError> {
        let mut reader = FORMAT.open(object)?;
        let id = StoreId(reader.array()?);
        reader.end().map(|()| id)
    }
}

impl std::fmt::Display for StoreId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&hex(&self.0))
    }
}

impl UserKey {
    pub fn generate() -> UserKey {
        UserKey(random())
    }

    /// Reads a key as people and editors save it: in any case, with spaces, line breaks, quotes or a byte order mark, as
    /// UTF-8 or UTF-16.
    pub fn parse(file: &[u8]) -> Result<UserKey, FormatError> {
        let is_content = |byte: &&u8| byte.is_ascii_graphic() && !b"\"'".contains(byte);
        let text: String = file.iter().filter(is_content).map(|byte| char::from(byte.to_ascii_uppercase())).collect();
        let (_, digits) = text.split_once(KEY_PREFIX).ok_or(FormatError::NoKey)?;
        let byte = |i: usize| u8::from_str_radix(digits.get(2 * i..2 * i + 2)?, 16).ok();
        let secret: Option<Vec<u8>> = (0..KEY_BYTES).map(byte).collect();
        let key = secret.and_then(|secret| secret.try_into().ok()).map(UserKey);
        key.filter(|key| text.contains(&key.reveal().to_ascii_uppercase())).ok_or(FormatError::MistypedKey)
    }

    /// The secret text of the key. It ends with the name, which also detects typing errors.
    pub fn reveal(&self) -> String {
        format!("{KEY_PREFIX}{}-{}", hex(&self.0), self.name())
    }

    /// The name of the key in a store. It is not secret.
    pub fn name(&self) -> String {
        hex(&seal::derive(&self.0, &[], &[b"name"])[..NAME_BYTES])
    }

    /// Seals the key of a volume: a random salt, then the ciphertext with its tag.
    pub fn wrap_volume_key(&self, key: &[u8]) -> Vec<u8> {
        let salt: [u8; SALT_BYTES] = random();
        let mut wrapped = salt.to_vec();
        self.cipher(&salt).append(&mut wrapped, VOLUME_KEY, key);
        wrapped
    }

    pub fn unwrap_volume_key(&self, wrapped: &[u8]) -> Result<Vec<u8>, FormatError> {
        let (salt, sealed) = wrapped.split_at_checked(SALT_BYTES).ok_or(FormatError::Malformed)?;
        self.cipher(salt).open(SALT_BYTES, VOLUME_KEY, sealed)
    }

    fn cipher(&self, salt: &[u8]) -> Cipher {
        Cipher::new(&seal::derive(&self.0, salt, &[b"wrap"]))
    }
}

impl MasterKey {
    /// The key of a new store.
    pub fn generate() -> MasterKey {
        MasterKey::new(StoreId(random()), random())
    }

    fn new(store: StoreId, secret: Secret) -> MasterKey {
        let derive = |purpose: &[u8]| seal::derive(&secret, &store.0, &[purpose]);
        MasterKey { store, secret, slot_hash: derive(b"slot hash"), table_hash: derive(b"table hash") }
    }

    pub fn unwrap_with(key: &UserKey, object: &[u8]) -> Result<MasterKey, FormatError> {
        let mut reader = WRAPPED.open(object)?;
        let (store, salt) = (StoreId(reader.array()?), reader.take(SALT_BYTES)?);
        let secret = key.cipher(salt).open(WRAPPED_AT, &store.0, reader.0)?;
        Ok(MasterKey::new(store, secret.try_into().map_err(|_| FormatError::Malformed)?))
    }

    pub fn wrap_with(&self, key: &UserKey) -> Vec<u8> {
        let salt: [u8; SALT_BYTES] = random();
        let mut object = [&WRAPPED.header()[..], &self.store.0, &salt].concat();
        key.cipher(&salt).append(&mut object, &self.store.0, &self.secret);
        object
    }

    pub fn store(&self) -> StoreId {
        self.store
    }

    pub fn hash_slot(&self, slot: &[u8]) -> Hash {
        shorten(blake3::keyed_hash(&self.slot_hash, slot))
    }

    /// Covers numbers and hashes of the entries, but not where they are stored.
    pub fn hash_table(&self, table: &Table) -> Hash {
        let mut hasher = blake3::Hasher::new_keyed(&self.table_hash);
        for (number, entry) in &table.entries {
            hasher.update(&number.to_le_bytes()).update(&entry.hash);
        }
        shorten(hasher.finalize())
    }

    /// `object`: its name in the store.
    pub(crate) fn cipher(&self, object: &str, salt: &[u8]) -> Cipher {
        Cipher::new(&seal::derive(&self.secret, &self.store.0, &[object.as_bytes(), salt]))
    }
}

fn shorten(hash: blake3::Hash) -> Hash {
    *hash.as_bytes().first_chunk().expect("BLAKE3 has 256 bits")
}

pub(crate) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
