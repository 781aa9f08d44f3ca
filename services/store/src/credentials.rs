//! [`Credentials`]: the identifier and the secret of an access key. All kinds of stores accept the same ones.

use std::ops::RangeInclusive;

use tonic::Status;

use crate::admin::{invalid, unavailable};

const NAME_BYTES: RangeInclusive<usize> = 1..=400;
/// These two admit the keys of MinIO and of Amazon.
const ID_BYTES: RangeInclusive<usize> = 3..=128;
const SECRET_BYTES: RangeInclusive<usize> = 8..=256;

pub struct Credentials {
    pub id: String,
    pub secret: String,
}

impl Credentials {
    /// The imported ones, or else new ones, for the key with this name.
    ///
    /// # Errors
    /// The name or the imported ones are not allowed.
    pub fn for_key(name: &str, imported: Option<Credentials>) -> Result<Credentials, Status> {
        if !NAME_BYTES.contains(&name.len()) || !has_only(name, b"._/-") {
            return Err(invalid(
                "the name of a key must have 1 to 400 letters, digits, dots, underscores, slashes and hyphens",
            ));
        }
        let Some(Credentials { id, secret }) = imported else { return Credentials::generate() };
        if !ID_BYTES.contains(&id.len()) || !has_only(&id, b"._@+-") {
            return Err(invalid("the identifier of a key must have 3 to 128 letters, digits and signs of ._@+-"));
        }
        if !SECRET_BYTES.contains(&secret.len()) || secret.contains(char::is_control) {
            return Err(invalid("the secret of a key must be one line of 8 to 256 bytes"));
        }
        Ok(Credentials { id, secret })
    }

    fn generate() -> Result<Credentials, Status> {
        let mut random = [0; 29];
        getrandom::fill(&mut random).map_err(unavailable)?;
        Ok(Credentials { id: format!("HF{}", hex::encode_upper(&random[..9])), secret: hex::encode(&random[9..]) })
    }
}

fn has_only(text: &str, signs: &[u8]) -> bool {
    text.bytes().all(|byte| byte.is_ascii_alphanumeric() || signs.contains(&byte))
}
