//! Fences the volumes that users may have written to, and keeps what the primary lacks of them.

use holdfast_backup_repository::BackupId;
use holdfast_reasons::{Obstacle, Reason};
use holdfast_types::units::format_size;

use super::{Next, Step, Stepped, all};
use crate::bugs;
use crate::local::{Hold, Local};
use crate::names::{Purpose, diverged_backup};
use crate::record::{Record, State};
use crate::report::{Divergence, Report};
use crate::site::{Site, Snapshot};

/// Which fenced volumes may be overwritten.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Parking {
    None,
    /// All, if none has diverged.
    Unchanged,
    All,
}

impl<S: Site> Step<'_, S> {
    /// The volumes that have to be examined before the site can follow.
    pub(super) fn unexamined(&self, state: &State) -> Vec<&Local> {
        self.locals.iter().filter(|local| local.is_exposed() || local.is_abandoned(state)).collect()
    }

    /// Undoes the downloads that the primary has abandoned with their bases, so that these bases are examined. Returns
    /// whether there were any.
    pub(super) async fn undo_abandoned_downloads(&self, state: &State) -> Result<bool, Obstacle> {
        let undo = |local| Some(self.roll_back(local, Local::abandoned_base(local, state)?));
        Ok(!all(self.locals.iter().filter_map(undo)).await?.is_empty())
    }

    /// Fences a former primary of which some volume is unavailable or foreign. The volumes are examined once none is.
    pub(super) async fn fence_if_superseded(&self) -> Result<(), Obstacle> {
        let is_open = |local: &&Local| local.hold == Hold::Open && local.is_exposed();
        let open: Vec<&Local> = self.locals.iter().filter(is_open).collect();
        if !open.is_empty()
            && let Some(Record { state, .. }) = self.site.last_record().await?
            && !self.owns(&state)
            && !self.is_forced(&state)
        {
            self.fence(&open, &state, None).await?;
        }
        Ok(())
    }

    /// Is done if the volumes stay fenced and have not diverged. Fails with [`Reason::Diverged`] if they have.
    pub(super) async fn examine(
        &self,
        locals: &[&Local],
        state: &State,
        parking: Parking,
        report: &mut Report,
    ) -> Stepped {
        let Some(stamp) = self.fence(locals, state, None).await? else { return Ok(Next::Again) };
        if locals.iter().any(|local| local.doubtful_point().is_some()) {
            return all(locals.iter().map(|local| self.delete(local, Vec::from_iter(local.doubtful_point()))))
                .await
                .map(|_| Next::Again);
        }
        let changes = all(locals.iter().map(|local| self.changed_bytes(local, state))).await?;
        for (local, bytes) in locals.iter().zip(&changes) {
            report.diverged.extend(bytes.map(|bytes| Divergence { member: local.name().to_owned(), bytes }));
        }
        if !report.diverged.is_empty() {
            // Also the members without a change, so that the snapshots together show one instant.
            let purpose = Purpose::Diverged { stamp };
            let kept: Option<Vec<&Snapshot>> = locals.iter().map(|local| local.snapshot(purpose)).collect();
            let Some(kept) = kept else {
                return all(locals.iter().map(|local| self.snapshot(local, purpose))).await.map(|_| Next::Again);
            };
            all(locals.iter().zip(kept).map(|(local, kept)| self.back_up_diverged(local, kept, state, stamp))).await?;
            if parking != Parking::All {
                return Err(diverged(report, &self.site.names().snapshot(purpose)));
            }
        }
        if parking == Parking::None {
            return Ok(Next::Done);
        }
        all(locals.iter().zip(&changes).map(|(local, bytes)| self.park(local, state, bytes.is_some()))).await?;
        Ok(Next::Again)
    }

    async fn back_up_diverged(
        &self,
        local: &Local,
        kept: &Snapshot,
        state: &State,
        stamp: BackupId,
    ) -> Result<(), Obstacle> {
        match self.upload(local, kept, state, diverged_backup(stamp, local.name())).await {
            // A person has deleted the backup, or the disks have lost a part. What is left is in the snapshot.
            Err(failure) if matches!(failure.reason, Reason::BackupGone | Reason::SourceDamaged) => Ok(()),
            result => result,
        }
    }

    /// `None`: the primary has all that the volume has.
    async fn changed_bytes(&self, local: &Local, state: &State) -> Result<Option<u64>, Obstacle> {
        let probe = self.snapshot(local, Purpose::Probe { epoch: local.volume.epoch }).await?;
        let is_outdated =
            |(purpose, snapshot): &&(Purpose, Snapshot)| matches!(purpose, Purpose::Probe { .. }) && *snapshot != probe;
        let outdated: Vec<&Snapshot> =
            local.snapshots.iter().filter(is_outdated).map(|(_, snapshot)| snapshot).collect();
        self.delete(local, outdated).await?;
        let base = local.shared_point(state).map(|(_, snapshot)| snapshot);
        let bytes = self.site.changed_bytes(&local.volume, base, &probe).await?;
        let has_diverged = bytes > 0 || base.is_none() || local.is_torn();
        Ok((has_diverged && !bugs::DIVERGENCE_OVERWRITTEN.is_planted()).then_some(bytes))
    }

    async fn park(&self, local: &Local, state: &State, has_diverged: bool) -> Result<(), Obstacle> {
        let base = local.shared_point(state).map(|(id, _)| id);
        // The probe of a volume that has diverged stays, and shows that the volume equals none of its points.
        if !has_diverged {
            self.keep_only(local, state, base.as_slice()).await?;
            let probe = self.snapshot(local, Purpose::Probe { epoch: local.volume.epoch }).await?;
            self.site.delete_snapshot(&local.volume, &probe).await?;
        }
        self.hold(local, local.volume.epoch, None).await.map(drop)
    }
}

fn diverged(report: &Report, snapshot: &str) -> Obstacle {
    let members: Vec<&str> = report.diverged.iter().map(|divergence| divergence.member.as_str()).collect();
    let bytes = format_size(report.diverged.iter().map(|divergence| divergence.bytes).sum());
    let message = format!(
        "up to {bytes} of {} are at this site and not at the primary; the volumes are fenced, and kept as the \
         snapshot {snapshot} and as backups",
        members.join(", ")
    );
    Obstacle::new(Reason::Diverged, message)
}
