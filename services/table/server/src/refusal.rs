//! The errors of a store, as those of the API.

use holdfast_reasons::Reason;
use holdfast_service_store::admin::{invalid, unavailable};
use holdfast_table_engine::Error;
use holdfast_wire_api::refusal::refuse;
use tonic::{Code, Status};

pub(crate) fn refusal(error: Error) -> Status {
    match error {
        Error::Invalid(message) | Error::LimitExceeded(message) => invalid(&message),
        Error::Full(message) => refuse(Code::FailedPrecondition, Reason::InvalidArgument, &message),
        Error::Unavailable(message) | Error::Throttled(message) => unavailable(message),
        Error::InUse(message) => refuse(Code::AlreadyExists, Reason::NameTaken, &message),
        // Only the requests of clients cause these.
        Error::NoTable
        | Error::NoIndex
        | Error::TableExists
        | Error::UnknownKey
        | Error::ReadOnlyKey
        | Error::ConditionFailed(_)
        | Error::Conflict
        | Error::Cancelled(_)
        | Error::TokenInUse
        | Error::TokenMismatch => refuse(Code::Internal, Reason::ServerFailed, &error.to_string()),
    }
}
