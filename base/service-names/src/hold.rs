//! [`Hold`]: a holder that is no user, and keeps all users away while the content of a volume may be incomplete.

use crate::MIRROR_HOLDER_PREFIX;

/// The holder of a standby's volume while a mover writes to it.
pub const MIRROR_WRITER: &str = "mirror/writer";
const REVERT_HOLDER_PREFIX: &str = "revert/";
/// Begins the name of the snapshot with which a revert can be undone.
pub const UNDO_SNAPSHOT_PREFIX: &str = "before-revert-";
/// Of the stamp that ends the holder of a fenced volume.
const STAMP_DIGITS: usize = 24;
/// The end of a snapshot's identifier is random.
const TARGET_DIGITS: usize = 6;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hold<'a> {
    /// A mirror writes the points of another site to it.
    Standby,
    /// A mirror has taken it from its users.
    Fenced,
    Revert(RevertHolder<'a>),
}

/// Written as `revert/EPOCH/SNAPSHOT`. It counts only in that epoch: a request that arrives late begins no revert.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RevertHolder<'a> {
    pub epoch: u64,
    /// The identifier of the target, as `VOLUME@SNAPSHOT`.
    pub snapshot_id: &'a str,
}

impl Hold<'_> {
    pub fn of(holder: &str) -> Option<Hold<'_>> {
        if holder.starts_with(MIRROR_HOLDER_PREFIX) {
            let has_stamp = holder.rsplit('/').next().is_some_and(|last| last.len() == STAMP_DIGITS);
            return Some(if has_stamp { Hold::Fenced } else { Hold::Standby });
        }
        RevertHolder::parse(holder).map(Hold::Revert)
    }
}

impl RevertHolder<'_> {
    pub fn parse(holder: &str) -> Option<RevertHolder<'_>> {
        let (epoch, snapshot_id) = holder.strip_prefix(REVERT_HOLDER_PREFIX)?.split_once('/')?;
        Some(RevertHolder { epoch: epoch.parse().ok()?, snapshot_id })
    }

    pub fn name(self) -> String {
        format!("{REVERT_HOLDER_PREFIX}{}/{}", self.epoch, self.snapshot_id)
    }

    /// The name of the snapshot of the content before the revert. It proves that this revert has begun, and no other.
    pub fn undo_snapshot(self) -> String {
        let target = self.snapshot_id.get(self.snapshot_id.len().saturating_sub(TARGET_DIGITS)..).unwrap_or_default();
        format!("{UNDO_SNAPSHOT_PREFIX}{}-{target}", self.epoch)
    }
}

/// The term of the point that a snapshot with this name has, if it is one of a mirror: `mirror-HASH-TERM-STAMP-COUNT`.
pub fn term_of_point(snapshot: &str) -> Option<u64> {
    match snapshot.split('-').collect::<Vec<_>>()[..] {
        ["mirror", _, term, stamp, _] if stamp.len() == STAMP_DIGITS => term.parse().ok(),
        _ => None,
    }
}

/// Whether a mirror has taken this snapshot in order to go back to a point: `mirror-HASH-rollback-EPOCH-TERM-STAMP`.
pub fn is_rollback_snapshot(snapshot: &str) -> bool {
    snapshot.strip_prefix("mirror-").is_some_and(|rest| rest.split('-').nth(1) == Some("rollback"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Volumes keep these names across updates.
    #[test]
    fn holders_are_recognised_by_their_names() {
        let revert = RevertHolder { epoch: 7, snapshot_id: "a@0123456789" };
        assert_eq!([revert.name(), revert.undo_snapshot()], ["revert/7/a@0123456789", "before-revert-7-456789"]);
        assert_eq!(Hold::of(&revert.name()), Some(Hold::Revert(revert)));
        assert_eq!(Hold::of("mirror/shop/db/7/01a3185c5000ffffffffffff"), Some(Hold::Fenced));
        assert_eq!(["mirror/shop/db/7", "mirror/writer"].map(Hold::of), [Some(Hold::Standby); 2]);
        assert_eq!(["revert", "worker-1", ""].map(Hold::of), [None; 3]);
    }
}
