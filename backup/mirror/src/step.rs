//! [`Step`]: one observation of the volumes and the journal, and what follows from it.
//!
//! The volumes are observed first. A step that acts on an outdated record then also has outdated epochs, so that it cannot
//! park a volume which has been used since.

mod begin;
mod converge;
mod dissolve;
mod examine;
mod follow;
mod lead;
mod set_back;

use std::fmt::Display;
use std::time::Duration;

use holdfast_backup_repository::BackupId;
use holdfast_reasons::{Obstacle, Reason};
use holdfast_types::units::format_age;

pub use self::dissolve::{Dissolved, dissolve};
use crate::bugs;
use crate::local::{Hold, Local, complete_points};
use crate::names::{DIVERGED_PREFIX, PointId, Purpose, diverged_backup};
use crate::record::{Member, Point, Record, State};
use crate::report::{Divergence, Held, Kept, Report, Standing};
use crate::site::{Intent, Role, Site, Snapshot, Stored, Upload, Volume};

/// As for a group snapshot.
pub const MEMBERS_MAX: usize = 64;
/// More than the longest way takes: from a fenced site to the first point of its new term.
const STEPS_MAX: usize = 24;

struct Step<'a, S> {
    site: &'a S,
    intent: Intent,
    locals: Vec<Local>,
}

enum Next {
    /// Something has changed, so the site is observed again.
    Again,
    /// The same, after the snapshots of a point were taken.
    AgainAfterSnapshot,
    /// The same, after a forced takeover has given up the last point; see [`Report::fallback`].
    AgainAfterFallback(String),
    Done,
}

type Stepped = Result<Next, Obstacle>;

/// Brings the site as close to the intent as it can be now. Succeeds if it has the role, and nothing is due.
pub async fn advance<S: Site>(site: &S, mut intent: Intent) -> (Report, Result<(), Obstacle>) {
    let mut report = Report::default();
    for _ in 0..STEPS_MAX {
        let next = match Step::observe_available(site, intent).await {
            Ok((step, None)) => step.run(&mut report).await,
            Ok((step, Some(unavailable))) => step.fence_if_superseded().await.and(Err(unavailable)),
            Err(failure) => Err(failure),
        };
        match next {
            Ok(Next::Again) => {}
            Ok(Next::AgainAfterSnapshot) => intent.interval_ms = u64::MAX,
            Ok(Next::AgainAfterFallback(message)) => report.fallback = Some(message),
            Ok(Next::Done) => return (report, Ok(())),
            Err(failure) => return (report, Err(failure)),
        }
    }
    (report, Err(Obstacle::new(Reason::Copying, "the site has not caught up with the journal yet")))
}

/// Reports the state of the site, and changes nothing. Fails if the volumes or the journal cannot be read.
pub async fn inspect<S: Site>(site: &S, intent: Intent) -> (Report, Result<(), Obstacle>) {
    let mut report = Report::default();
    let result = async {
        let step = Step::observe(site, intent).await?;
        let record = site.last_record().await;
        let state = record.as_ref().ok().and_then(Option::as_ref).map(|record| &record.state);
        report = step.report(state);
        for local in &step.locals {
            let Hold::Fenced(stamp) = local.hold else { continue };
            let Some(kept) = local.snapshot(Purpose::Diverged { stamp }) else { continue };
            let base = state.and_then(|state| local.shared_point(state)).map(|(_, snapshot)| snapshot);
            let bytes = site.changed_bytes(&local.volume, base, kept).await?;
            report.diverged.push(Divergence { member: local.name().to_owned(), bytes });
        }
        record.map(drop)
    };
    let result = result.await;
    (report, result)
}

/// The volumes of the last point that the site has whole, with their snapshots of it.
pub async fn held_snapshots<S: Site>(site: &S) -> Result<Vec<(Volume, Snapshot)>, Obstacle> {
    let volumes = site.volumes().await?.into_iter();
    let locals = volumes.map(|volume| Ok(Local::new(site.names(), volume?))).collect::<Result<Vec<_>, Obstacle>>()?;
    let point = complete_points(&locals).pop().ok_or_else(no_point_here)?;
    Ok(locals.iter().filter_map(|local| Some((local.volume.clone(), local.point(point)?.clone()))).collect())
}

fn no_point_here() -> Obstacle {
    Obstacle::new(Reason::NoPoint, "this site has no whole point of the mirror yet")
}

impl Next {
    /// After a takeover that continues from `used`, while the journal had this state.
    fn after_takeover(state: &State, used: Option<&Point>, cause: impl Display) -> Next {
        let Some(last) = state.point().filter(|last| used.is_none_or(|used| used.id < last.id)) else {
            return Next::Again;
        };
        let origin = used.map_or("none of the points".to_owned(), |used| {
            let age = format_age(Duration::from_millis(last.unix_ms.saturating_sub(used.unix_ms)));
            let names = last.members.iter().map(|member| member.name.as_str());
            let missing: Vec<&str> = names.filter(|name| used.member(name).is_none()).collect();
            let lack = if missing.is_empty() { String::new() } else { format!(" and lacks {}", missing.join(", ")) };
            format!("a point that is {age} older than the last one{lack}")
        });
        let backups: Vec<String> =
            last.members.iter().map(|Member { name, .. }| format!("{} of {name}", last.id.backup(name))).collect();
        Next::AgainAfterFallback(format!(
            "the takeover continues from {origin}, because: {cause}; the backups of the last point stay in the store: {}",
            backups.join(", ")
        ))
    }
}

impl<'a, S: Site> Step<'a, S> {
    async fn observe(site: &'a S, intent: Intent) -> Result<Step<'a, S>, Obstacle> {
        let (step, unavailable) = Step::observe_available(site, intent).await?;
        unavailable.map_or(Ok(step), Err)
    }

    /// Also returns why a volume is left out, if one is.
    async fn observe_available(site: &'a S, intent: Intent) -> Result<(Step<'a, S>, Option<Obstacle>), Obstacle> {
        let volumes = site.volumes().await?;
        let unavailable = volumes.iter().find_map(|volume| volume.as_ref().err()).cloned();
        let locals = volumes.into_iter().flatten().map(|volume| Local::new(site.names(), volume)).collect();
        Ok((Step { site, intent, locals }, unavailable))
    }

    async fn run(&self, report: &mut Report) -> Stepped {
        let record = self.site.last_record().await;
        let state = record.as_ref().ok().and_then(Option::as_ref).map(|record| &record.state);
        *report = Report { fallback: report.fallback.take(), ..self.report(state) };
        if let Some(local) = self.locals.iter().find(|local| local.hold == Hold::Foreign) {
            self.fence_if_superseded().await?;
            let message = format!("{} belongs to another mirror, whose holder or snapshots it has", local.name());
            return Err(Obstacle::new(Reason::InvalidMirror, message));
        }
        let record = match record {
            Ok(Some(record)) => record,
            Ok(None) => return self.begin().await,
            Err(failure) => return self.without_store(failure).await,
        };
        match self.intent.role {
            _ if self.is_set_back(&record.state) => self.recover_from_set_back(&record, report).await,
            Role::Primary if self.owns(&record.state) => self.lead(&record).await,
            Role::Standby if self.owns(&record.state) => self.demote(&record).await,
            Role::Primary if self.is_forced(&record.state) => self.force(&record, report).await,
            Role::Primary => self.promote(&record, report).await,
            Role::Standby => self.follow(&record, report).await,
        }
    }

    fn report(&self, state: Option<&State>) -> Report {
        let is_owner = state.is_some_and(|state| self.owns(state));
        let committed = state.filter(|_| is_owner).and_then(State::point_of_term);
        let id = committed.map(|point| point.id).or(complete_points(&self.locals).pop());
        let time = |id: PointId| state.and_then(|state| state.kept(id)).map_or(id.stamp.unix_ms(), |of| of.unix_ms);
        let is_former = |local: &&Local| local.is_standby() && id.is_some_and(|id| local.point(id).is_none());
        let members = || self.locals.iter().filter(|local| !is_former(local) && local.volume.is_selected);
        // One fenced member stops the whole site, so it goes before the standbys.
        let held = members().filter(|local| local.hold != Hold::Open).min_by_key(|local| local.is_standby());
        let standing = match held.map(|local| local.hold) {
            Some(Hold::Parked | Hold::Writing(_)) => Some(Standing::Standby),
            Some(_) => Some(Standing::Fenced),
            None if state.is_some_and(|state| is_owner && self.awaits_point(state)) => Some(Standing::Standby),
            None if is_owner || members().any(Local::has_own_data) => Some(Standing::Primary),
            None => (self.intent.role == Role::Standby).then_some(Standing::Standby),
        };
        let kept = |local: &Local| -> Vec<Kept> {
            let kept = |(purpose, snapshot): &(Purpose, Snapshot)| {
                let Purpose::Diverged { stamp } = purpose else { return None };
                let (member, volume_id) = (local.name().to_owned(), local.volume.id.clone());
                Some(Kept {
                    backup: diverged_backup(*stamp, &member),
                    member,
                    volume_id,
                    snapshot: snapshot.name.clone(),
                })
            };
            local.snapshots.iter().filter_map(kept).collect()
        };
        Report {
            standing,
            term: state.map(|state| state.term).or(id.map(|id| id.term)),
            owner: state
                .filter(|state| !state.is_released && !self.is_set_back(state))
                .map(|state| state.owner.clone()),
            point: id.map(|id| Held { id, unix_ms: time(id) }),
            members: members().map(|local| local.name().to_owned()).collect(),
            former_members: self.locals.iter().filter(is_former).map(|local| local.name().to_owned()).collect(),
            diverged: Vec::new(),
            kept: self.locals.iter().flat_map(kept).collect(),
            fallback: None,
        }
    }

    fn owns(&self, state: &State) -> bool {
        state.owner == self.site.id() && !state.is_released && !self.is_set_back(state)
    }

    /// Whether a person has asked this site to end the present term.
    fn is_forced(&self, state: &State) -> bool {
        let is_present = |term| term == state.term || bugs::OLD_FORCE_REPEATED.is_planted();
        self.intent.role == Role::Primary && self.intent.take_over_after.is_some_and(is_present)
    }

    /// Whether the owner has taken over from a point, and users could not have the members since.
    fn awaits_point(&self, state: &State) -> bool {
        let is_stranger = |member: &Member| self.local(&member.name).is_some_and(Local::is_stranger);
        // The mirror was deleted at this site, with its snapshots, and created again.
        let has_lost_traces = |point: &Point| !state.is_forced && point.members.iter().all(is_stranger);
        let point = state.point().filter(|_| !state.has_point_of_term());
        point.is_some_and(|point| !has_lost_traces(point)) && !self.locals.iter().any(Local::has_own_data)
    }

    /// Whether somebody has taken a volume from a standby that has no whole point. The others then have nothing to go with it.
    fn is_taken_apart(&self, state: &State) -> bool {
        let was_standby =
            |member: &Member| self.local(&member.name).is_some_and(|local| local.is_standby() || local.is_torn());
        self.locals.iter().any(Local::is_exposed)
            && complete_points(&self.locals).is_empty()
            && state.point().is_some_and(|point| point.members.iter().any(was_standby))
    }

    fn local(&self, member: &str) -> Option<&Local> {
        self.locals.iter().find(|local| local.name() == member)
    }

    fn standbys(&self) -> Vec<&Local> {
        self.locals.iter().filter(|local| local.is_standby()).collect()
    }

    /// The members of the next point.
    fn selected(&self) -> Result<Vec<&Local>, Obstacle> {
        let is_former = |local: &Local| local.is_standby() && !local.snapshots.is_empty();
        let selected: Vec<&Local> =
            self.locals.iter().filter(|local| local.volume.is_selected && !is_former(local)).collect();
        match selected.len() {
            0 => Err(Obstacle::new(Reason::NoMembers, "the mirror has no member with a volume")),
            1..=MEMBERS_MAX => Ok(selected),
            count => Err(Obstacle::new(
                Reason::InvalidMirror,
                format!(
                    "the mirror has {count} members, and {MEMBERS_MAX} are allowed; divide them among several mirrors"
                ),
            )),
        }
    }

    /// A stamp after all that the site and the journal know.
    fn new_stamp(&self, state: &State) -> BackupId {
        let of_local = |(purpose, _): &(Purpose, Snapshot)| match purpose {
            Purpose::Point { id, .. } => Some(id.stamp),
            Purpose::Diverged { stamp } => Some(*stamp),
            Purpose::Work { .. } | Purpose::Probe { .. } => None,
        };
        let of_locals = self.locals.iter().flat_map(|local| &local.snapshots).filter_map(of_local);
        let newest = of_locals.chain(state.points.iter().map(|point| point.id.stamp)).max();
        BackupId::after(newest, self.site.unix_ms(), self.site.random())
    }

    /// A point of which the site has the snapshots. A site without Kubernetes passes on what it has learned of the claims.
    fn describe(&self, id: PointId, state: &State) -> Point {
        let member = |local: &Local| {
            let size_bytes = local.point(id)?.size_bytes;
            let former = state.point().and_then(|point| Some((point.id, point.member(local.name())?)));
            let claim =
                local.volume.member.claim.as_ref().or(former.and_then(|(_, member)| member.claim.as_ref())).cloned();
            // The identifier of the volume proves nothing: it may have been restored from a copy.
            let since_unix_ms = match former.filter(|(id, _)| local.point(*id).is_some()) {
                // The point is that of a takeover, so its members may be older than all that the journal has.
                _ if id.term < state.term => 0,
                Some((_, member)) => member.since_unix_ms,
                None => id.stamp.unix_ms(),
            };
            Some(Member { size_bytes, since_unix_ms, claim, ..local.volume.member.clone() })
        };
        // A stamp is in the future for as long as some clock once was.
        let unix_ms = id.stamp.unix_ms().min(self.site.unix_ms());
        Point { id, unix_ms, members: self.locals.iter().filter_map(member).collect() }
    }

    async fn append(&self, last: &Record, state: State) -> Stepped {
        self.site.append(Some(last), state).await.map(|()| Next::Again)
    }

    /// Fences or parks a volume that is in this epoch, and returns the next one.
    async fn hold(&self, local: &Local, epoch: u64, stamp: Option<BackupId>) -> Result<u64, Obstacle> {
        self.attach(local, &self.site.names().holder(epoch + 1, stamp), epoch + 1).await
    }

    async fn attach(&self, local: &Local, holder: &str, expected_epoch: u64) -> Result<u64, Obstacle> {
        if self.site.hold(&local.volume, holder).await? == expected_epoch {
            return Ok(expected_epoch);
        }
        Err(Obstacle::new(Reason::Copying, format!("{} was attached meanwhile, and is observed again", local.name())))
    }

    /// The stamp with which all of these are fenced. If there is none, fences them anew, and returns `None`.
    async fn fence(
        &self,
        locals: &[&Local],
        state: &State,
        after: Option<BackupId>,
    ) -> Result<Option<BackupId>, Obstacle> {
        if let Some(Hold::Fenced(stamp)) = locals.first().map(|local| local.hold)
            && Some(stamp) > after
            && locals.iter().all(|local| local.hold == Hold::Fenced(stamp))
        {
            return Ok(Some(stamp));
        }
        let stamp = Some(self.new_stamp(state));
        all(locals.iter().map(|local| self.hold(local, local.volume.epoch, stamp))).await.map(|_| None)
    }

    /// Lets users have a volume as it is.
    async fn release(&self, local: &Local) -> Result<(), Obstacle> {
        self.delete(local, local.passing().collect()).await?;
        let epoch = (local.hold != Hold::Open).then_some(local.volume.epoch);
        if epoch.is_none() && !local.volume.is_reserved {
            return Ok(());
        }
        self.site.release(&local.volume, epoch).await
    }

    async fn snapshot(&self, local: &Local, purpose: Purpose) -> Result<Snapshot, Obstacle> {
        if let Some(snapshot) = local.snapshot(purpose) {
            return Ok(snapshot.clone());
        }
        let mut taken = self.site.snapshot(&[&local.volume], &self.site.names().snapshot(purpose)).await?;
        Ok(taken.pop().expect("each volume gets a snapshot"))
    }

    async fn delete(&self, local: &Local, snapshots: Vec<&Snapshot>) -> Result<(), Obstacle> {
        for snapshot in snapshots {
            self.site.delete_snapshot(&local.volume, snapshot).await?;
        }
        Ok(())
    }

    /// Deletes the snapshots of all other points, and the backups of those that were never committed.
    async fn keep_only(&self, local: &Local, state: &State, points: &[PointId]) -> Result<(), Obstacle> {
        let others: Vec<(PointId, &Snapshot)> = local.points().filter(|(id, _)| !points.contains(id)).collect();
        for (id, snapshot) in others {
            if state.kept(id).is_none() && !state.has_given_up(local.name(), id) {
                self.site.delete_backup(stored(state, id, local.name())).await?;
            }
            self.site.delete_snapshot(&local.volume, snapshot).await?;
        }
        Ok(())
    }

    /// Copies a snapshot of a member to a backup.
    async fn upload(
        &self,
        local: &Local,
        snapshot: &Snapshot,
        state: &State,
        backup: BackupId,
    ) -> Result<(), Obstacle> {
        let points = state.points.iter().filter(|point| point.member(local.name()).is_some());
        let older = points.map(|point| point.id).filter(|id| id.stamp.unix_ms() < backup.unix_ms());
        let parent = older.max_by_key(|id| (local.point(*id).is_some(), id.stamp));
        let job = Upload {
            volume: &local.volume,
            snapshot,
            to: Stored { line: state.line(local.name()), backup },
            is_kept: snapshot.name.starts_with(DIVERGED_PREFIX),
            parent: parent.map(|id| id.backup(local.name())),
            base: parent.and_then(|id| local.point(id)),
        };
        self.site.upload(job).await
    }
}

fn stored(state: &State, point: PointId, member: &str) -> Stored {
    Stored { line: state.line(member), backup: point.backup(member) }
}

/// Awaits all, so that none is cut off by the failure of another. Work that is under way hides no failure.
fn all<T, F: Future<Output = Result<T, Obstacle>>>(
    futures: impl IntoIterator<Item = F>,
) -> impl Future<Output = Result<Vec<T>, Obstacle>> {
    let joined = futures::future::join_all(futures);
    async move {
        let results = joined.await;
        let mut failures = results.iter().filter_map(|result| result.as_ref().err());
        match failures.find(|failure| failure.reason != Reason::Copying) {
            Some(failure) => Err(failure.clone()),
            None => results.into_iter().collect(),
        }
    }
}
