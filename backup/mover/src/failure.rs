//! [`Failure`]: why one attempt of an operation on an object failed, and what that means.

use std::time::Duration;

use crate::Error;

/// The name of a store of files in the errors of the library.
pub(crate) const DIRECTORY: &str = "LocalFileSystem";
/// The library has no errors of its own for these, so they are recognised by the words of the servers.
const FULL: [&str; 5] = [
    "507 Insufficient Storage",
    "No space left on device",
    "Disk quota exceeded",
    "QuotaExceeded",
    "XMinioStorageFull",
];
const ARCHIVED: [&str; 2] = ["InvalidObjectState", "BlobArchived"];

pub(crate) enum Failure {
    Client(object_store::Error),
    TimedOut(Duration),
    /// S3 answers a create with a conflict while another one is under way, which may fail.
    Conflict,
    TooLarge(u64),
    /// A directory has lost its store.
    Unmounted,
}

impl From<object_store::Error> for Failure {
    fn from(error: object_store::Error) -> Failure {
        Failure::Client(error)
    }
}

impl Failure {
    /// A file system has repeated what can be repeated before it reports an error.
    pub(crate) fn may_pass(&self) -> bool {
        match self {
            Failure::Client(object_store::Error::Generic { store, source }) => {
                *store != DIRECTORY && !has_any(source, &FULL) && !has_any(source, &ARCHIVED)
            }
            Failure::TimedOut(_) | Failure::Conflict => true,
            Failure::Client(_) | Failure::TooLarge(_) | Failure::Unmounted => false,
        }
    }

    pub(crate) fn into_error(self, action: &'static str, object: &str) -> Error {
        use object_store::Error::{PermissionDenied, Unauthenticated};
        let object = object.to_owned();
        let cause = match self {
            Failure::Unmounted => return Error::Unmounted,
            Failure::Client(error) if has_any(&error, &ARCHIVED) => return Error::Archived { object },
            Failure::Client(error) if has_any(&error, &FULL) => {
                return Error::Full { object, cause: error.to_string() };
            }
            Failure::Client(PermissionDenied { source, .. } | Unauthenticated { source, .. }) => {
                return Error::Denied { action, object, cause: source.to_string() };
            }
            Failure::Client(error) => with_innermost(&error),
            Failure::TimedOut(limit) => format!("no answer within {limit:?}"),
            Failure::Conflict => "another process is creating it".to_owned(),
            Failure::TooLarge(bytes) => format!("it has {bytes} bytes, more than any object of Holdfast"),
        };
        Error::Store { action, object, cause }
    }
}

fn has_any(error: &impl ToString, signs: &[&str]) -> bool {
    let text = error.to_string();
    signs.iter().any(|sign| text.contains(sign))
}

/// If a connection fails, only the innermost cause says why.
fn with_innermost(error: &(dyn std::error::Error + 'static)) -> String {
    let innermost = std::iter::successors(Some(error), |error| error.source()).last().unwrap_or(error).to_string();
    let text = error.to_string();
    if text.contains(&innermost) { text } else { format!("{text}: {innermost}") }
}

pub(crate) fn found<T>(result: Result<T, Failure>) -> Result<Option<T>, Failure> {
    match result {
        Err(Failure::Client(object_store::Error::NotFound { .. })) => Ok(None),
        result => result.map(Some),
    }
}
