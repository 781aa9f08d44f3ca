//! Why a key cannot be wrapped or unwrapped.

use std::path::PathBuf;

#[derive(Debug, thiserror::Error)]
pub enum KeyError {
    #[error("cannot use the key file {name}: {cause}")]
    Invalid { name: String, cause: String },
    #[error("there is no current wrapping key; the Secret or directory needs an entry with the name `key`")]
    NoCurrentKey,
    #[error("the volume needs the wrapping key {needed}, which is not among those given ({}); add it", known.join(", "))]
    UnknownKey { needed: String, known: Vec<String> },
    #[error("the volume needs a KMS plugin, and none is configured")]
    NoKms,
    #[error("the KMS plugin at {} failed to {action}: {cause}", socket.display())]
    Kms { socket: PathBuf, action: &'static str, cause: String },
    #[error("the wrapped key of the volume is damaged, or of a later version of Holdfast")]
    Malformed,
}
