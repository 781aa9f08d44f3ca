//! Plans new volumes.

use holdfast_storage_node_metadata::Outcome;
use holdfast_storage_node_metadata::balance::requests::has_room_for_clone;
use holdfast_storage_node_metadata::catalogue::Member;
use holdfast_storage_node_metadata::command::{Command, CreateVolume, MOVES_VERSION};
use holdfast_storage_node_metadata::planner::{self, PlanError, Wishes};

use super::{DISCONNECTED_AFTER, MetadataGroup, lowest_version, nodes_away_for};
use crate::admin::{AdminReply, NewOrigin, NewVolume};
use crate::core::Core;

impl MetadataGroup {
    pub(super) fn create(&mut self, core: &mut Core, token: u64, new: NewVolume) {
        let catalogue = self.catalogue();
        if let Some((volume, existing)) = catalogue.volume_named(new.name.as_str()) {
            // Each attempt brings another random key. That of the first one stays.
            let is_as_encrypted = new.origin.is_some() || existing.key.is_some() == new.key.is_some();
            let same =
                existing.spec == new.spec && is_as_encrypted && existing.origin == new.origin.map(|new| new.origin);
            let reply = match catalogue.name_being_deleted(&new.name) {
                Some(refusal) => AdminReply::Changed(Outcome::Refused(refusal)),
                None => AdminReply::Exists { volume, same },
            };
            core.effects.admin.push((token, reply));
            return;
        }
        let mut planned = self.plan(core, &new, false);
        let borrows_space = planned.is_err() && self.may_borrow_space(core, &new);
        if borrows_space {
            planned = self.plan(core, &new, true);
        }
        let members = match planned {
            Ok(members) => members,
            Err(error) => return core.effects.admin.push((token, AdminReply::NotPlaced(error))),
        };
        let command = CreateVolume {
            volume: new.volume,
            name: new.name,
            spec: new.spec,
            labels: new.labels,
            origin: new.origin.map(|new| new.origin),
            key: new.key,
            policy: *new.policy,
            borrows_space,
            members,
            planned_at: catalogue.revision(),
        };
        self.change(core, token, &Command::CreateVolume(command));
    }

    fn plan(&self, core: &Core, new: &NewVolume, borrows_space: bool) -> Result<Vec<Member>, PlanError> {
        let catalogue = self.catalogue();
        if let Some(NewOrigin { origin, holders }) = &new.origin {
            return planner::plan_clone(catalogue, &new.spec, origin.volume, holders, borrows_space, &new.replicas);
        }
        let disconnected = &nodes_away_for(catalogue, core, DISCONNECTED_AFTER);
        let wishes = Wishes { policy: &new.policy, preferred: &new.preferred, disconnected, loads: self.loads() };
        planner::plan_volume_with(catalogue, &new.spec, wishes, &new.replicas)
    }

    fn may_borrow_space(&self, core: &Core, new: &NewVolume) -> bool {
        let Some(NewOrigin { origin, .. }) = &new.origin else { return false };
        lowest_version(core) >= MOVES_VERSION
            && has_room_for_clone(self.catalogue(), self.loads(), origin.volume, &new.spec, &new.policy)
    }
}
