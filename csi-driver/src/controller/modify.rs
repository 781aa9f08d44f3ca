//! Changes a volume in use: its number of replicas, their placement and its QoS limits.

use holdfast_crds::{Placement, Spread};
use tonic::Code;

use super::error::ControllerError;
use super::spec::{Limits, Mutable};
use super::{Inner, capacity, outcome, present};
use crate::csi;

impl Inner {
    pub(super) async fn modify(&self, request: csi::ControllerModifyVolumeRequest) -> Result<(), ControllerError> {
        let name = request.volume_id;
        present("volume_id", &name)?;
        let volume = self.must_volume(&name).await?;
        let Mutable { replicas, limits, policy } = Mutable::of(&request.mutable_parameters)?;
        let placement = policy.change(volume.spec.placement.clone());
        let changes_class = placement.disk_class != volume.spec.placement.disk_class;
        // Before anything changes, because the refusal is final.
        if changes_class || replicas.is_some() && replicas != volume.spec.replicas {
            let present = volume.spec.replicas.unwrap_or(self.replicas_default as i32);
            self.check_replica_count(&name, replicas.unwrap_or(present), &placement).await?;
        }
        if limits != Limits::default() {
            let qos = limits.change(volume.spec.qos.clone().unwrap_or_default());
            if volume.spec.qos.as_ref() != Some(&qos) {
                self.objects.set_limits(&name, &qos).await?;
            }
            self.objects.done(&name, |volume| outcome::of_limits(volume, &qos)).await?;
        }
        if placement != volume.spec.placement {
            self.objects.set_placement(&name, &placement).await?;
        }
        if let Some(replicas) = replicas {
            if volume.spec.replicas != Some(replicas) {
                self.objects.set_replicas(&name, replicas).await?;
            }
            self.objects.done(&name, |volume| outcome::of_replicas(volume, replicas)).await?;
        }
        if let Some(class) = placement.requested_class() {
            self.objects.done(&name, |volume| outcome::of_class(volume, class)).await?;
        }
        Ok(())
    }

    /// Refuses immediately, and with a final code, more replicas than there are nodes or zones for them: only an
    /// administrator could add some.
    pub(super) async fn check_replica_count(
        &self,
        name: &str,
        replicas: i32,
        placement: &Placement,
    ) -> Result<(), ControllerError> {
        let class = placement.requested_class().unwrap_or_default();
        let have = capacity::domains(&capacity::of_class(self.cluster.nodes().await?, class), placement.spread);
        if usize::try_from(replicas).is_ok_and(|desired| desired <= have) {
            return Ok(());
        }
        let what = match placement.spread {
            Spread::Node => "storage nodes",
            Spread::Zone => "zones",
        };
        let disks = if class.is_empty() { String::new() } else { format!(" on disks of class {class}") };
        let message =
            format!("{replicas} replicas need as many {what} that accept replicas{disks}, but there are only {have}");
        Err(ControllerError::Refused { name: name.to_owned(), code: Code::InvalidArgument, message })
    }
}
