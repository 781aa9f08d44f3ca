//! The identifier of a store, and its master key, which each key that a person keeps wraps.

use holdfast_encryption_cipher::UserKey;
use holdfast_encryption_cipher::seal::{self, SALT_BYTES, SealingKey, Secret, random};

use crate::FormatError;
use crate::table::{Hash, Table};
use crate::wire::{HEADER_BYTES, Kind};

const FORMAT: Kind = Kind { magic: *b"HFBS", name: "the description of a backup store" };
const WRAPPED: Kind = Kind { magic: *b"HFBK", name: "a wrapped key" };
const STORE_ID_BYTES: usize = 16;
const WRAPPED_AT: usize = HEADER_BYTES + STORE_ID_BYTES + SALT_BYTES;
const WRAPPED_BYTES: usize = WRAPPED_AT + seal::KEY_BYTES + seal::TAG_BYTES;

/// Random, and the content of the object `format`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoreId([u8; STORE_ID_BYTES]);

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
        let id = StoreId(reader.array("store")?);
        reader.end()?;
        Ok(id)
    }
}

impl std::fmt::Display for StoreId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&hex::encode(self.0))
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
        let store = StoreId(reader.array("store")?);
        let salt = reader.bytes("salt", SALT_BYTES)?;
        let secret = key.sealing_key(salt).open(WRAPPED_AT, &store.0, reader.rest())?;
        Ok(MasterKey::new(store, secret.try_into().map_err(|_| FormatError::Malformed)?))
    }

    /// Whether the object has the header, the length and the store of a wrapped key. Only its key can check the rest.
    pub fn may_be_wrapped_in(object: &[u8], store: StoreId) -> bool {
        object.len() == WRAPPED_BYTES && object.starts_with(&[&WRAPPED.header()[..], &store.0].concat())
    }

    pub fn wrap_with(&self, key: &UserKey) -> Vec<u8> {
        let salt: [u8; SALT_BYTES] = random();
        let mut object = [&WRAPPED.header()[..], &self.store.0, &salt].concat();
        key.sealing_key(&salt).append(&mut object, &self.store.0, &self.secret);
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
    pub(crate) fn cipher(&self, object: &str, salt: &[u8]) -> SealingKey {
        SealingKey::new(&seal::derive(&self.secret, &self.store.0, &[object.as_bytes(), salt]))
    }
}

fn shorten(hash: blake3::Hash) -> Hash {
    *hash.as_bytes().first_chunk().expect("BLAKE3 has 256 bits")
}
