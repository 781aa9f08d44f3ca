//! The names of points, and of the holders and snapshots in which a site keeps the state of its volumes.
//!
//! | Holder | The volume |
//! |---|---|
//! | `mirror/NAME/EPOCH/STAMP` | is *fenced*: nobody writes, and it may have writes that exist nowhere else |
//! | `mirror/NAME/EPOCH` | is *parked*: nobody writes, and its content may be overwritten |
//! | `mirror/writer` | is being written by a mover, if it has a snapshot `work` with that epoch |
//!
//! A holder counts only in the epoch that it names, which is the one after the epoch that the site has observed. So a
//! request that arrives late, after a user has had the volume, declares nothing to be dispensable.
//!
//! | Snapshot | Has |
//! |---|---|
//! | `mirror-HASH-TERM-STAMP-COUNT` | a point with so many members |
//! | `mirror-HASH-work-EPOCH-TERM-STAMP` | the content before the mover of that epoch began to write that point |
//! | `mirror-HASH-rollback-EPOCH-TERM-STAMP` | the same, for a point whose snapshot the volume has already |
//! | `mirror-HASH-clear-EPOCH-TERM-STAMP` | the same, before the mover discards what a rollback will overwrite |
//! | `mirror-HASH-probe-EPOCH` | the content of a fenced volume |
//! | `diverged-STAMP` | the same, for a person |

use std::fmt;
use std::str::FromStr;

use holdfast_backup_repository::BackupId;
use holdfast_service_names::MIRROR_HOLDER_PREFIX;
use holdfast_service_names::hold::MIRROR_WRITER;
use serde::{Deserialize, Serialize};
use twox_hash::XxHash3_64;

/// The holder of a volume while a mover writes to it.
pub const WRITER: &str = MIRROR_WRITER;
const SNAPSHOT_PREFIX: &str = "mirror-";
pub(crate) const DIVERGED_PREFIX: &str = "diverged-";
const HASH_DIGITS: usize = 16;

/// One instant of all members. Within a term, a later point has a larger stamp, whatever the clock says.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct PointId {
    pub term: u64,
    pub stamp: BackupId,
}

/// Makes and recognises the names of one mirror.
#[derive(Clone, Debug)]
pub struct Names {
    holder_prefix: String,
    snapshot_prefix: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Purpose {
    Point { id: PointId, members: usize },
    Work { epoch: u64, target: PointId, job: JobKind },
    Probe { epoch: u64 },
    Diverged { stamp: BackupId },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum JobKind {
    Fetch,
    Clear,
    Rollback,
}

impl JobKind {
    const ALL: [JobKind; 3] = [JobKind::Fetch, JobKind::Clear, JobKind::Rollback];

    fn word(self) -> &'static str {
        match self {
            JobKind::Fetch => "work",
            JobKind::Clear => "clear",
            JobKind::Rollback => "rollback",
        }
    }
}

impl PointId {
    /// The backup that has a member at this point.
    pub fn backup(self, member: &str) -> BackupId {
        derive(self.stamp, 0, member)
    }
}

impl Names {
    /// `mirror`: in Kubernetes, `NAMESPACE/NAME`.
    pub fn new(mirror: &str) -> Names {
        Names {
            holder_prefix: format!("{MIRROR_HOLDER_PREFIX}{mirror}/"),
            snapshot_prefix: format!("{SNAPSHOT_PREFIX}{:016x}-", XxHash3_64::oneshot(mirror.as_bytes())),
        }
    }

    /// Whether a volume with this holder and these snapshots is or was a member.
    pub fn has_traces<'a>(&self, holder: &str, mut snapshots: impl Iterator<Item = &'a str>) -> bool {
        self.parse_holder(holder).is_some() || snapshots.any(|name| name.starts_with(&self.snapshot_prefix))
    }

    /// With a stamp, the holder of a fenced volume; without, that of a parked one.
    pub(crate) fn holder(&self, epoch: u64, stamp: Option<BackupId>) -> String {
        format!("{}{epoch}{}", self.holder_prefix, stamp.map(|stamp| format!("/{stamp}")).unwrap_or_default())
    }

    pub(crate) fn parse_holder(&self, holder: &str) -> Option<(u64, Option<BackupId>)> {
        let rest = holder.strip_prefix(&self.holder_prefix)?;
        Some(match rest.split_once('/') {
            Some((epoch, stamp)) => (epoch.parse().ok()?, Some(stamp.parse().ok()?)),
            None => (rest.parse().ok()?, None),
        })
    }

    pub(crate) fn snapshot(&self, purpose: Purpose) -> String {
        let prefix = &self.snapshot_prefix;
        match purpose {
            Purpose::Point { id, members } => format!("{prefix}{id}-{members}"),
            Purpose::Work { epoch, target, job } => format!("{prefix}{}-{epoch}-{target}", job.word()),
            Purpose::Probe { epoch } => format!("{prefix}probe-{epoch}"),
            Purpose::Diverged { stamp } => format!("{DIVERGED_PREFIX}{stamp}"),
        }
    }

    pub(crate) fn parse_snapshot(&self, name: &str) -> Option<Purpose> {
        match name.strip_prefix(DIVERGED_PREFIX) {
            Some(stamp) => Some(Purpose::Diverged { stamp: stamp.parse().ok()? }),
            None => parse_purpose(name.strip_prefix(&self.snapshot_prefix)?),
        }
    }
}

impl fmt::Display for PointId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.term, self.stamp)
    }
}

impl FromStr for PointId {
    type Err = String;

    fn from_str(text: &str) -> Result<PointId, String> {
        let parts = text.split_once('-');
        let id = parts.and_then(|(term, stamp)| Some(PointId { term: term.parse().ok()?, stamp: stamp.parse().ok()? }));
        id.ok_or_else(|| "a point is written as TERM-STAMP".to_owned())
    }
}

impl From<PointId> for String {
    fn from(id: PointId) -> String {
        id.to_string()
    }
}

impl TryFrom<String> for PointId {
    type Error = String;

    fn try_from(text: String) -> Result<PointId, String> {
        text.parse()
    }
}

/// Whether any mirror has taken the snapshot for its own work, so that it may be deleted with its volume.
pub fn is_passing_snapshot(name: &str) -> bool {
    let parts = name.strip_prefix(SNAPSHOT_PREFIX).and_then(|rest| rest.split_once('-'));
    parts.is_some_and(|(hash, rest)| hash.len() == HASH_DIGITS && parse_purpose(rest).is_some())
}

/// The backup of what a member had when it was fenced with this stamp.
pub(crate) fn diverged_backup(stamp: BackupId, member: &str) -> BackupId {
    derive(stamp, 1, member)
}

/// An identifier with the time of the stamp, which differs for each member.
fn derive(stamp: BackupId, kind: u64, member: &str) -> BackupId {
    let random = XxHash3_64::oneshot_with_seed(kind, &[&stamp.to_bytes()[..], member.as_bytes()].concat());
    BackupId::after(None, stamp.unix_ms(), random)
}

fn parse_purpose(text: &str) -> Option<Purpose> {
    Some(match text.split_once('-')? {
        ("probe", epoch) => Purpose::Probe { epoch: epoch.parse().ok()? },
        (word, rest) if let Some(job) = JobKind::ALL.into_iter().find(|job| job.word() == word) => {
            let (epoch, target) = rest.split_once('-')?;
            Purpose::Work { epoch: epoch.parse().ok()?, target: target.parse().ok()?, job }
        }
        _ => {
            let (id, members) = text.rsplit_once('-')?;
            Purpose::Point { id: id.parse().ok()?, members: members.parse().ok()? }
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Volumes keep these names, and the store these identifiers, across updates.
    #[test]
    fn names_are_stable_and_belong_to_one_mirror() {
        let (names, other) = (Names::new("shop/db"), Names::new("shop"));
        let id: PointId = "3-01a3185c5000ffffffffffff".parse().unwrap();
        let purposes = [
            Purpose::Point { id, members: 2 },
            Purpose::Work { epoch: 7, target: id, job: JobKind::Rollback },
            Purpose::Work { epoch: 7, target: id, job: JobKind::Clear },
            Purpose::Probe { epoch: 7 },
        ];
        for purpose in purposes {
            let name = names.snapshot(purpose);
            assert_eq!((names.parse_snapshot(&name), other.parse_snapshot(&name)), (Some(purpose), None));
            assert!(is_passing_snapshot(&name));
            let is_rollback = matches!(purpose, Purpose::Work { job: JobKind::Rollback, .. });
            assert_eq!(holdfast_service_names::hold::is_rollback_snapshot(&name), is_rollback);
        }
        let holder = names.holder(7, Some(id.stamp));
        assert_eq!((names.parse_holder(&holder), other.parse_holder(&holder)), (Some((7, Some(id.stamp))), None));
        assert_eq!(
            [holder, names.snapshot(purposes[0]), id.backup("data").to_string()].join(" "),
            "mirror/shop/db/7/01a3185c5000ffffffffffff mirror-f37651080496444b-3-01a3185c5000ffffffffffff-2 \
             01a3185c5000746770af56c4"
        );
        for name in ["mirror-monday", "mirror-0123456789abcdef-keep", "diverged-01a3185c5000ffffffffffff"] {
            assert!(!is_passing_snapshot(name), "{name}");
        }
    }
}
