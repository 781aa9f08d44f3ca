//! [`CallError`]: why a call failed.

use crate::refusal;
use holdfast_reasons::{Reason, ReasonCode};
use tonic::{Code, Status};

#[derive(Clone, Debug, thiserror::Error)]
pub enum CallError {
    /// The leader refused the request. The same request fails again until the state of the cluster changes.
    #[error("{message}{}", parenthesis(reason.as_ref()))]
    Refused {
        code: Code,
        /// `None` if the refusal did not come from a Holdfast process.
        reason: Option<ReasonCode>,
        message: String,
    },
    /// No leader answered in time. A later call may succeed.
    #[error("no leader of {what} answers: {last}")]
    NoLeader {
        /// `the metadata plane`, or a volume.
        what: String,
        /// The message of the last refusal or failure.
        last: String,
    },
    /// No node accepts our certificate, or we accept none of theirs. Waiting does not help.
    #[error("cannot connect to {what}, because one end does not accept the certificate of the other: {last}")]
    CertificateRefused { what: String, last: String },
    #[error("cannot connect to {address}: {detail}")]
    Unreachable { address: String, detail: String },
}

fn parenthesis(reason: Option<&ReasonCode>) -> String {
    reason.map_or_else(String::new, |reason| format!(" ({reason})"))
}

impl CallError {
    /// The gRPC status code with which a server passes this error on.
    pub fn code(&self) -> Code {
        match self {
            CallError::Refused { code, .. } => *code,
            CallError::NoLeader { .. } | CallError::Unreachable { .. } => Code::Unavailable,
            CallError::CertificateRefused { .. } => Code::Unauthenticated,
        }
    }

    /// The reason of a refusal, if this version knows it.
    pub fn reason(&self) -> Option<Reason> {
        match self {
            CallError::Refused { reason: Some(ReasonCode::Known(reason)), .. } => Some(*reason),
            _ => None,
        }
    }

    /// The refusal of a call that was made without a [`Client`](super::Client).
    pub fn refused(status: &Status) -> CallError {
        CallError::Refused { code: status.code(), reason: refusal::reason(status), message: message(status) }
    }
}

/// Nodes refuse a method that they do not know as one that nobody may call.
pub(crate) fn explain_unknown_method(error: CallError) -> CallError {
    match error {
        CallError::Refused { code: Code::PermissionDenied, message, .. } if message.ends_with("does not exist") => {
            let message = "a storage node runs a version that cannot do this; upgrade all storage nodes".to_owned();
            CallError::Refused { code: Code::FailedPrecondition, reason: Some(Reason::NodeOutdated.into()), message }
        }
        other => other,
    }
}

/// If a connection fails, only the innermost cause of the error describes the reason.
pub(crate) fn unreachable(address: &str, error: &(dyn std::error::Error + 'static)) -> CallError {
    let mut innermost = error;
    while let Some(next) = innermost.source() {
        innermost = next;
    }
    CallError::Unreachable { address: address.to_owned(), detail: innermost.to_string() }
}

/// If the connection breaks during a call, only the innermost cause of the status describes the reason.
pub(crate) fn message(status: &Status) -> String {
    if refusal::reason(status).is_some() {
        return status.message().to_owned();
    }
    let mut innermost = std::error::Error::source(status);
    while let Some(next) = innermost.and_then(std::error::Error::source) {
        innermost = Some(next);
    }
    match innermost {
        Some(cause) => cause.to_string(),
        None => status.message().to_owned(),
    }
}

/// Returns whether to try the call again at another node. This includes a connection that breaks during the call, as
/// when the node is killed: every call is safe to repeat.
pub(crate) fn is_worth_another_try(status: &Status) -> bool {
    // If a cached connection cannot be established again, tonic returns UNKNOWN without a source. Nothing was sent
    // then.
    let reason = refusal::reason(status);
    let unready = status.code() == Code::Unknown && reason.is_none();
    let broken = std::error::Error::source(status).is_some() || unready;
    let cannot_serve =
        matches!(reason, Some(ReasonCode::Known(Reason::NotReady | Reason::NoAnswer | Reason::NoReplica)));
    broken || status.code() == Code::Unavailable || cannot_serve
}
