//! [`Refusal`]: an error as the API reports it. SDKs decide by its type and status whether they repeat the request.

use std::fmt::Display;

use holdfast_table_engine::Error;
use holdfast_table_language::Invalid;
use hyper::StatusCode;

use crate::reply::{List, Reply};

/// Messages quote the request, which may be huge.
const MESSAGE_BYTES_MAX: usize = 4096;
const CONDITION_FAILED: &str = "The conditional request failed";
const CONFLICT: &str = "Transaction is ongoing for the item";

pub type Result<T> = std::result::Result<T, Refusal>;

#[derive(Debug)]
pub struct Refusal {
    pub code: Code,
    pub message: String,
    /// Further members of the body.
    details: Reply,
}

/// The types of error, without their ending `Exception`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Code {
    AccessDenied,
    ConditionalCheckFailed,
    IdempotentParameterMismatch,
    IncompleteSignature,
    InternalServerError,
    InvalidSignature,
    LimitExceeded,
    MissingAuthenticationToken,
    NotFound,
    RequestEntityTooLarge,
    RequestTimeout,
    ResourceInUse,
    ResourceNotFound,
    Serialization,
    TableNotFound,
    /// Amazon has no such error. SDKs would take `LimitExceeded` for throttling, and repeat the request.
    TableStoreFull,
    Throttling,
    TransactionCanceled,
    TransactionConflict,
    TransactionInProgress,
    UnknownOperation,
    UnrecognizedClient,
    Validation,
}

impl Refusal {
    /// Whether an outdated definition of a table may be the cause. Nothing has been changed then.
    pub fn may_be_outdated(&self) -> bool {
        matches!(self.code, Code::Validation | Code::ResourceNotFound)
    }

    pub fn into_body(self) -> Vec<u8> {
        // Amazon's model spells the member of these types with a capital, and some SDKs read only that.
        let member = match self.code {
            Code::TransactionCanceled | Code::TransactionInProgress | Code::IdempotentParameterMismatch => "Message",
            _ => "message",
        };
        self.details.with("__type", self.code.type_name()).with(member, self.message).finish()
    }
}

impl From<Invalid> for Refusal {
    fn from(Invalid(message): Invalid) -> Self {
        invalid(message)
    }
}

impl From<Error> for Refusal {
    fn from(error: Error) -> Self {
        match error {
            Error::Invalid(message) => invalid(message),
            Error::NoTable => Code::ResourceNotFound.with("Requested resource not found"),
            Error::NoIndex => invalid("The table does not have the specified index"),
            Error::TableExists => Code::ResourceInUse.with("Table already exists"),
            Error::InUse(message) => Code::ResourceInUse.with(message),
            Error::LimitExceeded(message) => Code::LimitExceeded.with(message),
            Error::UnknownKey => {
                Code::UnrecognizedClient.with("The security token included in the request is invalid.")
            }
            Error::ReadOnlyKey => Code::AccessDenied.with(
                "The access key is not authorized to perform this operation: use a key with the access `write` to \
                 change items, or `owner` to change tables",
            ),
            Error::ConditionFailed(item) => Refusal {
                details: Reply::default().with_item("Item", item.as_ref()),
                ..Code::ConditionalCheckFailed.with(CONDITION_FAILED)
            },
            Error::Conflict => Code::TransactionConflict.with(CONFLICT),
            Error::Cancelled(causes) => cancellation(causes),
            Error::TokenInUse => {
                Code::TransactionInProgress.with("The transaction with the given request token is already in progress")
            }
            Error::TokenMismatch => Code::IdempotentParameterMismatch
                .with("The ClientRequestToken was used for another request in the last ten minutes: use a new token"),
            Error::Throttled(message) => Code::Throttling.with(message),
            Error::Full(message) => Code::TableStoreFull.with(message),
            Error::Unavailable(message) => Code::InternalServerError.with(message),
        }
    }
}

impl Code {
    pub fn with(self, message: impl Into<String>) -> Refusal {
        let mut message = message.into();
        message.truncate(message.floor_char_boundary(MESSAGE_BYTES_MAX));
        Refusal { code: self, message, details: Reply::default() }
    }

    pub fn status(self) -> StatusCode {
        match self {
            Self::InternalServerError => StatusCode::INTERNAL_SERVER_ERROR,
            Self::NotFound => StatusCode::NOT_FOUND,
            Self::RequestEntityTooLarge => StatusCode::PAYLOAD_TOO_LARGE,
            Self::RequestTimeout => StatusCode::REQUEST_TIMEOUT,
            _ => StatusCode::BAD_REQUEST,
        }
    }

    fn type_name(self) -> String {
        let namespace = match self {
            Self::Validation => "com.amazon.coral.validate",
            Self::Throttling => "com.amazon.coral.availability",
            Self::AccessDenied
            | Self::IncompleteSignature
            | Self::InvalidSignature
            | Self::MissingAuthenticationToken
            | Self::Serialization
            | Self::UnknownOperation
            | Self::UnrecognizedClient => "com.amazon.coral.service",
            _ => "com.amazonaws.dynamodb.v20120810",
        };
        let ending = if self == Self::InternalServerError { "" } else { "Exception" };
        format!("{namespace}#{self:?}{ending}")
    }
}

pub fn invalid(message: impl Into<String>) -> Refusal {
    Code::Validation.with(message)
}

pub fn invalid_parameter(detail: impl Display) -> Refusal {
    Invalid::parameter(detail).into()
}

/// A cause for which Amazon has no reason code becomes the error of the whole request.
fn cancellation(causes: Vec<Option<Error>>) -> Refusal {
    let mut codes = Vec::new();
    let mut reasons = List::default();
    for cause in causes {
        let Some(refusal) = cause.map(Refusal::from) else {
            codes.push("None");
            reasons.push_object(Reply::default().with("Code", "None"));
            continue;
        };
        let code = match refusal.code {
            Code::ConditionalCheckFailed => "ConditionalCheckFailed",
            Code::TransactionConflict => "TransactionConflict",
            Code::Throttling => "ThrottlingError",
            Code::Validation => "ValidationError",
            _ => return refusal,
        };
        codes.push(code);
        reasons.push_object(refusal.details.with("Code", code).with("Message", refusal.message));
    }
    let message =
        format!("Transaction cancelled, please refer cancellation reasons for specific reasons [{}]", codes.join(", "));
    Refusal {
        details: Reply::default().with_list("CancellationReasons", reasons),
        ..Code::TransactionCanceled.with(message)
    }
}
