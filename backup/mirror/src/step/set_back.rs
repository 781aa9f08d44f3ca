//! An owner that lacks its own last point: its disks were restored from a copy, or it is a copy of the real primary.
//!
//! It no longer counts as the owner. So it is fenced and examined like a former primary, and a person chooses the data.

use holdfast_reasons::{Obstacle, Reason};

use super::examine::Parking;
use super::{Next, Step, Stepped, all};
use crate::bugs;
use crate::local::Local;
use crate::record::{Record, State};
use crate::report::Report;
use crate::site::{Role, Site, Snapshot};

impl<S: Site> Step<'_, S> {
    pub(super) fn is_set_back(&self, state: &State) -> bool {
        let is_owner = state.owner == self.site.id() && !state.is_released;
        let Some(last) = state.point_of_term().filter(|_| is_owner) else { return false };
        let lacks_last = |local: &Local| {
            local.point(last.id).is_none() && (local.is_standby() || local.points().any(|(id, _)| id < last.id))
        };
        last.members.iter().filter_map(|member| self.local(&member.name)).any(lacks_last)
            && !bugs::SET_BACK_IGNORED.is_planted()
    }

    /// Once the site has the last point again, it is the owner.
    pub(super) async fn recover_from_set_back(&self, record: &Record, report: &mut Report) -> Stepped {
        let state = &record.state;
        // The volumes were observed before the record, which a former process of this site may have committed since.
        if !Step::observe(self.site, self.intent).await?.is_set_back(state) {
            return Ok(Next::Again);
        }
        let exposed: Vec<&Local> = self.locals.iter().filter(|local| local.has_own_data()).collect();
        if exposed.iter().any(|local| !uncommitted_points(local, state).is_empty()) {
            all(exposed.iter().map(|local| self.delete(local, uncommitted_points(local, state)))).await?;
            return Ok(Next::Again);
        }
        if self.is_forced(state) {
            return self.force(record, report).await;
        }
        if self.intent.role == Role::Standby {
            return self.follow(record, report).await;
        }
        if !exposed.is_empty() {
            match self.examine(&exposed, state, Parking::None, report).await {
                Ok(Next::Done) | Err(Obstacle { reason: Reason::Diverged, .. }) => {}
                result => return result,
            }
        }
        let message = "the store has a point of this storage cluster that its volumes lack, so they were restored from an \
                       older copy, or a copy of this cluster runs elsewhere; the volumes are fenced; if another copy \
                       is in use, delete the mirror here and do nothing else";
        Err(Obstacle::new(Reason::SiteSetBack, message))
    }
}

/// Their stamps may lie within the lineage, although the other copy of the site never had their data.
fn uncommitted_points<'a>(local: &'a Local, state: &State) -> Vec<&'a Snapshot> {
    let later_points = local.points().skip(1);
    later_points.filter(|(id, _)| id.term == state.term && state.kept(*id).is_none()).map(|(_, it)| it).collect()
}
