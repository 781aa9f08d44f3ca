//! [`Site`]: what a mirror needs of a storage cluster and of its access to the store.

use holdfast_backup_repository::BackupId;
use holdfast_reasons::{Obstacle, Reason};
use holdfast_types::id::VolumeId;

use crate::journal::Hint;
use crate::names::{Names, PointId};
use crate::record::{Member, Record, State};

/// What a person asks of a site.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Intent {
    pub role: Role,
    /// Take over without a release, if this is the present term.
    pub take_over_after: Option<u64>,
    /// Overwrite volumes that have diverged, once they are kept, if this is the present term.
    pub resync_after: Option<u64>,
    /// Between two points. With zero, each call of [`advance`](crate::advance) makes one.
    pub interval_ms: u64,
    /// The failures after which a forced takeover uses the last point that the site has whole.
    pub lasting: Lasting,
}

/// Which failures are not expected to pass soon.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lasting {
    None,
    Reason(Reason),
    All,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Primary,
    Standby,
}

/// A volume of the site.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Volume {
    pub id: String,
    pub member: Member,
    /// It belongs to the next point, if this site is primary.
    pub is_selected: bool,
    /// It was created for a mirror, and nobody can use it until it is held or released.
    pub is_reserved: bool,
    /// It has only zeroes: it is no clone, and was never attached.
    pub is_new: bool,
    /// The latest holder; empty: none.
    pub holder: String,
    /// The latest epoch that was granted.
    pub epoch: u64,
    pub snapshots: Vec<Snapshot>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Snapshot {
    pub id: String,
    pub name: String,
    pub size_bytes: u64,
    pub unix_ms: u64,
}

/// A backup in the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stored {
    pub line: VolumeId,
    pub backup: BackupId,
}

/// Copies a snapshot to the store.
pub struct Upload<'a> {
    pub volume: &'a Volume,
    pub snapshot: &'a Snapshot,
    pub to: Stored,
    /// The backup stays until a person deletes it.
    pub is_kept: bool,
    /// An older backup of the line.
    pub parent: Option<BackupId>,
    /// An older snapshot that equals the parent.
    pub base: Option<&'a Snapshot>,
}

/// Makes a volume equal a backup, or one of its snapshots.
pub struct Download<'a> {
    pub volume: &'a Volume,
    /// In which [`WRITER`](crate::WRITER) has the volume. With the volume, it identifies the job.
    pub epoch: u64,
    /// What the volume had when that epoch began.
    pub before: &'a Snapshot,
    /// An older snapshot.
    pub base: Option<&'a Snapshot>,
    /// The backup of the line that equals `base`. It may be gone.
    pub base_backup: Option<BackupId>,
    /// `None`: the volume is to equal `base`, which needs no store.
    pub from: Option<Stored>,
    /// Only discard what was written since `base`.
    pub is_clearing: bool,
}

impl Lasting {
    pub(crate) fn includes(self, Obstacle { reason, .. }: &Obstacle) -> bool {
        // An older point needs the storage cluster and the keys of the volumes too.
        !matches!(reason, Reason::Copying | Reason::SourceNotReady | Reason::KeyUnavailable)
            && [Lasting::All, Lasting::Reason(*reason)].contains(&self)
    }
}

/// One site of one mirror. An operation that fails may have taken effect, and each is safe to repeat.
#[allow(async_fn_in_trait, reason = "the simulator's futures are not Send, and no caller that spawns is generic")]
pub trait Site {
    /// Of the storage cluster.
    fn id(&self) -> &str;
    fn names(&self) -> &Names;
    fn unix_ms(&self) -> u64;
    fn random(&self) -> u64;

    /// The volumes that are selected, or [have traces](Names::has_traces) of the mirror. One that is lost or has no leader
    /// is a failure in the list.
    async fn volumes(&self) -> Result<Vec<Result<Volume, Obstacle>>, Obstacle>;
    /// Creates the volume of a member, or grows it.
    async fn provide(&self, member: &Member, volume: Option<&Volume>) -> Result<(), Obstacle>;
    /// The pods or hosts that use a volume, without the servers of services.
    async fn users(&self, volume: &Volume) -> Result<Vec<String>, Obstacle>;
    /// Attaches the volume to this holder, which fences all others. Returns its epoch.
    async fn hold(&self, volume: &Volume, holder: &str) -> Result<u64, Obstacle>;
    /// Ends the reservation of the volume, and with an epoch, that attachment.
    async fn release(&self, volume: &Volume, epoch: Option<u64>) -> Result<(), Obstacle>;
    /// Takes snapshots of one instant, or returns those that have the name.
    async fn snapshot(&self, volumes: &[&Volume], name: &str) -> Result<Vec<Snapshot>, Obstacle>;
    async fn delete_snapshot(&self, volume: &Volume, snapshot: &Snapshot) -> Result<(), Obstacle>;
    /// The size of the slots that were written since the base, or of all that have data.
    async fn changed_bytes(&self, volume: &Volume, base: Option<&Snapshot>, to: &Snapshot) -> Result<u64, Obstacle>;

    /// As in [`Journal`](crate::Journal), like the next three.
    async fn last_record(&self) -> Result<Option<Record>, Obstacle>;
    async fn append(&self, last: Option<&Record>, state: State) -> Result<(), Obstacle>;
    async fn hints(&self) -> Result<Vec<Hint>, Obstacle>;
    async fn set_hints(&self, points: &[PointId]) -> Result<(), Obstacle>;
    async fn delete_backup(&self, stored: Stored) -> Result<(), Obstacle>;

    /// Succeeds once the job is complete, like [`Site::download`]. Either may instead report that it goes on.
    async fn upload(&self, job: Upload<'_>) -> Result<(), Obstacle>;
    async fn download(&self, job: Download<'_>) -> Result<(), Obstacle>;
    /// Whether a mover still knows the download of the volume's present epoch, with its progress.
    async fn is_downloading(&self, volume: &Volume) -> Result<bool, Obstacle>;
}
