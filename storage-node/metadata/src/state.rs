//! Encodes the catalogue as bytes: for checkpoints, for replicas that lag, and for comparing replicas.
//!
//! JSON with the fields in the order of the structures and all maps sorted by key, so equal states are equal bytes.
//! `{"version":1,"catalogue":{...}}`

mod check;

use serde::{Deserialize, Serialize};

use crate::catalogue::Catalogue;
use crate::spec::SpecError;

/// Version of the state that this build writes, and the newest that it can read.
pub const STATE_VERSION: u32 = 1;
/// Limit for the encoded state; the store accepts nothing larger. A full catalogue stays below it because of its own
/// limits.
pub const STATE_BYTES_MAX: usize = 26 << 20;

/// Why bytes are not a valid catalogue. Nothing of them is used then.
#[derive(Debug, thiserror::Error)]
pub enum StateError {
    #[error("the catalogue has {bytes} bytes, more than the limit of {STATE_BYTES_MAX}")]
    TooLarge { bytes: usize },
    #[error("catalogue version {version} is newer than this build reads; upgrade the node")]
    UnknownVersion { version: u32 },
    #[error("the catalogue is damaged")]
    Malformed { source: serde_json::Error },
    #[error("the catalogue is inconsistent: {what}")]
    Inconsistent { what: String },
    #[error("the catalogue contains an invalid value")]
    Spec(#[from] SpecError),
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Envelope<C> {
    version: u32,
    catalogue: C,
}

#[derive(Deserialize)]
struct Version {
    version: u32,
}

impl Catalogue {
    pub fn encode_state(&self) -> Vec<u8> {
        let envelope = Envelope { version: STATE_VERSION, catalogue: self };
        let bytes = serde_json::to_vec(&envelope).expect("the catalogue is plain structures with textual keys");
        assert!(bytes.len() <= STATE_BYTES_MAX, "the limits of the catalogue bound its size");
        bytes
    }

    pub fn decode_state(bytes: &[u8]) -> Result<Catalogue, StateError> {
        if bytes.len() > STATE_BYTES_MAX {
            return Err(StateError::TooLarge { bytes: bytes.len() });
        }
        let malformed = |source| StateError::Malformed { source };
        let Version { version } = serde_json::from_slice(bytes).map_err(malformed)?;
        if version != STATE_VERSION {
            return Err(StateError::UnknownVersion { version });
        }
        let envelope: Envelope<Catalogue> = serde_json::from_slice(bytes).map_err(malformed)?;
        envelope.catalogue.check()?;
        Ok(envelope.catalogue)
    }

    /// Equal on replicas with an equal revision. Detects mistakes, not attacks: FNV-1a over the encoded state.
    pub fn state_hash(&self) -> u64 {
        let step = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3);
        self.encode_state().iter().fold(0xcbf2_9ce4_8422_2325, step)
    }
}
