//! Creates and deletes the backups of a schedule. I/O.

use holdfast_crds::{ClaimProtection, VolumeBackup};
use holdfast_types::reason::Reason;
use kube::ResourceExt as _;
use kube::api::{Api, DeleteParams, PostParams};

use super::protection::Observed;
use super::restore_test::Tests;
use super::retention::{self, Owner};
use crate::apply;
use crate::conditions::Obstacle;
use crate::context::{Context, Mover, cached};

pub struct Changes<'a> {
    pub context: &'a Context,
    pub mover: &'a Mover,
    pub observed: &'a Observed<'a>,
    pub tests: &'a Tests,
    pub objects: Api<VolumeBackup>,
}

impl Changes<'_> {
    pub async fn create(&self, backup: &VolumeBackup) -> Result<(), Obstacle> {
        match self.objects.create(&PostParams::default(), backup).await {
            Err(error) if !apply::is_conflict(&error) => Err(Obstacle::new(Reason::StoreNotReady, error)),
            _ => Ok(()),
        }
    }

    /// Deletes only the object. A run that it has begun is cancelled by a check of the store, unless it is complete.
    pub async fn give_up(&self, backup: &VolumeBackup) -> Result<(), Obstacle> {
        let deleted = self.objects.delete(&backup.name_any(), &DeleteParams::default()).await.map(drop);
        apply::ignore_missing(deleted).map_err(Obstacle::of(Reason::StoreNotReady))
    }

    /// Deletes a backup with its object, unless it is being read.
    pub async fn delete(&self, line: &str, id: &str) -> Result<(), Obstacle> {
        if is_being_restored(self.context, id) || self.tests.uses(id) {
            return Ok(());
        }
        self.mover.delete(line, id).await?;
        for object in self.observed.backups.iter().filter(|object| object.backup_id() == Some(id)) {
            self.give_up(object).await?;
        }
        Ok(())
    }

    /// Applies the retention once after each complete backup, and so not at all while backups fail.
    pub async fn prune(&self, claims: &mut [ClaimProtection]) -> Result<(), Obstacle> {
        let Changes { context, mover, observed, .. } = self;
        let line_of = |claim: &ClaimProtection| {
            let newest = observed.newest(&claim.name).filter(|_| claim.pruned_after != claim.last_backup)?;
            newest.status.as_ref().filter(|_| observed.is_whole(newest))?.line.as_deref()
        };
        let due: Vec<_> = claims.iter_mut().filter_map(|claim| Some((line_of(claim)?, claim))).collect();
        let has_groups = observed.backups.iter().any(|backup| backup.spec.group.is_some());
        let lines =
            if has_groups && !due.is_empty() { observed.lines() } else { due.iter().map(|(line, _)| *line).collect() };
        let (mut listed, mut failure) = (Vec::new(), None);
        for line in lines {
            match mover.list(line).await {
                Ok(backups) => listed.extend(backups),
                // Whole groups would seem incomplete.
                Err(obstacle) if has_groups => return Err(obstacle),
                Err(obstacle) => failure = Some(obstacle),
            }
        }
        let schedule = observed.schedule;
        let cluster_id =
            context.cluster(&mover.cluster).and_then(|cluster| cluster.status.as_ref()?.cluster_id.clone());
        let (namespace, name) = (schedule.namespace().unwrap_or_default(), schedule.name_any());
        let owner = Owner { cluster_id: &cluster_id.unwrap_or_default(), namespace: &namespace, schedule: &name };
        let store = context.store(&schedule.spec.store);
        let damaged = store.and_then(|store| Some(store.status.as_ref()?.damaged_backups.clone())).unwrap_or_default();
        for (line, claim) in due {
            let rules = (&schedule.spec.keep, observed.times.zone);
            let mut is_pruned = listed.iter().any(|backup| backup.line == line);
            for id in retention::expired(&listed, &owner, (line, &claim.name), rules, &damaged) {
                if let Err(obstacle) = self.delete(line, id).await {
                    (is_pruned, failure) = (false, Some(obstacle));
                    break;
                }
            }
            if is_pruned {
                claim.pruned_after.clone_from(&claim.last_backup);
            }
        }
        failure.map_or(Ok(()), Err)
    }
}

fn is_being_restored(context: &Context, id: &str) -> bool {
    cached(&context.volumes).iter().any(|volume| {
        let state = volume.status.as_ref().and_then(|status| status.state.as_deref());
        let source = volume.spec.source.as_ref().and_then(|source| source.backup.as_ref());
        source.is_some_and(|source| source.id == id) && matches!(state, None | Some("Creating" | "Restoring"))
    })
}
