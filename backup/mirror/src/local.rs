//! [`Local`]: a volume of the site, with what its holder and its snapshots say about it.

use holdfast_backup_repository::BackupId;
use holdfast_service_names::MIRROR_HOLDER_PREFIX;

use crate::bugs;
use crate::names::{JobKind, Names, PointId, Purpose, WRITER, is_passing_snapshot};
use crate::record::State;
use crate::site::{Snapshot, Volume};

/// A parked volume without a passing snapshot equals its newest point, or has only zeroes if it has none.
pub(crate) struct Local {
    pub(crate) volume: Volume,
    pub(crate) hold: Hold,
    /// Those of the mirror, with the points in their order. The order of the cluster is that of its clocks.
    pub(crate) snapshots: Vec<(Purpose, Snapshot)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Hold {
    /// Users have the volume, or can have it.
    Open,
    /// The mirror has it, but in another epoch than it has expected.
    Stale,
    Fenced(BackupId),
    Parked,
    Writing(PointId),
    /// It belongs to another mirror.
    Foreign,
}

impl Local {
    pub(crate) fn new(names: &Names, volume: Volume) -> Local {
        let parse = |snapshot: &Snapshot| Some((names.parse_snapshot(&snapshot.name)?, snapshot.clone()));
        let mut snapshots: Vec<(Purpose, Snapshot)> = volume.snapshots.iter().filter_map(parse).collect();
        snapshots.sort_by_key(|(purpose, _)| *purpose);
        let is_others = |snapshot: &Snapshot| is_passing_snapshot(&snapshot.name) && parse(snapshot).is_none();
        let has_other_mirror = volume.snapshots.iter().any(is_others);
        let mut local = Local { volume, hold: Hold::Open, snapshots };
        let Volume { holder, epoch, .. } = &local.volume;
        let target = local.works().find(|(of, _)| of == epoch && holder == WRITER).map(|(_, target)| target);
        local.hold = match (names.parse_holder(holder), target) {
            (Some((named, _)), _) if named != *epoch => Hold::Stale,
            (Some((_, Some(stamp))), _) => Hold::Fenced(stamp),
            (Some((_, None)), _) => Hold::Parked,
            (None, Some(target)) => Hold::Writing(target),
            _ if holder == WRITER && local.has_traces() && !has_other_mirror => Hold::Stale,
            _ if holder.starts_with(MIRROR_HOLDER_PREFIX) || has_other_mirror => Hold::Foreign,
            _ => Hold::Open,
        };
        local
    }

    pub(crate) fn name(&self) -> &str {
        &self.volume.member.name
    }

    /// Whether its content may be overwritten.
    pub(crate) fn is_standby(&self) -> bool {
        matches!(self.hold, Hold::Parked | Hold::Writing(_))
    }

    /// Whether users may have written to it since it had a point.
    pub(crate) fn is_exposed(&self) -> bool {
        !self.is_standby() && self.has_traces()
    }

    /// Whether somebody took it from the mirror while it had a part of a point.
    pub(crate) fn is_torn(&self) -> bool {
        self.is_exposed() && (self.works().next().is_some() || self.volume.holder == WRITER)
    }

    /// Whether it is a volume of the primary, or of a former one.
    pub(crate) fn has_own_data(&self) -> bool {
        self.is_exposed() && !self.is_torn()
    }

    /// Whether it may have data that never was in the mirror.
    pub(crate) fn is_stranger(&self) -> bool {
        !self.is_standby() && !self.has_traces() && !self.volume.is_new
    }

    /// Whether it has a point that the primary does not descend from, and that has not been kept.
    pub(crate) fn is_abandoned(&self, state: &State) -> bool {
        self.resting_point().is_some_and(|point| !state.member_descends_from(self.name(), point))
            && !bugs::ABANDONED_POINT_OVERWRITTEN.is_planted()
    }

    /// Its newest point, if it was abandoned together with the point that was being written over it.
    pub(crate) fn abandoned_base(&self, state: &State) -> Option<PointId> {
        let ((_, target), base) = (self.works().last()?, self.newest_point()?);
        let are_abandoned = [base, target].iter().all(|point| !state.member_descends_from(self.name(), *point));
        (are_abandoned && self.is_standby() && !self.is_given_up()).then_some(base)
    }

    /// Whether it had diverged and was parked by a resync, and no download has begun since.
    pub(crate) fn is_given_up(&self) -> bool {
        self.is_standby() && self.snapshots.iter().any(|(purpose, _)| matches!(purpose, Purpose::Probe { .. }))
    }

    /// The point that it is known to equal.
    pub(crate) fn resting_point(&self) -> Option<PointId> {
        let is_resting = self.hold == Hold::Parked && self.passing().next().is_none();
        self.newest_point().filter(|_| is_resting)
    }

    pub(crate) fn newest_point(&self) -> Option<PointId> {
        self.points().next_back().map(|(id, _)| id)
    }

    pub(crate) fn points(&self) -> impl DoubleEndedIterator<Item = (PointId, &Snapshot)> {
        self.snapshots.iter().filter_map(|(purpose, snapshot)| match purpose {
            Purpose::Point { id, .. } => Some((*id, snapshot)),
            _ => None,
        })
    }

    pub(crate) fn point(&self, id: PointId) -> Option<&Snapshot> {
        self.points().find(|(other, _)| *other == id).map(|(_, snapshot)| snapshot)
    }

    /// The snapshot that has ended a download, if a user may have taken the volume and written to it before.
    pub(crate) fn doubtful_point(&self) -> Option<&Snapshot> {
        let is_older = |(epoch, target): &(u64, PointId)| {
            self.snapshot(Purpose::Work { epoch: *epoch, target: *target, job: JobKind::Fetch }).is_none()
        };
        let last = self.works().last().filter(|work| self.is_torn() && !is_older(work));
        last.and_then(|(_, target)| self.point(target))
    }

    /// Its newest point that the primary descends from.
    pub(crate) fn shared_point(&self, state: &State) -> Option<(PointId, &Snapshot)> {
        self.points().rfind(|(id, _)| state.member_descends_from(self.name(), *id))
    }

    pub(crate) fn snapshot(&self, purpose: Purpose) -> Option<&Snapshot> {
        self.snapshots.iter().find(|(other, _)| *other == purpose).map(|(_, snapshot)| snapshot)
    }

    /// The epochs and targets of the downloads that were begun and not completed.
    pub(crate) fn works(&self) -> impl Iterator<Item = (u64, PointId)> {
        self.snapshots.iter().filter_map(|(purpose, _)| match purpose {
            Purpose::Work { epoch, target, .. } => Some((*epoch, *target)),
            _ => None,
        })
    }

    /// The snapshots that show that the volume may differ from its points.
    pub(crate) fn passing(&self) -> impl Iterator<Item = &Snapshot> {
        let is_passing = |purpose: &Purpose| matches!(purpose, Purpose::Work { .. } | Purpose::Probe { .. });
        self.snapshots.iter().filter(move |(purpose, _)| is_passing(purpose)).map(|(_, snapshot)| snapshot)
    }

    fn has_traces(&self) -> bool {
        self.snapshots.iter().any(|(purpose, _)| !matches!(purpose, Purpose::Diverged { .. }))
    }
}

/// The points of which the site has all members, oldest first.
pub(crate) fn complete_points(locals: &[Local]) -> Vec<PointId> {
    let is_complete = |id, members| {
        locals.iter().filter(|local| local.point(id).is_some()).count() == members
            || bugs::HALF_POINT_PROMOTED.is_planted()
    };
    let purposes = locals.iter().flat_map(|local| &local.snapshots);
    let mut points: Vec<PointId> = purposes
        .filter_map(|(purpose, _)| match purpose {
            Purpose::Point { id, members } if is_complete(*id, *members) => Some(*id),
            _ => None,
        })
        .collect();
    points.sort_unstable();
    points.dedup();
    points
}
