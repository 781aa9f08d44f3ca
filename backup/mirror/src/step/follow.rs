//! What a site does that is not the owner: it follows, takes over, or is fenced.

use holdfast_types::reason::Reason;

use super::examine::Parking;
use super::{Next, Step, Stepped, all, no_point_here};
use crate::failure::Failure;
use crate::local::{Hold, Local, complete_points};
use crate::names::Purpose;
use crate::record::{Record, State};
use crate::report::Report;
use crate::site::{Role, Site};

impl<S: Site> Step<'_, S> {
    /// Is done when the site has the last point.
    pub(super) async fn follow(&self, Record { state, .. }: &Record, report: &mut Report) -> Stepped {
        let unexamined = self.unexamined(state);
        if !unexamined.is_empty() {
            let parking = if self.intent.resync_after == Some(state.term) { Parking::All } else { Parking::Unchanged };
            return self.examine(&unexamined, state, parking, report).await;
        }
        if self.park_reserved().await? {
            return Ok(Next::Again);
        }
        let last =
            state.point().ok_or_else(|| Failure::new(Reason::NoPoint, "the primary has not completed a point yet"))?;
        // A download that takes longer than the interval must not begin again with each point.
        let whole = complete_points(&self.locals).pop().filter(|id| state.descends_from(*id));
        let is_begun = |id| {
            self.locals.iter().any(|local| local.point(id).is_some() || local.works().any(|(_, target)| target == id))
        };
        let candidates = state.points.iter().filter(|point| Some(point.id) > whole && state.descends_from(point.id));
        let begun = candidates.filter(|point| is_begun(point.id)).max_by_key(|point| point.id);
        if let Some(begun) = begun.filter(|begun| begun.id != last.id) {
            match self.reach(state, begun).await {
                Err(failure) if failure.reason != Reason::Copying => {
                    // What was observed may have changed, so the last point is only begun here.
                    return Step::observe(self.site, self.intent).await?.reach_if_examined(state).await;
                }
                result => return result.map(|_| Next::Again),
            }
        }
        self.reach(state, last).await
    }

    /// Takes over after a release.
    pub(super) async fn promote(&self, record: &Record, report: &mut Report) -> Stepped {
        let state = &record.state;
        let has_released = state.is_released && state.owner == self.site.id();
        let exposed: Vec<&Local> = self.locals.iter().filter(|local| local.is_exposed()).collect();
        let is_standby = self.locals.iter().any(Local::is_standby);
        if !has_released && !is_standby && self.locals.iter().any(|local| !local.volume.is_new) {
            if exposed.is_empty() {
                return Err(other_primary(state, "the volumes here are not mirrored"));
            }
            return match self.examine(&exposed, state, Parking::None, report).await? {
                Next::Done => Err(other_primary(state, "the volumes here are fenced, and have nothing that it lacks")),
                next => Ok(next),
            };
        }
        if !state.is_released && !is_standby {
            return Err(other_primary(state, "this site is no standby of it"));
        }
        match self.follow(record, report).await {
            Ok(Next::Done) => {}
            Err(failure) if failure.reason == Reason::NoPoint => {}
            result => return result,
        }
        if !state.is_released {
            let message = format!("the storage cluster {} is still primary, in term {}", state.owner, state.term);
            return Err(Failure::new(Reason::WaitingForRelease, message));
        }
        self.append(record, state.taken_over(self.site.id(), false)).await
    }

    /// Takes over at once. A site that has writes of its own continues with them, any other from the last point.
    pub(super) async fn force(&self, record: &Record, report: &mut Report) -> Stepped {
        let state = &record.state;
        let (taken, unexamined) = (state.taken_over(self.site.id(), true), self.unexamined(state));
        let is_in_use = unexamined.iter().any(|local| local.hold == Hold::Open && local.has_own_data());
        if (!is_in_use || self.is_taken_apart(state)) && !unexamined.is_empty() {
            let has_probe =
                |local: &Local| local.snapshots.iter().any(|(purpose, _)| matches!(purpose, Purpose::Probe { .. }));
            let has_begun_resync = self.locals.iter().any(|local| local.is_standby() && has_probe(local));
            let is_torn = unexamined.iter().any(|local| local.is_torn()) || self.is_taken_apart(state);
            // A volume that was fenced with a point which the others have not reached does not go with them.
            let whole = complete_points(&self.locals);
            let is_ahead = |local: &&Local| local.points().last().is_some_and(|(id, _)| !whole.contains(&id));
            let is_mixed = has_begun_resync || is_torn || unexamined.iter().any(is_ahead);
            let parking = if is_mixed { Parking::All } else { Parking::Unchanged };
            match self.examine(&unexamined, state, parking, report).await {
                Err(failure) if failure.reason == Reason::Diverged => {}
                result => return result,
            }
        }
        if unexamined.is_empty() {
            let point = state
                .point()
                .ok_or_else(|| Failure::new(Reason::NoPoint, "the primary has never completed a point"))?;
            self.check_names(point)?;
            return self.append(record, taken).await;
        }
        let own = complete_points(&self.locals).pop().map(|id| self.describe(id, &taken));
        self.append(record, taken.continued_from(own)).await
    }

    /// Lets a standby that is forced serve its last whole point. The takeover is written when the store is back.
    pub(super) async fn without_store(&self, failure: Failure) -> Stepped {
        let is_due = self.intent.role == Role::Primary && self.intent.lasting.includes(&failure);
        let Some(term) = self.intent.take_over_after.filter(|_| is_due) else {
            return Err(failure);
        };
        let is_undecided = |local: &Local| local.is_torn() || matches!(local.hold, Hold::Fenced(_) | Hold::Stale);
        if !self.locals.iter().any(Local::is_standby) || self.locals.iter().any(is_undecided) {
            return Err(failure);
        }
        let point = complete_points(&self.locals).pop().ok_or_else(no_point_here)?;
        let members: Vec<&Local> =
            self.locals.iter().filter(|local| local.is_standby() && local.point(point).is_some()).collect();
        // The request is older than what the site has seen since.
        if term < point.term || members.is_empty() {
            return Err(failure);
        }
        if members.iter().all(|local| local.resting_point() == Some(point)) {
            all(members.iter().map(|local| self.release(local))).await?;
        } else {
            all(members.iter().map(|local| self.roll_back(local, point))).await?;
        }
        Ok(Next::Again)
    }

    async fn reach_if_examined(&self, state: &State) -> Stepped {
        match state.point().filter(|_| self.unexamined(state).is_empty()) {
            Some(last) => self.reach(state, last).await,
            None => Ok(Next::Again),
        }
    }
}

fn other_primary(state: &State, consequence: &str) -> Failure {
    let State { owner, term, .. } = state;
    Failure::new(
        Reason::OtherPrimary,
        format!("the storage cluster {owner} has taken the mirror in term {term}; {consequence}"),
    )
}
