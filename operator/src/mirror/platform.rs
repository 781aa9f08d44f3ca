//! [`Kubernetes`]: a StorageCluster and the mover of a BackupStore as a site of a mirror. I/O.

use holdfast_backup_mirror::{Member, Names, Stored};
use holdfast_backup_site::{Candidate, Platform};
use holdfast_reasons::{Obstacle, Reason};
use holdfast_wire_api::v1;
use holdfast_wire_api::v1::run_job_request::Work;
use kube::Resource as _;

use super::claims::Claims;
use super::standby_claim;
use crate::backup::snapshot;
use crate::backup::source::not_ready;
use crate::backup_store::{access, mover};
use crate::context::{Context, Mover};
use crate::former_hosts;
use crate::keys::Wrapping;
use crate::service::change::StepError;

pub struct Kubernetes<'a> {
    pub claims: Claims<'a>,
    /// Identifiers of the snapshots that the clones of a drill are still to be made of.
    pub needed_snapshots: Vec<String>,
}

impl Kubernetes<'_> {
    fn context(&self) -> &Context {
        self.claims.sources.context
    }

    fn mover(&self) -> Result<Mover, Obstacle> {
        let store = &self.claims.mirror.spec.store;
        access::check_allowed(self.context(), store, self.claims.sources.namespace, true)?;
        mover::of(self.context(), store)
    }

    /// For jobs, one kind of which needs no store.
    fn running_mover(&self) -> Result<Mover, Obstacle> {
        let running = self.context().shared().running_movers.get(&self.claims.mirror.spec.store).cloned();
        self.mover().or_else(|failure| running.ok_or(failure))
    }
}

impl Platform for Kubernetes<'_> {
    fn unix_ms(&self) -> u64 {
        self.context().now().as_millisecond().unsigned_abs()
    }

    fn random(&self) -> u64 {
        (self.context().random)()
    }

    async fn candidates(&self, names: &Names) -> Result<Vec<Result<Candidate, Obstacle>>, Obstacle> {
        self.claims.candidates(names).await
    }

    async fn provide(&self, member: &Member, volume: Option<&v1::Volume>) -> Result<(), Obstacle> {
        let name = &member.name;
        let message = match standby_claim::request(&self.claims, member, volume.is_some()).await {
            Ok(()) => format!(
                "the claim {name} is being {}; if it stays, run: kubectl holdfast explain pvc {}/{name}",
                if volume.is_some() { "grown" } else { "created" },
                self.claims.sources.namespace
            ),
            Err(StepError::Kubernetes(error)) => format!("the claim {name}: {error}"),
            Err(StepError::Obstacle(obstacle)) => return Err(obstacle),
        };
        Err(Obstacle::new(Reason::ClaimPending, message))
    }

    async fn users(&self, member: &str, volume: &v1::Volume) -> Result<Vec<String>, Obstacle> {
        let pods = self.claims.sources.pods(member).await?;
        let node =
            |attachment: v1::Attachment| format!("the node {}, which has not detached it yet", attachment.holder);
        Ok(if pods.is_empty() { volume.holders().into_iter().map(node).collect() } else { pods })
    }

    /// A node that is not reached changes nothing later: the admissions of a share are part of its mirrored data.
    async fn end_mounts(&self, share: &v1::Volume) -> Result<(), Obstacle> {
        let nodes = former_hosts::attached_hosts(self.context(), &share.volume_id).await.map_err(not_ready)?;
        former_hosts::drop_on(self.context(), &self.claims.sources.cluster, &share.volume_id, &nodes).await;
        Ok(())
    }

    async fn snapshot(&self, volumes: &[v1::Volume], name: &str) -> Result<Vec<v1::Snapshot>, Obstacle> {
        let Claims { sources, mirror, .. } = &self.claims;
        let desired = mirror.spec.consistency;
        let (snapshots, lack) = snapshot::take_flushed(sources, volumes, name, desired).await?;
        if let Some((_, why)) = lack {
            let message = format!("a point lacks the consistency {desired:?}: {why}");
            self.context().warn(&mirror.object_ref(&()), Reason::NotFlushed, "Snapshot", &message).await;
        }
        Ok(snapshots)
    }

    fn needs_snapshot(&self, snapshot_id: &str) -> bool {
        self.needed_snapshots.iter().any(|needed| needed == snapshot_id)
    }

    async fn volume_key(&self, volume: &v1::Volume) -> Result<Vec<u8>, Obstacle> {
        Wrapping { context: self.context(), cluster: &self.claims.sources.cluster }.field_of(volume).await
    }

    async fn get_mirror(&self, request: v1::GetMirrorRequest) -> Result<v1::GetMirrorResponse, Obstacle> {
        let Mover { mut client, store_id, .. } = self.mover()?;
        Ok(client.get_mirror(v1::GetMirrorRequest { store_id, ..request }).await.map_err(mover::obstacle)?.into_inner())
    }

    async fn append_mirror(&self, request: v1::AppendMirrorRequest) -> Result<(), Obstacle> {
        let Mover { mut client, store_id, .. } = self.mover()?;
        client.append_mirror(v1::AppendMirrorRequest { store_id, ..request }).await.map(drop).map_err(mover::obstacle)
    }

    async fn set_mirror_hints(&self, request: v1::SetMirrorHintsRequest) -> Result<(), Obstacle> {
        let Mover { mut client, store_id, .. } = self.mover()?;
        client
            .set_mirror_hints(v1::SetMirrorHintsRequest { store_id, ..request })
            .await
            .map(drop)
            .map_err(mover::obstacle)
    }

    async fn delete_backup(&self, Stored { line, backup }: Stored) -> Result<(), Obstacle> {
        self.mover()?.delete(&line.to_string(), &backup.to_string()).await
    }

    async fn run(
        &self,
        name: &str,
        work: impl Future<Output = Result<Work, Obstacle>>,
    ) -> Result<v1::RunJobResponse, Obstacle> {
        let state = self.running_mover()?.run(name, work).await?;
        mover::failure(&state).map_or(Ok(state), Err)
    }

    async fn knows_job(&self, name: &str) -> Result<bool, Obstacle> {
        self.running_mover()?.knows_job(name).await
    }
}
