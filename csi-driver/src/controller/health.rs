//! Health of volumes, as CSI represents it. Pure, from the status of their objects.

use holdfast_crds::Volume;
use holdfast_reasons::Reason;

use crate::csi::VolumeHealthErrorType;
use crate::csi::volume_health::VolumeHealthEntry;

/// What is wrong with a volume; empty if no problem is known.
pub fn of(volume: &Volume) -> Vec<VolumeHealthEntry> {
    let Some(status) = &volume.status else { return vec![] };
    let entry = |status: VolumeHealthErrorType, reason: Reason, message: String| VolumeHealthEntry {
        status: status.into(),
        reason: reason.to_string(),
        message,
    };
    match status.health.as_deref() {
        Some("Degraded") => {
            let ready = status.ready_replicas.as_deref().unwrap_or("not all");
            let bad: Vec<String> = status
                .replicas
                .iter()
                .filter(|replica| replica.state != "Healthy")
                .map(|replica| format!("{} is {}", replica.node, replica.state))
                .collect();
            let message = format!("up-to-date replicas: {ready}; {}", bad.join(", "));
            vec![entry(VolumeHealthErrorType::Degraded, Reason::ReplicasMissing, message)]
        }
        Some("Unavailable") => {
            let message = "no quorum of its replicas answers; requests wait until one does".to_owned();
            vec![entry(VolumeHealthErrorType::Inaccessible, Reason::NoQuorum, message)]
        }
        _ => vec![],
    }
}
