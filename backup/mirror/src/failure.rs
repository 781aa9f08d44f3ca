//! The kinds of failures of a store, by their reasons.

use holdfast_reasons::Reason;

/// Whether this reason means that the store cannot be used, whatever is asked of it.
pub fn is_store_away(reason: Reason) -> bool {
    use Reason::{InvalidStore, MoverNotReady, OtherStore, StoreDenied, StoreFailing, StoreNotReady, WrongKey};
    matches!(reason, StoreNotReady | StoreFailing | StoreDenied | OtherStore | InvalidStore | WrongKey | MoverNotReady)
}

/// Whether the store answers, but cannot deliver a backup.
pub(crate) fn is_loss(reason: Reason) -> bool {
    matches!(reason, Reason::BackupGone | Reason::BackupDamaged)
}
