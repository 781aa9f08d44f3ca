//! Volumes with two replicas, of which one is declared lost. The other has every acknowledged write, and goes on alone.
//!
//! The removal of the lost replica is recorded first. A volume has one change at a time, so only one of the two can be
//! given up. Then its disk is recorded as failed, which is permanent. From these two facts follows the intent for the
//! survivor. All commands are of the first version, because the version of a node that is lost may be unknown.

use std::collections::BTreeSet;

use holdfast_types::id::{DiskId, VolumeId};

use crate::apply::Refusal;
use crate::availability::takes_part;
use crate::catalogue::{Catalogue, DiskState, Placement, ReplicaLocation, VolumeState};
use crate::command::{Command, ReplaceReplica, SetDiskState, UpdateDisk};
use crate::lint::{self, Finding};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pair {
    pub volume: VolumeId,
    pub survivor: ReplicaLocation,
    pub lost: ReplicaLocation,
}

impl Pair {
    /// `None` unless the catalogue lets the volume go on alone if this disk is declared lost.
    pub fn without_disk(catalogue: &Catalogue, volume: VolumeId, disk: DiskId) -> Option<Pair> {
        catalogue.volumes().get(&volume).filter(|volume| volume.state == VolumeState::Ready)?;
        let placement = catalogue.placement(volume)?;
        let pair = Pair::of(&placement, |member| member.disk == Some(disk))?;
        let can_leave = match &pair.removal(catalogue)[..] {
            [] => true,
            [removal] => lint::check(catalogue, removal).is_ok(),
            commands => catalogue.preview_all(commands.iter().cloned()).is_ok(),
        };
        (can_leave && catalogue.counts(&pair.lost) && takes_part(catalogue, &pair.survivor, &BTreeSet::new()))
            .then_some(pair)
    }

    /// The pair whose survivor has to go on alone now.
    pub(crate) fn given_up(catalogue: &Catalogue, placement: &Placement<'_>) -> Option<Pair> {
        let leaving = placement.surplus()?;
        let pair = Pair::of(placement, |member| member.replica == leaving)?;
        let is_volume = pair.volume != catalogue.metadata_id();
        (is_volume && !catalogue.counts(&pair.lost) && catalogue.counts(&pair.survivor)).then_some(pair)
    }

    fn of(placement: &Placement<'_>, is_lost: impl Fn(&ReplicaLocation) -> bool) -> Option<Pair> {
        match placement.members[..] {
            [lost, survivor] | [survivor, lost] if is_lost(&lost) => {
                Some(Pair { volume: placement.volume, survivor, lost })
            }
            _ => None,
        }
    }

    /// Empty if the lost replica is being removed already. A move is given up first: it cannot end without the lost
    /// replica, and its new one has no vote if the survivor can go on.
    fn removal(&self, catalogue: &Catalogue) -> Vec<Command> {
        let old = Some(self.lost.replica);
        let Some(placement) = catalogue.placement(self.volume).filter(|it| it.surplus() != old) else {
            return Vec::new();
        };
        let planned_at = catalogue.revision();
        let removal = ReplaceReplica { volume: self.volume, old, new: None, planned_at, lost: true, instead_of: None };
        let moving_in = placement.goal().and(placement.target());
        let end_of_move = moving_in.map(|new| ReplaceReplica { old: None, instead_of: Some(new.replica), ..removal });
        end_of_move.into_iter().chain([removal]).map(Command::ReplaceReplica).collect()
    }
}

/// The commands that declare a disk lost, in their order. `pairs`: those whose survivors are able to go on.
///
/// # Errors
/// Another group has no quorum without the disk.
pub fn declare_lost(catalogue: &Catalogue, disk: DiskId, pairs: &[Pair]) -> Result<Vec<Command>, Refusal> {
    let declaration = Command::SetDiskState(SetDiskState { disk, state: DiskState::Failed });
    let Err(mut findings) = lint::check(catalogue, &declaration) else { return Ok(vec![declaration]) };
    let is_current = |pair: &&Pair| Pair::without_disk(catalogue, pair.volume, disk) == Some(**pair);
    let pairs: Vec<&Pair> = pairs.iter().filter(is_current).collect();
    let labels: BTreeSet<String> = pairs.iter().map(|pair| catalogue.volume_label(pair.volume)).collect();
    findings.retain(|finding| !matches!(finding, Finding::LosesQuorum { what, .. } if labels.contains(what)));
    if !findings.is_empty() {
        return Err(Refusal::Unsafe { findings });
    }
    let failure = Command::UpdateDisk(UpdateDisk { disk, capacity_bytes: 0, free_bytes: 0, failed: true });
    Ok(pairs.iter().flat_map(|pair| pair.removal(catalogue)).chain([failure]).collect())
}
