//! [`Error`] is for the client of a gateway, and [`Refusal`] for the gateway itself. Both are stored in answers and votes.

use holdfast_service_journal::ReadError;
use holdfast_table_language::{Invalid, Item};
use serde::{Deserialize, Serialize};

use crate::encoding::{PackedItem, decode, encode};
use crate::position::Interval;

const RETRY_ADVICE: &str = "try again, or run `holdfast explain tables NAME`";

pub type Result<T> = std::result::Result<T, Error>;

/// What a part answers.
pub type Reply<T> = std::result::Result<T, Refusal>;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, thiserror::Error)]
pub enum Error {
    #[error("{0}")]
    Invalid(String),
    #[error("the table does not exist")]
    NoTable,
    #[error("the table does not have the index")]
    NoIndex,
    #[error("the table exists already")]
    TableExists,
    #[error("{0}")]
    InUse(String),
    #[error("{0}")]
    LimitExceeded(String),
    #[error("the store does not have the access key")]
    UnknownKey,
    #[error("the access key does not allow this")]
    ReadOnlyKey,
    #[error("the condition does not hold")]
    ConditionFailed(Option<Item>),
    #[error("a transaction has locked the item")]
    Conflict,
    /// With the cause for each action that has one.
    #[error("the transaction was cancelled")]
    Cancelled(Vec<Option<Error>>),
    #[error("a transaction with this token is under way")]
    TokenInUse,
    #[error("the token was used for another transaction")]
    TokenMismatch,
    #[error("{0}")]
    Throttled(String),
    #[error("{0}")]
    Full(String),
    /// A change may take effect or not.
    #[error("{0}")]
    Unavailable(String),
}

/// The call has changed nothing.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Refusal {
    Error(Error),
    /// Only the gateway decodes the item, which may then take a hundred times its bytes.
    ConditionFailed(Option<PackedItem>),
    /// With the last owner that this part knows.
    NotHere {
        interval: Interval,
        owner: u8,
    },
    /// With the number of the latest lock of this part.
    Locked(u64),
    /// Messages for this part have to be delivered first.
    AwaitsPart(u8),
    /// The call may succeed if it is made anew.
    Again,
    /// A transaction with this token was committed before.
    Committed,
    SessionEnded,
    /// The part is empty, or restored and not admitted yet.
    NotServed,
    /// The volume has failed. This is never an answer.
    Unreadable(String),
}

impl Error {
    pub fn unavailable_with_advice(cause: &str) -> Error {
        Error::Unavailable(format!("{cause}: {RETRY_ADVICE}"))
    }
}

impl Refusal {
    /// Otherwise the call may succeed when it is made anew.
    pub fn is_final(&self) -> bool {
        matches!(self, Refusal::Error(_) | Refusal::ConditionFailed(_))
    }

    pub(crate) fn damaged(subject: &str) -> Refusal {
        Error::Unavailable(format!("{subject} of the store is damaged: run `holdfast tables check`")).into()
    }

    pub(crate) fn invalid(message: impl Into<String>) -> Refusal {
        Error::Invalid(message.into()).into()
    }
}

impl PackedItem {
    /// # Errors
    /// It is damaged.
    pub fn unpack(&self) -> Reply<Item> {
        decode(&self.encoded.0).ok_or_else(|| Refusal::damaged("an item"))
    }
}

/// For a gateway that gives up.
impl From<Refusal> for Error {
    fn from(refusal: Refusal) -> Error {
        let cause = match refusal {
            Refusal::Error(error) => return error,
            Refusal::ConditionFailed(item) => {
                return item
                    .as_ref()
                    .map(PackedItem::unpack)
                    .transpose()
                    .map_or_else(Error::from, Error::ConditionFailed);
            }
            Refusal::Locked(_) => return Error::Conflict,
            Refusal::AwaitsPart(part) => {
                return Error::Throttled(format!("part {part} of the store is behind the others: {RETRY_ADVICE}"));
            }
            Refusal::NotHere { owner, .. } => format!("the items are still on their way from or to part {owner}"),
            Refusal::NotServed => "a part of the store is not served yet".into(),
            Refusal::Unreadable(cause) => cause,
            Refusal::Again | Refusal::Committed | Refusal::SessionEnded => {
                "the request has not finished in time".into()
            }
        };
        Error::unavailable_with_advice(&cause)
    }
}

impl From<Invalid> for Error {
    fn from(Invalid(message): Invalid) -> Error {
        Error::Invalid(message)
    }
}

impl From<Invalid> for Refusal {
    fn from(invalid: Invalid) -> Refusal {
        Refusal::Error(invalid.into())
    }
}

impl From<Error> for Refusal {
    fn from(error: Error) -> Refusal {
        Refusal::Error(error)
    }
}

impl From<ReadError> for Refusal {
    fn from(ReadError(cause): ReadError) -> Refusal {
        Refusal::Unreadable(cause)
    }
}

pub(crate) fn encode_refusal(refusal: Refusal) -> Vec<u8> {
    encode(&Reply::<()>::Err(refusal))
}
