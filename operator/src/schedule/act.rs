//! Creates and deletes the backups of a schedule. I/O.

use holdfast_crds::{ClaimProtection, VolumeBackup};
use holdfast_reasons::{Obstacle, Reason};
use kube::ResourceExt as _;
use kube::api::{Api, DeleteParams, PostParams};

use super::plan::Plan;
use super::protection::Observed;
use super::restore_test::Tests;
use super::retention::{self, Owner};
use crate::apply;
use crate::context::{Context, Mover, cached};

pub struct Changes<'a> {
    pub context: &'a Context,
    pub mover: &'a Mover,
    pub observed: &'a Observed<'a>,
    pub tests: &'a Tests,
    pub objects: Api<VolumeBackup>,
}

impl Changes<'_> {
    /// Goes on after a change that fails, and returns the first failure.
    pub async fn act(&self, plan: &Plan<'_>, claims: &mut [ClaimProtection]) -> Result<(), Obstacle> {
        let schedule = self.observed.schedule;
        let cluster = self.context.cluster(&self.mover.cluster);
        let cluster_id = cluster.and_then(|cluster| cluster.status.as_ref()?.cluster_id.clone()).unwrap_or_default();
        let (namespace, name) = (schedule.namespace().unwrap_or_default(), schedule.name_any());
        let owner = Owner { cluster_id: &cluster_id, namespace: &namespace, schedule: &name };
        let mut result = Ok(());
        for backup in &plan.create {
            result = result.and(self.create(backup).await);
        }
        for failed in &plan.give_up {
            result = result.and(self.give_up(failed).await);
        }
        for former in &plan.delete {
            result = result.and(self.delete_former(former, &owner).await);
        }
        result.and(self.prune(plan, &owner, claims).await)
    }

    /// Any object can be given the label of a schedule, so the store says whose backup it is.
    async fn delete_former(&self, former: &VolumeBackup, owner: &Owner<'_>) -> Result<(), Obstacle> {
        let line = former.status.as_ref().and_then(|status| status.line.as_deref()).unwrap_or_default();
        let id = former.backup_id().unwrap_or_default();
        match self.mover.get(line, id).await {
            Ok(stored) if owner.has(&stored) => self.delete(line, id).await,
            Ok(_) => Ok(()),
            Err(gone) if gone.reason == Reason::BackupGone => self.give_up(former).await,
            Err(obstacle) => Err(obstacle),
        }
    }

    async fn create(&self, backup: &VolumeBackup) -> Result<(), Obstacle> {
        match self.objects.create(&PostParams::default(), backup).await {
            Err(error) if !apply::is_conflict(&error) => Err(Obstacle::new(Reason::StoreNotReady, error)),
            _ => Ok(()),
        }
    }

    /// Deletes only the object. A run that it has begun is cancelled by a check of the store, unless it is complete.
    async fn give_up(&self, backup: &VolumeBackup) -> Result<(), Obstacle> {
        let deleted = self.objects.delete(&backup.name_any(), &DeleteParams::default()).await.map(drop);
        apply::ignore_missing(deleted).map_err(Obstacle::of(Reason::StoreNotReady))
    }

    /// Deletes a backup with its object, unless it is being read.
    async fn delete(&self, line: &str, id: &str) -> Result<(), Obstacle> {
        if is_being_restored(self.context, id) || self.tests.uses(id) {
            return Ok(());
        }
        self.mover.delete(line, id).await?;
        for object in self.observed.backups.iter().filter(|object| object.backup_id() == Some(id)) {
            self.give_up(object).await?;
        }
        Ok(())
    }

    async fn prune(&self, plan: &Plan<'_>, owner: &Owner<'_>, claims: &mut [ClaimProtection]) -> Result<(), Obstacle> {
        let Changes { context, mover, observed, .. } = self;
        let (mut listed, mut failure) = (Vec::new(), None);
        for line in &plan.list {
            match mover.list(line).await {
                Ok(backups) => listed.extend(backups),
                Err(obstacle) if plan.has_groups => return Err(obstacle),
                Err(obstacle) => failure = Some(obstacle),
            }
        }
        let schedule = observed.schedule;
        let store = context.store(&schedule.spec.store);
        let damaged = store.and_then(|store| Some(store.status.as_ref()?.damaged_backups.clone())).unwrap_or_default();
        for claim in claims {
            let Some(&(line, _)) = plan.prune.iter().find(|(_, name)| *name == claim.name) else { continue };
            let rules = (&schedule.spec.keep, observed.times.zone);
            let mut is_pruned = listed.iter().any(|backup| backup.line == line);
            for id in retention::expired(&listed, owner, (line, &claim.name), rules, &damaged) {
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
