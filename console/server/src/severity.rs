//! [`Severity`]: how much attention something needs.

use holdfast_reasons::Reason;
use holdfast_service_names::Kind;
use holdfast_views::service::when_full;

/// In rising order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    Good,
    /// Nothing has to be done.
    Notice,
    /// Everything works, and somebody should act.
    Warning,
    /// Something does not work, or data is lost.
    Critical,
}

impl Severity {
    /// A code of a newer version is a warning.
    pub fn of_code(code: &str) -> Severity {
        use Reason::*;
        match code.parse() {
            Ok(
                DiskFull | NoMetadataLeader | CatalogueDiffers | BelowQuorum | BlocksLost | CopiesDiffer | NoServer
                | ServerFailed | UnsuitableFileSystem | DuplicateIdentity | QuorumLost | VolumeLost | PartsDiffer,
            ) => Severity::Critical,
            Ok(
                Draining | Removing | DisksChanged | DiskRemoving | DiskRemoved | LogRepaired | WaitingForReplica
                | Resizing | WaitingForDeletion | AddingReplica | RemovingReplica | ReplacingReplica | ReplacementDue
                | ReplacementWaits | Moving | ReplicaLearning | Repaired,
            ) => Severity::Notice,
            Ok(reason) if Kind::ALL.into_iter().any(|kind| when_full(kind).0 == reason) => Severity::Critical,
            _ => Severity::Warning,
        }
    }

    /// Its class in the style sheet.
    pub fn class(self) -> &'static str {
        match self {
            Severity::Good => "good",
            Severity::Notice => "notice",
            Severity::Warning => "warning",
            Severity::Critical => "critical",
        }
    }
}
