//! What a site does that is not the owner: it follows, takes over, or is fenced.

use holdfast_reasons::{Obstacle, Reason};

use super::examine::Parking;
use super::{Next, Step, Stepped, all, no_point_here};
use crate::local::{Hold, Local, complete_points};
use crate::record::{Record, State};
use crate::report::Report;
use crate::site::{Role, Site};

impl<S: Site> Step<'_, S> {
    /// Is done when the site has the last point.
    pub(super) async fn follow(&self, Record { state, .. }: &Record, report: &mut Report) -> Stepped {
        let unexamined = self.unexamined(state);
        // Fencing needs no mover, so it comes first.
        if unexamined.iter().all(|local| local.hold != Hold::Open) && self.undo_abandoned_downloads(state).await? {
            return Ok(Next::Again);
        }
        if !unexamined.is_empty() {
            let parking = if self.intent.resync_after == Some(state.term) { Parking::All } else { Parking::Unchanged };
            return self.examine(&unexamined, state, parking, report).await;
        }
        if self.park_reserved().await? {
            return Ok(Next::Again);
        }
        let last =
            state.point().ok_or_else(|| Obstacle::new(Reason::NoPoint, "the primary has not completed a point yet"))?;
        // A download that takes longer than the interval must not begin again with each point.
        let whole = complete_points(&self.locals).pop().filter(|id| state.descends_from(*id));
        let is_begun = |id| {
            self.locals.iter().any(|local| local.point(id).is_some() || local.works().any(|(_, target)| target == id))
        };
        let candidates =
            state.points.iter().filter(|point| Some(point.id) > whole && state.members_descend_from(point));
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
                // The role may be left from before the takeover, so a person has to ask for it again.
                Next::Done if state.is_released => Err(other_primary(
                    state,
                    "it has released the mirror since, and this fenced site can take over once it has followed",
                )),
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
            return Err(Obstacle::new(Reason::WaitingForRelease, message));
        }
        self.append(record, state.taken_over(self.site.id(), false)).await
    }

    /// Takes over at once. A site that has writes of its own continues with them, any other from the last point.
    pub(super) async fn force(&self, record: &Record, report: &mut Report) -> Stepped {
        let state = &record.state;
        let taken = state.taken_over(self.site.id(), true);
        let unexamined = self.unexamined(state);
        let is_in_use = unexamined.iter().any(|local| local.hold == Hold::Open && local.has_own_data());
        if !is_in_use || self.is_taken_apart(state) {
            if self.undo_abandoned_downloads(state).await? {
                return Ok(Next::Again);
            }
            if unexamined.is_empty() {
                let no_point = || Obstacle::new(Reason::NoPoint, "the primary has never completed a point");
                self.check_names(state.point().ok_or_else(no_point)?)?;
                return self.take_over(record, taken).await;
            }
            match self.examine(&unexamined, state, Parking::Unchanged, report).await {
                Err(failure) if failure.reason == Reason::Diverged => self.check_one_instant(state)?,
                result => return result,
            }
        }
        let own = complete_points(&self.locals).pop().map(|id| self.describe(id, &taken));
        self.take_over(record, taken.continued_from(own)).await
    }

    /// A store that can be read but not written is as good as away.
    async fn take_over(&self, record: &Record, taken: State) -> Stepped {
        let next = Next::after_takeover(&record.state, taken.point(), "this site has data that the last point lacks");
        let Err(failure) = self.append(record, taken).await else { return Ok(next) };
        self.without_store(failure.clone()).await?;
        let own = complete_points(&self.locals).pop().map(|id| self.describe(id, &record.state));
        Ok(Next::after_takeover(&record.state, own.as_ref(), &failure))
    }

    /// A site can continue with its own data only if all members continue from one point: a standby can go back to it, and only
    /// users have changed the others since. Without a standby the point need not be whole, because a member may be deleted.
    fn check_one_instant(&self, state: &State) -> Result<(), Obstacle> {
        let common = match self.standbys().is_empty() {
            true => self.locals.iter().filter_map(Local::newest_point).max(),
            false => complete_points(&self.locals).pop(),
        };
        let is_apart = |local: &Local| match local.is_standby() {
            true => local.is_given_up(),
            false => local.is_torn() || local.newest_point().is_some_and(|id| Some(id) != common),
        };
        if !self.locals.iter().any(is_apart) && !self.is_taken_apart(state) {
            return Ok(());
        }
        let message = "this site has data that the primary lacks, but its members may not be of one instant, so it does not \
                       continue with them; they are kept as snapshots and backups";
        Err(Obstacle::new(Reason::NoPoint, message))
    }

    /// Lets a site that is forced serve its last whole point, or end its own demotion. The takeover is written when the store
    /// is back.
    pub(super) async fn without_store(&self, failure: Obstacle) -> Stepped {
        let is_due = self.intent.role == Role::Primary && self.intent.lasting.includes(&failure);
        let Some(term) = self.intent.take_over_after.filter(|_| is_due) else {
            return Err(failure);
        };
        if let Some(fenced) = self.fenced_by_demotion(term) {
            return all(fenced.iter().map(|local| self.release(local))).await.map(|_| Next::Again);
        }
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

    /// The fenced members of a site that has not been examined, and has seen no term after this one.
    fn fenced_by_demotion(&self, term: u64) -> Option<Vec<&Local>> {
        let point = complete_points(&self.locals).pop().filter(|point| point.term <= term)?;
        let is_unexamined = |local: &Local| match local.is_standby() {
            true => local.point(point).is_none(),
            false => {
                let continues_from_point = local.newest_point().is_none() || local.point(point).is_some();
                continues_from_point && !local.is_torn() && local.passing().next().is_none()
            }
        };
        let fenced: Vec<&Local> = self.locals.iter().filter(|local| matches!(local.hold, Hold::Fenced(_))).collect();
        (!fenced.is_empty() && self.locals.iter().all(is_unexamined)).then_some(fenced)
    }

    async fn reach_if_examined(&self, state: &State) -> Stepped {
        match state.point().filter(|_| self.unexamined(state).is_empty()) {
            Some(last) => self.reach(state, last).await,
            None => Ok(Next::Again),
        }
    }
}

fn other_primary(state: &State, consequence: &str) -> Obstacle {
    let State { owner, term, .. } = state;
    Obstacle::new(
        Reason::OtherPrimary,
        format!("the storage cluster {owner} has taken the mirror in term {term}; {consequence}"),
    )
}
