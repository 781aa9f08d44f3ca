//! A record of the journal of a mirror: a header, a salt, and the sealed JSON.

use holdfast_backup_mirror::{JOURNALS, Record};
use holdfast_encryption_cipher::seal::{SALT_BYTES, random};

use crate::FormatError;
use crate::key::MasterKey;
use crate::wire::{HEADER_BYTES, Kind};

const RECORD: Kind = Kind { magic: *b"HFBR", name: "a record of a mirror" };

impl MasterKey {
    /// The directory of a mirror, which does not reveal its name.
    pub fn mirror_directory(&self, mirror: &str) -> String {
        // No slot is as short as a name, so the key of their hashes can be used.
        format!("{JOURNALS}/{}", hex::encode(self.hash_slot(mirror.as_bytes())))
    }

    /// `object`: its name in the store.
    pub fn seal_record(&self, object: &str, record: &Record) -> Vec<u8> {
        let salt: [u8; SALT_BYTES] = random();
        let mut out = [&RECORD.header()[..], &salt].concat();
        self.cipher(object, &salt).append(
            &mut out,
            b"record",
            &serde_json::to_vec(record).expect("all keys are strings"),
        );
        out
    }

    pub fn open_record(&self, object: &str, content: &[u8]) -> Result<Record, FormatError> {
        let mut reader = RECORD.open(content)?;
        let cipher = self.cipher(object, reader.bytes("salt", SALT_BYTES)?);
        let json = cipher.open(HEADER_BYTES + SALT_BYTES, b"record", reader.rest())?;
        serde_json::from_slice(&json).map_err(|_| FormatError::Malformed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// As the first version has written it.
    const JSON: &str = r#"{"number":2,"id":7,"previous":5,"first":1,"state":{"term":1,"owner":"a","is_released":false,
        "is_forced":false,"seed":9,"lineage":["1-01a3185c5000ffffffffffff"],"points":[{"id":"1-01a3185c5000ffffffffffff",
        "unix_ms":3,"members":[{"name":"data","volume_id":"v","since_unix_ms":3,
        "size_bytes":4096,"logical_block_bytes":512,"replicas":3,"is_encrypted":false,
        "service":null,"claim":{"storage_class":"c","access_modes":[],"volume_mode":"Block","labels":{}}}]}]}}"#;

    #[test]
    fn a_record_opens_only_unchanged_under_its_own_name_and_key() {
        let (key, record): (_, Record) = (MasterKey::generate(), serde_json::from_str(JSON).unwrap());
        assert_eq!(record.state.line("data").to_string(), "70ae476b-debd-7a69-323b-496eabf42cce");
        let sealed = key.seal_record("m/a/2", &record);
        assert_eq!(key.open_record("m/a/2", &sealed), Ok(record));
        assert!(
            key.open_record("m/a/3", &sealed).is_err() && MasterKey::generate().open_record("m/a/2", &sealed).is_err()
        );
        for at in 0..sealed.len() {
            let mut changed = sealed.clone();
            changed[at] ^= 1;
            assert!(key.open_record("m/a/2", &changed).is_err() && key.open_record("m/a/2", &sealed[..at]).is_err());
        }
    }
}
