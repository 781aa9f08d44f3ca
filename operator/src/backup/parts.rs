//! Refuses the backup of a part of a store if its group lacks another part.

use holdfast_crds::VolumeBackup;
use holdfast_reasons::{Obstacle, Reason};
use holdfast_service_names::Kind;
use holdfast_wire_api::cluster_client::Client;
use holdfast_wire_api::labels::RESTORE_LABEL;
use holdfast_wire_api::v1;

use super::source::not_ready;
use crate::cluster::storage;
use crate::service::parts::{claim_name, part_of_claim};

/// Must follow the snapshots: a volume that the catalogue does not have after them had no data at their instant.
pub async fn check_group(client: &Client, backup: &VolumeBackup, volume: &v1::Volume) -> Result<(), Obstacle> {
    let Some(own_part) = volume.part() else { return Ok(()) };
    let kind = own_part.kind;
    let claims = match &backup.spec.group {
        Some(group) => &group.claims,
        // It may have had only this part when the backup was requested.
        None if kind == Kind::TableStore => backup.spec.claim.as_slice(),
        None => return Ok(()),
    };
    let Some((store, _)) = backup.spec.claim.as_ref().and_then(|claim| part_of_claim(kind, claim)) else {
        return Ok(());
    };
    let mut volumes = storage::volumes(client, false).await.map_err(not_ready)?;
    volumes.retain(|other| other.state() == v1::VolumeState::Ready && !other.labels.contains_key(RESTORE_LABEL));
    for part in volumes.iter().filter_map(v1::Volume::part).filter(|part| part.is_sibling(own_part)) {
        let claim = claim_name(kind, store, part.number.into());
        if !claims.contains(&claim) {
            let message = format!(
                "its store also has the claim {claim}, which must be in its group; a VolumeBackupSchedule makes backups of all claims"
            );
            return Err(Obstacle::new(Reason::InvalidSource, message));
        }
    }
    Ok(())
}
