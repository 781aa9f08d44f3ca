//! Why connections end: messages for people, and the codes by which one end notifies the other.

use std::io;

use holdfast_types::id::ClusterId;
use rustls::CertificateError;

use crate::frame::FrameError;
use crate::identity::{PeerIdentity, PeerRole};
use crate::versions::Versions;

/// Why a connection ended or could not be opened. "We" is this end.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CloseReason {
    #[error("cannot connect: {}", io::Error::from(*kind))]
    ConnectFailed { kind: io::ErrorKind },
    #[error("the peer did not accept the connection in time")]
    ConnectTimeout,
    #[error("the peer did not finish the handshake in time")]
    HandshakeTimeout,
    #[error("no socket is left: all tokens of this transport are in use")]
    Exhausted,
    #[error("too many accepted connections were unfinished, and this one, the oldest, was closed")]
    Crowded,
    #[error("the connection broke: {}", io::Error::from(*kind))]
    Lost { kind: io::ErrorKind },
    #[error("the peer's certificate has expired since it connected")]
    CertificateExpired,
    /// The process died or was killed; a network failure shows as `Lost` or not at all.
    #[error("the peer closed the connection without a close frame")]
    Vanished,
    #[error("the peer closed the connection")]
    Goodbye,
    #[error("we refused the peer's certificate: {0}")]
    Certificate(#[from] CertificateRefusal),
    #[error("the TLS handshake or session failed: {detail}")]
    Tls { detail: String },
    #[error("the peer is {found}, not {expected}: the address or the peer's certificate is wrong")]
    WrongIdentity { expected: PeerIdentity, found: PeerIdentity },
    #[error("the peer claims to be {claimed}, but its certificate belongs to {certified}")]
    FalseIdentity { claimed: PeerIdentity, certified: PeerIdentity },
    #[error("the peer belongs to cluster {theirs}, we to {ours}")]
    WrongCluster { ours: ClusterId, theirs: ClusterId },
    #[error("the peer supports protocol versions {theirs}, we support {ours}: upgrade the older side")]
    NoCommonVersion { ours: Versions, theirs: Versions },
    #[error("the role {role} may not connect here")]
    RoleNotAllowed { role: PeerRole },
    #[error("the process at the other end of the Unix socket runs as user {uid}; only our user and root may connect")]
    ForeignUser { uid: u32 },
    #[error("the peer sent an invalid frame: {0}")]
    Frame(#[from] FrameError),
    #[error("another process with the peer's identity is connected")]
    DuplicateIdentity,
    #[error("the peer refused us: {0}")]
    Refused(Refusal),
}

/// What is wrong with a peer's certificate, and how to fix it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CertificateRefusal {
    #[error("no authority that we trust has issued it: give both ends the same roots, or issue it again")]
    UnknownAuthority,
    #[error("it has expired: issue a new one, or set the clock that is wrong")]
    Expired,
    #[error("it is not valid yet: set the clock that is wrong")]
    NotYetValid,
    #[error("it is not meant for this side of a connection: only nodes accept connections")]
    WrongPurpose,
    #[error("the peer sent none")]
    Missing,
    #[error("it contains no Holdfast identity: {detail}")]
    NoIdentity { detail: String },
    #[error("{detail}")]
    Other { detail: String },
}

impl From<CertificateError> for CertificateRefusal {
    fn from(error: CertificateError) -> CertificateRefusal {
        match error {
            CertificateError::UnknownIssuer | CertificateError::BadSignature => CertificateRefusal::UnknownAuthority,
            CertificateError::Expired | CertificateError::ExpiredContext { .. } => CertificateRefusal::Expired,
            CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
                CertificateRefusal::NotYetValid
            }
            CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
                CertificateRefusal::WrongPurpose
            }
            other => CertificateRefusal::Other { detail: other.to_string() },
        }
    }
}

/// Why the other end refused the connection, as far as it reported a reason.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    #[error("it belongs to another cluster")]
    WrongCluster,
    #[error("it supports none of our protocol versions: upgrade the older side")]
    NoCommonVersion,
    #[error("we are not the peer that it expected, or not the one in our certificate")]
    WrongIdentity,
    #[error("our role or user may not connect there")]
    NotAllowed,
    #[error("it received an invalid frame from us")]
    Malformed,
    #[error("we did not finish the handshake in time")]
    TooSlow,
    #[error("another process with our identity is connected to it: if this one is a copy, stop it")]
    DuplicateIdentity,
    #[error("it trusts no authority that issued our certificate: give both ends the same roots")]
    UnknownAuthority,
    #[error("our certificate is expired or not valid yet: issue a new one, and check both clocks")]
    CertificateExpired,
    #[error("it does not accept our certificate")]
    CertificateRefused,
    #[error("TLS alert {0}")]
    Alert(u8),
    #[error("unknown close code {0}")]
    Unknown(u16),
}

pub(crate) const CODE_GOODBYE: u16 = 0;

impl Refusal {
    /// The code in a close frame; `None` for reasons that only TLS alerts report.
    pub(crate) fn code(self) -> Option<u16> {
        Some(match self {
            Refusal::WrongCluster => 1,
            Refusal::NoCommonVersion => 2,
            Refusal::WrongIdentity => 3,
            Refusal::NotAllowed => 4,
            Refusal::Malformed => 5,
            Refusal::TooSlow => 6,
            Refusal::DuplicateIdentity => 7,
            Refusal::UnknownAuthority
            | Refusal::CertificateExpired
            | Refusal::CertificateRefused
            | Refusal::Alert(_)
            | Refusal::Unknown(_) => return None,
        })
    }

    fn from_code(code: u16) -> Refusal {
        match code {
            1 => Refusal::WrongCluster,
            2 => Refusal::NoCommonVersion,
            3 => Refusal::WrongIdentity,
            4 => Refusal::NotAllowed,
            5 => Refusal::Malformed,
            6 => Refusal::TooSlow,
            7 => Refusal::DuplicateIdentity,
            code => Refusal::Unknown(code),
        }
    }
}

impl CloseReason {
    /// The reason that the other end gave in a close frame.
    pub(crate) fn from_code(code: u16) -> CloseReason {
        if code == CODE_GOODBYE { CloseReason::Goodbye } else { CloseReason::Refused(Refusal::from_code(code)) }
    }

    /// What to report to the other end; `None` if it is no longer there, or TLS has already reported the reason.
    pub(crate) fn refusal_for_peer(&self) -> Option<Refusal> {
        Some(match self {
            CloseReason::WrongCluster { .. } => Refusal::WrongCluster,
            CloseReason::NoCommonVersion { .. } => Refusal::NoCommonVersion,
            CloseReason::WrongIdentity { .. }
            | CloseReason::FalseIdentity { .. }
            | CloseReason::Certificate(CertificateRefusal::NoIdentity { .. }) => Refusal::WrongIdentity,
            CloseReason::RoleNotAllowed { .. } | CloseReason::ForeignUser { .. } => Refusal::NotAllowed,
            CloseReason::Frame(_) => Refusal::Malformed,
            CloseReason::HandshakeTimeout => Refusal::TooSlow,
            CloseReason::DuplicateIdentity => Refusal::DuplicateIdentity,
            CloseReason::ConnectFailed { .. }
            | CloseReason::ConnectTimeout
            | CloseReason::Exhausted
            | CloseReason::Crowded
            | CloseReason::Lost { .. }
            | CloseReason::CertificateExpired
            | CloseReason::Vanished
            | CloseReason::Goodbye
            | CloseReason::Certificate(_)
            | CloseReason::Tls { .. }
            | CloseReason::Refused(_) => return None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn codes_round_trip_and_unknown_ones_are_kept() {
        for code in 1..=7 {
            assert_eq!(Refusal::from_code(code).code(), Some(code));
        }
        assert_eq!(CloseReason::from_code(CODE_GOODBYE), CloseReason::Goodbye);
        assert_eq!(CloseReason::from_code(8), CloseReason::Refused(Refusal::Unknown(8)));
    }
}
