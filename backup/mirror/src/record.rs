//! A record of the journal. Each has the whole state of the mirror, so only the last one counts.

use std::collections::BTreeMap;

use holdfast_types::id::VolumeId;
use serde::{Deserialize, Serialize};
use twox_hash::XxHash3_64;

use crate::names::PointId;

/// A site that returns after more takeovers than this counts as diverged.
const LINEAGE_MAX: usize = 64;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// From 1.
    pub number: u64,
    /// Random.
    pub id: u64,
    /// `id` of the record before.
    pub previous: u64,
    /// The records below this number are deleted.
    pub first: u64,
    pub state: State,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct State {
    /// The number of takeovers so far.
    pub term: u64,
    /// The storage cluster that has begun the term.
    pub owner: String,
    /// The owner has written nothing after the last point, and any site may take over.
    pub is_released: bool,
    /// A person has forced the term, and so accepts an older point if the last one is damaged.
    pub is_forced: bool,
    /// Random, and the same in all records. The lines of the members follow from it.
    pub seed: u64,
    /// The last point of each term that the owner's data descends from, oldest first.
    pub lineage: Vec<PointId>,
    /// The points whose backups the store keeps.
    pub points: Vec<Point>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Point {
    pub id: PointId,
    /// By the clock of its owner.
    pub unix_ms: u64,
    pub members: Vec<Member>,
}

/// What another site needs to create the volume of a member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// Of its claim; without Kubernetes, of its volume.
    pub name: String,
    /// At the site that has made the point.
    pub volume_id: String,
    /// The time in the stamp of its first point. In an earlier point, a member of this name was another volume.
    pub since_unix_ms: u64,
    pub size_bytes: u64,
    pub logical_block_bytes: u32,
    pub replicas: u32,
    pub is_encrypted: bool,
    /// `POOL/NAME/PART`, if servers hold the volume.
    pub service: Option<String>,
    pub claim: Option<Claim>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claim {
    pub storage_class: String,
    pub access_modes: Vec<String>,
    pub volume_mode: String,
    pub labels: BTreeMap<String, String>,
    /// Without those of Kubernetes and of Holdfast, which describe one site.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub annotations: BTreeMap<String, String>,
}

impl State {
    pub(crate) fn first(owner: &str, seed: u64) -> State {
        let (lineage, points) = Default::default();
        State { term: 1, owner: owner.to_owned(), is_released: false, is_forced: false, seed, lineage, points }
    }

    /// The last point that the owner's data descends from.
    pub fn point(&self) -> Option<&Point> {
        self.kept(*self.lineage.last()?)
    }

    /// The line with the backups of a member. No other backups are in it.
    pub fn line(&self, member: &str) -> VolumeId {
        let half = |seed| u128::from(XxHash3_64::oneshot_with_seed(seed, member.as_bytes()));
        let value = half(self.seed) << 64 | half(!self.seed);
        VolumeId::from_bytes(value.max(1).to_be_bytes()).expect("it is not zero")
    }

    pub(crate) fn kept(&self, id: PointId) -> Option<&Point> {
        self.points.iter().find(|point| point.id == id)
    }

    /// Whether the owner's data has every write that came before this point.
    pub(crate) fn descends_from(&self, id: PointId) -> bool {
        self.lineage.iter().any(|last| last.term == id.term && id.stamp <= last.stamp)
    }

    /// Whether the owner's member of this name has every write that came before this point. It has not if it was deleted and
    /// created again.
    pub(crate) fn member_descends_from(&self, member: &str, id: PointId) -> bool {
        let since_unix_ms = self.point().and_then(|last| last.member(member)).map_or(0, |member| member.since_unix_ms);
        self.descends_from(id) && since_unix_ms <= id.stamp.unix_ms()
    }

    /// Whether that holds for each member of the point.
    pub(crate) fn members_descend_from(&self, point: &Point) -> bool {
        point.members.iter().all(|member| self.member_descends_from(&member.name, point.id))
    }

    /// Whether a takeover, or a new volume with the name of the member, has left this point behind. Its backup stays.
    pub(crate) fn has_given_up(&self, member: &str, id: PointId) -> bool {
        let is_pending = id.term == self.term && !self.descends_from(id);
        !is_pending && !self.member_descends_from(member, id)
    }

    pub(crate) fn has_point_of_term(&self) -> bool {
        self.lineage.last().is_some_and(|last| last.term == self.term)
    }

    /// The last point that the owner has committed itself.
    pub(crate) fn point_of_term(&self) -> Option<&Point> {
        self.point().filter(|_| self.has_point_of_term())
    }

    pub(crate) fn taken_over(&self, owner: &str, is_forced: bool) -> State {
        State { term: self.term + 1, owner: owner.to_owned(), is_released: false, is_forced, ..self.clone() }
    }

    /// The state in which the owner's data descends from this point, or from none that is known.
    pub(crate) fn continued_from(mut self, point: Option<Point>) -> State {
        let place = point.as_ref().and_then(|point| self.lineage.iter().position(|last| last.term == point.id.term));
        self.lineage.truncate(place.unwrap_or(0));
        self.with_last(point)
    }

    /// The state after the owner has committed a point of its term.
    pub(crate) fn with_point(mut self, point: Point) -> State {
        assert_eq!(point.id.term, self.term);
        self.lineage.retain(|last| last.term != point.id.term);
        self.with_last(Some(point))
    }

    fn with_last(mut self, point: Option<Point>) -> State {
        self.lineage.extend(point.as_ref().map(|point| point.id));
        self.lineage.drain(..self.lineage.len().saturating_sub(LINEAGE_MAX));
        let point = point.filter(|point| self.kept(point.id).is_none());
        self.points.extend(point);
        self
    }
}

impl Member {
    /// The pool whose servers hold the volume.
    pub fn pool(&self) -> Option<&str> {
        self.service.as_ref()?.split('/').next()
    }
}

impl Point {
    pub(crate) fn member(&self, name: &str) -> Option<&Member> {
        self.members.iter().find(|member| member.name == name)
    }
}
