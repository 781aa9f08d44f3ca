//! Makes the volumes of a standby equal a point.

use std::slice;

use holdfast_reasons::{Obstacle, Reason};

use super::{Next, Step, Stepped, all, stored};
use crate::bugs;
use crate::local::{Hold, Local, complete_points};
use crate::names::{JobKind, PointId, Purpose, WRITER};
use crate::record::{Member, Point, State};
use crate::site::{Download, Site, Snapshot};

/// The volume is attached to the mover.
struct Grant {
    epoch: u64,
    /// The content at the beginning of that epoch.
    before: Snapshot,
}

impl<S: Site> Step<'_, S> {
    /// Is done when every member of the point equals it. None of them may be exposed.
    pub(super) async fn reach(&self, state: &State, point: &Point) -> Stepped {
        self.check_names(point)?;
        let provided = all(point.members.iter().map(|member| self.provide(member))).await?;
        let Some(locals) = provided.into_iter().collect::<Option<Vec<&Local>>>() else { return Ok(Next::Again) };
        if locals.iter().all(|local| local.resting_point() == Some(point.id)) {
            if locals.iter().any(|local| local.points().count() > 1) {
                self.site.set_hints(&[point.id]).await?;
                all(locals.iter().map(|local| self.keep_only(local, state, slice::from_ref(&point.id)))).await?;
            }
            return Ok(Next::Done);
        }
        if locals.iter().any(|local| local.point(point.id).is_none())
            && locals.iter().all(|local| local.hold != Hold::Writing(point.id))
        {
            let hints: Vec<PointId> = complete_points(&self.locals).pop().into_iter().chain([point.id]).collect();
            self.site.set_hints(&hints).await?;
        }
        let purpose = Purpose::Point { id: point.id, members: locals.len() };
        all(locals.iter().map(|local| self.converge(local, point.id, Some((state, purpose))))).await?;
        Ok(Next::Again)
    }

    /// Makes a volume equal one of its own snapshots, without the store.
    pub(super) async fn roll_back(&self, local: &Local, point: PointId) -> Result<(), Obstacle> {
        self.converge(local, point, None).await
    }

    /// Refuses a point if a volume that has nothing to do with the mirror has the name of a member.
    pub(super) fn check_names(&self, point: &Point) -> Result<(), Obstacle> {
        let mut locals = point.members.iter().filter_map(|member| self.local(&member.name));
        locals.find(|local| local.is_stranger()).map_or(Ok(()), |local| {
            let message =
                format!("{} exists at this site and may have data, so the mirror does not write to it", local.name());
            Err(Obstacle::new(Reason::NameTaken, message))
        })
    }

    /// Parks the new volumes that wait for the mirror, so that their claims are bound before a point has them.
    pub(super) async fn park_reserved(&self) -> Result<bool, Obstacle> {
        let reserved = self.locals.iter().filter(|local| local.volume.is_reserved && local.volume.is_new);
        Ok(!all(reserved.map(|local| self.hold(local, 0, None))).await?.is_empty())
    }

    /// Returns the volume of a member if it is ready for its data.
    async fn provide(&self, member: &Member) -> Result<Option<&Local>, Obstacle> {
        let Some(local) = self.local(&member.name) else { return self.site.provide(member, None).await.map(|()| None) };
        let name = &member.name;
        let here = &local.volume.member;
        let unfit = |why: String| {
            Err(Obstacle::new(
                Reason::StandbyUnfit,
                format!("{name} {why}; delete it, and the mirror creates it again"),
            ))
        };
        if here.logical_block_bytes != member.logical_block_bytes {
            let here = here.logical_block_bytes;
            let there = member.logical_block_bytes;
            return unfit(format!("has logical blocks of {here} bytes here, and of {there} bytes at the primary"));
        }
        if member.is_encrypted && !here.is_encrypted {
            return unfit("is encrypted at the primary, and not here".to_owned());
        }
        if here.pool() != member.pool() {
            let kind = |member: &Member| {
                member.pool().map_or("a plain volume".to_owned(), |pool| format!("one of the pool {pool}"))
            };
            return unfit(format!("is {} here, and {} at the primary", kind(here), kind(member)));
        }
        // What the user of a raw device has written must never be mounted.
        if let Some((here, there)) = here.claim.as_ref().zip(member.claim.as_ref())
            && here.volume_mode != there.volume_mode
        {
            return unfit(format!(
                "has the volume mode {} here, and {} at the primary",
                here.volume_mode, there.volume_mode
            ));
        }
        if !local.is_standby() {
            assert!(local.volume.is_new, "volumes that may have data are examined first");
            return self.hold(local, 0, None).await.map(|_| None);
        }
        if here.size_bytes < member.size_bytes {
            return self.site.provide(member, Some(&local.volume)).await.map(|()| None);
        }
        Ok(Some(local))
    }

    /// `source`: the journal and the snapshot that is to be taken. It is not needed for a point that the volume has.
    async fn converge(
        &self,
        local: &Local,
        target: PointId,
        source: Option<(&State, Purpose)>,
    ) -> Result<(), Obstacle> {
        assert!(local.is_standby());
        if local.resting_point() == Some(target) {
            return Ok(());
        }
        let source = source.filter(|_| local.point(target).is_none());
        let base = local.points().rfind(|(id, _)| source.is_some() || *id == target);
        assert!(base.is_some() || source.is_some(), "a volume goes back only to a point that it has");
        let Grant { epoch, before } = match source {
            Some(_) => self.grant(local, target, JobKind::Fetch).await?,
            None => self.grant_rollback(local, target).await?,
        };
        let job = Download {
            volume: &local.volume,
            epoch,
            before: &before,
            base: base.map(|(_, snapshot)| snapshot),
            base_backup: base.map(|(id, _)| id.backup(local.name())),
            from: source.map(|(state, _)| stored(state, target, local.name())),
            is_clearing: false,
        };
        self.site.download(job).await?;
        let epoch = self.hold(local, epoch, None).await?;
        if let Some((_, purpose)) = source {
            self.snapshot(local, purpose).await?;
            self.attach(local, &self.site.names().holder(epoch, None), epoch).await?;
        }
        // The last whole point stays until the site has this one whole. A rollback leaves all older ones: its point may never
        // have been committed, and the store may have lost the one that was.
        let whole = complete_points(&self.locals).pop();
        let is_outdated = |id| source.is_some() && id < target && Some(id) != whole;
        let others = local.points().filter(|(id, _)| *id > target || is_outdated(*id));
        let others: Vec<&Snapshot> = others.map(|(_, snapshot)| snapshot).collect();
        self.delete(local, others).await?;
        self.site.delete_snapshot(&local.volume, &before).await
    }

    /// First discards the half point, and deletes later ones that other members lack, so that the rollback can use their
    /// space: the disks may be full.
    async fn grant_rollback(&self, local: &Local, target: PointId) -> Result<Grant, Obstacle> {
        if let Some(running) = self.running(local, target, JobKind::Rollback).await? {
            return Ok(running);
        }
        let Grant { epoch, before } = self.grant(local, target, JobKind::Clear).await?;
        let clearing = Download {
            volume: &local.volume,
            epoch,
            before: &before,
            base: local.point(target),
            base_backup: None,
            from: None,
            is_clearing: true,
        };
        if !bugs::ROLLBACK_KEEPS_HALF_POINT.is_planted() {
            self.site.download(clearing).await?;
        }
        let epoch = self.hold(local, epoch, None).await? + 1;
        let cleared = self.snapshot(local, Purpose::Work { epoch, target, job: JobKind::Rollback }).await?;
        let whole = complete_points(&self.locals);
        let incomplete = local.points().filter(|(id, _)| *id > target && !whole.contains(id));
        self.delete(local, incomplete.map(|(_, snapshot)| snapshot).chain([&before]).collect()).await?;
        Ok(Grant { epoch: self.attach(local, WRITER, epoch).await?, before: cleared })
    }

    /// Gives the volume to the mover, which fences all earlier jobs.
    async fn grant(&self, local: &Local, target: PointId, job: JobKind) -> Result<Grant, Obstacle> {
        if let Some(running) = self.running(local, target, job).await? {
            return Ok(running);
        }
        let mut epoch = local.volume.epoch;
        if local.hold != Hold::Parked {
            if bugs::FORMER_DOWNLOAD_NOT_FENCED.is_planted() {
                epoch -= 1;
            } else {
                epoch = self.hold(local, epoch, None).await?;
            }
        }
        let before = self.snapshot(local, Purpose::Work { epoch: epoch + 1, target, job }).await?;
        let former: Vec<&Snapshot> = local.passing().filter(|snapshot| **snapshot != before).collect();
        self.delete(local, former).await?;
        Ok(Grant { epoch: self.attach(local, WRITER, epoch + 1).await?, before })
    }

    /// The grant of this job, if the mover still knows it.
    async fn running(&self, local: &Local, target: PointId, job: JobKind) -> Result<Option<Grant>, Obstacle> {
        let epoch = local.volume.epoch;
        if let Some(before) = local.snapshot(Purpose::Work { epoch, target, job })
            && local.hold == Hold::Writing(target)
            && self.site.is_downloading(&local.volume).await?
        {
            return Ok(Some(Grant { epoch, before: before.clone() }));
        }
        Ok(None)
    }
}
