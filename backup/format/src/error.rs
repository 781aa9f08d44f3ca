//! Why bytes are not accepted.

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FormatError {
    #[error("it has the format version {version}; use a later version of Holdfast")]
    Newer { version: u32 },
    #[error("it is not {expected}")]
    OtherKind { expected: &'static str },
    #[error("it was changed, or belongs to another place")]
    NotAuthentic,
    #[error("it ends early, or its structure is invalid")]
    Malformed,
    #[error("its content does not have the recorded hash")]
    WrongHash,
    #[error("it is no key of Holdfast: a key begins with HOLDFAST-KEY-, and `holdfast backup key new` prints one")]
    NoKey,
    #[error("the key is incomplete or mistyped: its check digits do not match")]
    MistypedKey,
}
