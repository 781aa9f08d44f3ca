//! [`Failure`]: why a site is not where its intent wants it.

use holdfast_reasons::Reason;

/// Also work that is under way, with [`Reason::Copying`]. The message has the cause. What a person has to type differs
/// between Kubernetes and the command line, so these add it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Failure {
    pub reason: Reason,
    pub message: String,
}

impl Failure {
    pub fn new(reason: Reason, message: impl ToString) -> Failure {
        Failure { reason, message: message.to_string() }
    }

    /// Whether this reason means that the store cannot be used, whatever is asked of it.
    pub fn is_store_away(reason: Reason) -> bool {
        use Reason::{InvalidStore, MoverNotReady, OtherStore, StoreDenied, StoreFailing, StoreNotReady, WrongKey};
        matches!(
            reason,
            StoreNotReady | StoreFailing | StoreDenied | OtherStore | InvalidStore | WrongKey | MoverNotReady
        )
    }

    /// Whether the store answers, but cannot deliver a backup.
    pub fn is_loss(&self) -> bool {
        matches!(self.reason, Reason::BackupGone | Reason::BackupDamaged)
    }
}
