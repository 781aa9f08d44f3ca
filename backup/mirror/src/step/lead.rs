//! What the owner does: it completes its promotion, commits points, and releases the mirror.

use holdfast_reasons::{Obstacle, Reason};

use super::examine::Parking;
use super::{Next, Step, Stepped, all, stored};
use crate::bugs;
use crate::failure::is_loss;
use crate::local::{Hold, Local, complete_points};
use crate::names::{PointId, Purpose};
use crate::record::{Point, Record, State};
use crate::report::Report;
use crate::site::{Site, Volume};

/// The backups of so many of the last points stay, also without a hint.
const POINTS_KEPT: usize = 2;

impl<S: Site> Step<'_, S> {
    pub(super) async fn lead(&self, record: &Record) -> Stepped {
        let state = &record.state;
        match self.take_up(record).await? {
            Next::Done => {}
            next => return Ok(next),
        }
        let is_closed =
            |local: &&Local| local.volume.is_reserved || matches!(local.hold, Hold::Fenced(_) | Hold::Stale);
        let closed: Vec<&Local> = self.locals.iter().filter(|local| !local.is_standby()).filter(is_closed).collect();
        if !closed.is_empty() {
            return all(closed.iter().map(|local| self.release(local))).await.map(|_| Next::Again);
        }
        let selected = self.selected()?;
        let last = state.point_of_term();
        let has_all = |id: &PointId| selected.iter().all(|local| local.point(*id).is_some());
        let is_new = |id: &PointId| id.term == state.term && Some(*id) > last.map(|last| last.id);
        if let Some(pending) = complete_points(&self.locals).pop().filter(is_new).filter(has_all) {
            return self.commit(record, pending, false).await;
        }
        let open = self.locals.iter().filter(|local| !local.is_standby());
        let base = state.lineage.last().copied();
        let needed = |local: &Local| if local.volume.is_selected || last.is_none() { base.as_slice() } else { &[] };
        all(open.map(|local| self.keep_only(local, state, needed(local)))).await?;
        let is_due = last.is_none_or(|last| {
            self.site.unix_ms().abs_diff(last.unix_ms) >= self.intent.interval_ms
                || last.members.len() != selected.len()
                || !has_all(&last.id)
        });
        if !is_due {
            return Ok(Next::Done);
        }
        self.take_point(&selected, PointId { term: state.term, stamp: self.new_stamp(state) }).await
    }

    /// Fences the members once nobody uses them, and commits them with the release.
    pub(super) async fn demote(&self, record: &Record) -> Stepped {
        let state = &record.state;
        if self.awaits_point(state) || bugs::RELEASED_WITHOUT_LAST_POINT.is_planted() {
            return self.append(record, State { is_released: true, ..state.clone() }).await;
        }
        match self.take_up(record).await? {
            Next::Done => {}
            next => return Ok(next),
        }
        let selected = self.selected()?;
        let open: Vec<&Local> = selected.iter().copied().filter(|local| local.hold == Hold::Open).collect();
        let users = all(open.iter().map(|local| self.site.users(&local.volume))).await?;
        let in_use = open.iter().zip(users).filter(|(_, users)| !users.is_empty());
        let in_use: Vec<String> =
            in_use.map(|(local, users)| format!("{} by {}", local.name(), users.join(", "))).collect();
        if !in_use.is_empty() {
            // The users may stay for long, and their writes still need points.
            return match self.lead(record).await {
                Ok(Next::Done) | Err(Obstacle { reason: Reason::Copying, .. }) => {
                    Err(Obstacle::new(Reason::MembersInUse, format!("members are still used: {}", in_use.join("; "))))
                }
                result => result,
            };
        }
        let newest = state.points.iter().map(|point| point.id.stamp).max();
        let Some(stamp) = self.fence(&selected, state, newest).await? else { return Ok(Next::Again) };
        let id = PointId { term: state.term, stamp };
        if selected.iter().all(|local| local.point(id).is_none()) {
            // Each attempt that was not committed has left a point. The record of the newest may still be on its way.
            let needed: Vec<PointId> =
                state.lineage.last().copied().into_iter().chain(complete_points(&self.locals).pop()).collect();
            all(selected.iter().map(|local| self.keep_only(local, state, &needed))).await?;
            return self.take_point(&selected, id).await;
        }
        if !complete_points(&self.locals).contains(&id) || selected.iter().any(|local| local.point(id).is_none()) {
            // The members have changed since the snapshots were begun.
            return self.fence(&selected, state, Some(stamp)).await.map(|_| Next::Again);
        }
        self.commit(record, id, true).await
    }

    /// Is done when the members of the last point have its data, or later data, and none of them is a standby.
    async fn take_up(&self, record: &Record) -> Stepped {
        let state = &record.state;
        // Once the term has a point, all downloads have ended, and only a late request can have attached a mover.
        let is_torn =
            |local: &&Local| local.is_torn() && (!state.has_point_of_term() || local.works().next().is_some());
        let is_taken_apart = !state.has_point_of_term() && self.is_taken_apart(state);
        let torn: Vec<&Local> =
            self.locals.iter().filter(|local| is_torn(local) || is_taken_apart && local.is_exposed()).collect();
        if !torn.is_empty() {
            return self.examine(&torn, state, Parking::All, &mut Report::default()).await;
        }
        let whole = complete_points(&self.locals);
        let continue_here = || state.clone().continued_from(whole.last().map(|id| self.describe(*id, state)));
        if let Some(point) = state.point().filter(|_| !state.has_point_of_term()) {
            if self.awaits_point(state) {
                match self.reach(state, point).await {
                    Ok(Next::Done) => {}
                    // A person who forces the takeover needs the volumes more than the last point.
                    Err(failure)
                        if state.is_forced
                            && (is_loss(failure.reason) || self.intent.lasting.includes(&failure))
                            && whole.last().is_some_and(|id| *id != point.id) =>
                    {
                        let continued = continue_here();
                        let next = Next::after_takeover(state, continued.point(), &failure);
                        return self.append(record, continued).await.map(|_| next);
                    }
                    result => return result,
                }
            } else if !whole.contains(&point.id) && !bugs::UNREACHED_POINT_CLAIMED.is_planted() {
                // The store went away after the takeover, and the site has served an older point. Or it has lost snapshots.
                let earlier = whole.iter().rfind(|id| id.term < state.term).map(|id| self.describe(*id, state));
                let next = Next::after_takeover(state, earlier.as_ref(), "this site is in use without the last point");
                return self.append(record, state.clone().continued_from(earlier)).await.map(|_| next);
            }
        }
        let last = state.lineage.last().copied();
        let has_last = |local: &Local| last.is_some_and(|id| local.point(id).is_some());
        let parked: Vec<&Local> = self
            .locals
            .iter()
            .filter(|local| local.is_standby() && (has_last(local) || local.snapshots.is_empty()))
            .collect();
        let behind: Vec<&Local> =
            parked.iter().copied().filter(|local| has_last(local) && local.resting_point() != last).collect();
        match last.filter(|_| !behind.is_empty()) {
            Some(last) => all(behind.iter().map(|local| self.roll_back(local, last))).await?,
            None => all(parked.iter().map(|local| self.release(local))).await?,
        };
        Ok(if parked.is_empty() { Next::Done } else { Next::Again })
    }

    async fn take_point(&self, locals: &[&Local], id: PointId) -> Stepped {
        let volumes: Vec<&Volume> = locals.iter().map(|local| &local.volume).collect();
        let name = self.site.names().snapshot(Purpose::Point { id, members: locals.len() });
        self.site.snapshot(&volumes, &name).await.map(|_| Next::AgainAfterSnapshot)
    }

    /// Copies the snapshots of a point, deletes the backups that nobody needs, and writes the record.
    async fn commit(&self, record: &Record, id: PointId, is_released: bool) -> Stepped {
        let state = &record.state;
        let snapshots: Vec<_> = self.locals.iter().filter_map(|local| Some((local, local.point(id)?))).collect();
        let uploads =
            snapshots.iter().map(|(local, snapshot)| self.upload(local, snapshot, state, id.backup(local.name())));
        match all(uploads).await {
            // The backup was deleted, or cannot be completed. The next point has other backups.
            Err(failure) if is_loss(failure.reason) || failure.reason == Reason::SourceDamaged => {
                for (local, snapshot) in snapshots {
                    self.site.delete_backup(stored(state, id, local.name())).await?;
                    if is_released {
                        self.hold(local, local.volume.epoch, Some(self.new_stamp(state))).await?;
                    }
                    self.site.delete_snapshot(&local.volume, snapshot).await?;
                }
                return Err(failure);
            }
            result => result?,
        };
        let hints: Vec<PointId> = state.lineage.last().copied().into_iter().chain([id]).collect();
        self.site.set_hints(&hints).await?;
        let hinted: Vec<PointId> = self.site.hints().await?.into_iter().map(|hint| hint.point).collect();
        let mut next = State { is_released, ..state.clone().with_point(self.describe(id, state)) };
        let recent = next.points.split_off(next.points.len().saturating_sub(POINTS_KEPT));
        let needless: Vec<Point> = next.points.extract_if(.., |point| !hinted.contains(&point.id)).collect();
        next.points.extend(recent);
        for point in &needless {
            let members: Vec<_> =
                point.members.iter().filter(|member| !next.has_given_up(&member.name, point.id)).collect();
            all(members.iter().map(|member| self.site.delete_backup(stored(state, point.id, &member.name)))).await?;
        }
        self.append(record, next).await
    }
}
