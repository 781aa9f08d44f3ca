//! [`ServiceVolume`]: the volume of a claim of a service, with the way to its storage cluster.

use std::sync::Arc;

use holdfast_backup_mirror::is_passing_snapshot;
use holdfast_crds::names::{CSI_DRIVER, SERVED, condition};
use holdfast_crds::{Service, Volume};
use holdfast_reasons::{Obstacle, Reason};
use holdfast_wire_api::cluster_client::{CallError, Client};
use holdfast_wire_api::{calls, v1};
use k8s_openapi::api::core::v1::PersistentVolume;
use kube::runtime::reflector::ObjectRef;
use tonic::Code;

use super::change::Change;
use super::owner::Owner;
use crate::conditions::Conditions;
use crate::context::Context;
use crate::recorded;

pub struct ServiceVolume {
    pub object: Arc<Volume>,
    pub client: Client,
    /// With its holder.
    pub volume: v1::Volume,
}

impl ServiceVolume {
    pub async fn of_disk(
        context: &Context,
        disk: &PersistentVolume,
        service: Service,
    ) -> Result<ServiceVolume, Obstacle> {
        let unsuitable = || {
            let message = "the volume of its claim is not made for it: delete this object and its claims, and give a \
                           StorageClass of Holdfast, of the same StorageCluster";
            Obstacle::new(Reason::InvalidSpec, message)
        };
        let source = disk.spec.as_ref().and_then(|spec| spec.csi.as_ref()).filter(|source| source.driver == CSI_DRIVER);
        let found = ServiceVolume::named(context, &source.ok_or_else(unsuitable)?.volume_handle).await?;
        if crate::volume::plan::service_of(&found.volume) == Some(service) { Ok(found) } else { Err(unsuitable()) }
    }

    /// `name`: that of its Volume.
    pub async fn named(context: &Context, name: &str) -> Result<ServiceVolume, Obstacle> {
        let not_ready =
            |cause: &dyn std::fmt::Display| Obstacle::new(Reason::ClusterNotReady, format!("volume {name}: {cause}"));
        let object = context.volumes.get().and_then(|volumes| volumes.get(&ObjectRef::new(name)));
        let object = object.ok_or_else(|| not_ready(&"its Volume object does not exist"))?;
        let running = context.running(&object.spec.cluster_ref).filter(|running| !running.paused);
        let client = running.ok_or_else(|| not_ready(&"its StorageCluster is not ready, or is paused"))?.client;
        let id = object.status.as_ref().and_then(|status| status.volume_id.as_deref()).unwrap_or(name);
        let volume = calls::volume(&client, id).await.map_err(|error| not_ready(&error))?;
        let lost = || Obstacle::new(Reason::ClaimLost, format!("the storage cluster no longer has volume {name}"));
        Ok(ServiceVolume { volume: volume.ok_or_else(lost)?, object, client })
    }

    /// Records that this is the owner's volume. Refuses an empty one in place of the recorded one, which is what a restore of
    /// objects without their data leaves.
    pub fn record_for<K: Owner>(&self, owner: &K) -> Result<Option<Change>, Obstacle> {
        let name = &self.volume.name;
        let is_mirrored = self.volume.snapshots.iter().any(|snapshot| is_passing_snapshot(&snapshot.name));
        let has_data = self.object.spec.source.is_some() || is_mirrored || self.volume.is_held_by_mirror();
        match recorded::recover(owner, SERVED) {
            Some(former) if former == name => Ok(None),
            Some(former) if !has_data => {
                let cause = format_args!(
                    "it had volume {former}, and its claim has a new one. If that has its data, remove the annotation \
                     {SERVED}. If it is empty"
                );
                Err(K::obstacle(Reason::ClaimLost, cause))
            }
            _ => Ok(Some(Change::merge(owner, recorded::patch(owner, SERVED, name)))),
        }
    }

    pub fn note_health(&self, conditions: &mut Conditions) {
        if self.volume.health() == v1::VolumeHealth::Degraded {
            let message =
                format!("a replica is missing or behind; see: kubectl holdfast explain volume {}", self.volume.name);
            conditions.set(condition::DEGRADED, true, Reason::Degraded, message);
        }
    }

    pub fn port(&self) -> Result<u16, Obstacle> {
        let no_port = || Obstacle::new(Reason::ServerFailed, format!("volume {} has no port", self.volume.name));
        holdfast_service_names::port_of(&self.volume.labels).ok_or_else(no_port)
    }

    /// Why a call of its server has failed.
    pub fn unserved(&self, error: &CallError) -> Obstacle {
        if error.code() == Code::InvalidArgument {
            return Obstacle::new(Reason::InvalidSpec, error);
        }
        if self.volume.is_held_by_mirror() {
            return Obstacle::new(
                Reason::NoServer,
                "a mirror holds its volume, so it is served once this site is primary",
            );
        }
        let has_failed = self.volume.unserved.as_ref().is_some_and(|reason| reason.code == Reason::ServerFailed.code());
        let reason = if has_failed { Reason::ServerFailed } else { Reason::NoServer };
        Obstacle::new(reason, format!("{error}; see: kubectl holdfast explain volume {}", self.volume.name))
    }
}
