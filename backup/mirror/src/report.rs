//! [`Report`]: what a site has observed of its mirror.

use holdfast_backup_repository::BackupId;

use crate::names::PointId;

/// A point that lies further in the future shows that the clocks of the sites differ.
const SKEW_MS_MAX: u64 = 300_000;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// `None`: the volumes or the journal were not read.
    pub standing: Option<Standing>,
    /// Of the journal; without the store, of the point that the site has.
    pub term: Option<u64>,
    /// The storage cluster that is primary; `None`: none is, or the journal was not read.
    pub owner: Option<String>,
    /// At the primary, the last point that it has committed. Elsewhere, the last one that all members have.
    pub point: Option<Held>,
    pub members: Vec<String>,
    /// Volumes that the mirror holds although the last point does not have them.
    pub former_members: Vec<String>,
    /// The members that have writes which the primary lacks.
    pub diverged: Vec<Divergence>,
    /// What was kept of such writes, now or earlier.
    pub kept: Vec<Kept>,
    /// If a forced takeover has just given up the last point in the store: why, and what the members have instead.
    pub fallback: Option<String>,
}

/// What a site is, whatever it is asked to be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    /// Its volumes can be used.
    Primary,
    Standby,
    /// It was primary, and its volumes can neither be used nor be overwritten.
    Fenced,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Held {
    pub id: PointId,
    pub unix_ms: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Divergence {
    pub member: String,
    /// Of the slots that may differ.
    pub bytes: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Kept {
    pub member: String,
    pub volume_id: String,
    pub snapshot: String,
    pub backup: BackupId,
}

impl Held {
    pub fn age_ms(self, unix_ms: u64) -> u64 {
        unix_ms.saturating_sub(self.unix_ms)
    }

    /// By how much the clock of the primary is ahead at least, if that makes the age meaningless.
    pub fn skew_ms(self, unix_ms: u64) -> Option<u64> {
        Some(self.unix_ms.saturating_sub(unix_ms)).filter(|ahead| *ahead > SKEW_MS_MAX)
    }
}
