//! The part of `apply` that starts and cancels moves, and sets what the balancer follows.

use crate::apply::{Applied, Outcome, Refusal, changed};
use crate::bugs;
use crate::catalogue::{Catalogue, VolumeState};
use crate::command::{MoveReplica, NewReplica, SetDiskClass, SetVolumePolicy};
use crate::spec::{BalanceSettings, MOVES_MAX};

impl Catalogue {
    pub(crate) fn move_replica(
        &mut self,
        command: &MoveReplica,
        safe: impl Fn(&Catalogue) -> Result<(), Refusal>,
    ) -> Applied {
        let safe = |catalogue: &Catalogue| {
            if catalogue.moves().count() >= MOVES_MAX {
                return Err(Refusal::Limit { what: "moves in progress", max: MOVES_MAX });
            }
            safe(catalogue)
        };
        let outcome = self.replace_replica(&command.replacement(), safe)?;
        if outcome == Outcome::Applied
            && let Some((Some(replacement), _)) = self.replacement_mut(command.volume)
        {
            replacement.goal = Some(command.goal);
        }
        Ok(outcome)
    }

    /// The new replica may have a vote by now, so it stays until the group has answered.
    pub(crate) fn cancel_move(&mut self, command: &NewReplica) -> Applied {
        if self.incoming_mut(command.volume, command.replica).is_none() {
            return Ok(Outcome::Unchanged);
        }
        let is_at_limit = self.replacements().filter(|placement| placement.is_cancelling()).count() >= 2 * MOVES_MAX;
        let Some((Some(replacement), generation)) = self.replacement_mut(command.volume) else {
            unreachable!("an incoming replica belongs to a replacement");
        };
        if replacement.is_cancelling {
            return Ok(Outcome::Unchanged);
        }
        if is_at_limit {
            return Err(Refusal::Limit { what: "moves that are being cancelled", max: 2 * MOVES_MAX });
        }
        replacement.is_cancelling = true;
        *generation += 1;
        if bugs::BURIED_BEFORE_CONFIRMATION.is_planted() {
            return self.move_cancelled(command);
        }
        Ok(Outcome::Applied)
    }

    pub(crate) fn move_cancelled(&mut self, command: &NewReplica) -> Applied {
        let placement = self.placement(command.volume).filter(|placement| placement.is_cancelling());
        let size_bytes = placement.as_ref().map_or(0, |placement| placement.size_bytes);
        let target = placement.and_then(|placement| placement.target());
        let Some(target) = target.filter(|target| target.replica == command.replica) else {
            return Ok(Outcome::Unchanged);
        };
        let (replacement, generation) = self.replacement_mut(command.volume).expect("it has a placement");
        *replacement = None;
        *generation += 1;
        let generation = *generation;
        self.bury(command.volume, target, size_bytes, generation);
        Ok(Outcome::Applied)
    }

    pub(crate) fn set_balance(&mut self, settings: BalanceSettings) -> Applied {
        settings.check()?;
        Ok(changed(self.balance.replace(settings) != Some(settings)))
    }

    pub(crate) fn set_disk_class(&mut self, command: &SetDiskClass) -> Applied {
        if !self.disks.contains_key(&command.disk) {
            return Err(Refusal::UnknownDisk { disk: command.disk });
        }
        let former = self.disk_classes.insert(command.disk, command.class.clone());
        if former.is_none() && self.taken_volumes() > self.volumes_max() {
            self.disk_classes.remove(&command.disk);
            return Err(Refusal::Limit { what: "volumes", max: self.volumes_max() });
        }
        Ok(changed(former.as_ref() != Some(&command.class)))
    }

    pub(crate) fn set_volume_policy(&mut self, command: &SetVolumePolicy) -> Applied {
        command.policy.check()?;
        let former = self.volumes.get(&command.volume).ok_or(Refusal::UnknownVolume { volume: command.volume })?;
        if former.state == VolumeState::Deleting {
            return Err(Refusal::Deleting { name: former.name.clone() });
        }
        if former.policy == command.policy {
            return Ok(Outcome::Unchanged);
        }
        self.check_apart_set(command.volume, &command.policy)?;
        let mut volume = former.clone();
        volume.policy = command.policy.clone();
        volume.noted = None;
        volume.updates = volume.updates.saturating_add(1);
        volume.generation += 1;
        self.put_volume(command.volume, volume)
    }
}
