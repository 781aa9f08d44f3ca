//! Chooses the disks for the replicas of a new volume, and for a replica that is moved or created again. Pure: the same
//! catalogue and request give the same places.
//!
//! Replicas are always on distinct nodes, and in as many distinct zones as possible. If a volume must be spread over
//! zones, each replica has its own zone, or the volume is not placed. Among the disks that may take a replica, the costs
//! of `layout` decide.
//!
//! [`plan_replacement`] and the lists of candidates know only the catalogue. `lint` uses them, so for a volume without a
//! class they must never change: old logs are applied again.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use holdfast_reasons::Reason;
use holdfast_types::id::{DiskId, NodeId, ReplicaId, VolumeId};
use holdfast_types::units::{format_size_down, format_size_up};

use crate::availability::{lacks_replica, takes_part};
use crate::catalogue::{Catalogue, DiskState, Member, NodeState, Placed, Placement, ReplicaLocation};
use crate::clones;
use crate::layout::{Cost, LaidDisk, Layout};
use crate::load::Loads;
use crate::spec::{MOVES_MAX, Name, Policy, SIZE_BYTES_MIN, SpecError, Spread, VolumeSpec};

/// A disk that may take a replica; the best one of its node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Candidate<'a> {
    pub node: NodeId,
    pub disk: DiskId,
    /// Nodes without a zone count as one nameless zone, because nothing shows that they fail independently.
    pub zone: Option<&'a str>,
    pub placeable_bytes: u64,
    pub replicas: u32,
}

/// What decides the disks of a new volume, besides its specification.
#[derive(Clone, Copy)]
pub struct Wishes<'a> {
    pub policy: &'a Policy,
    /// Names of nodes. Unknown ones, and those that cannot take a replica, are skipped.
    pub preferred: &'a [String],
    /// These nodes are chosen only if no other one gives as many replicas and zones.
    pub disconnected: &'a BTreeSet<NodeId>,
    pub loads: &'a Loads,
}

/// Why a volume cannot be placed: what was requested, what is available, the reason for each node, and what would help.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PlanError {
    #[error(transparent)]
    Spec(#[from] SpecError),
    #[error(
        "{desired} replicas need {desired} nodes with {} free each; have {have}{}{}",
        format_size_up(*.size_bytes), List(.nodes), Help::nodes(*.desired, *.have, .nodes)
    )]
    NoPlacement { desired: u8, size_bytes: u64, have: usize, nodes: Vec<NodeShortfall> },
    /// `fit`: nodes that could take a replica, in `zones`.
    #[error(
        "{desired} replicas in separate zones need {desired} zones with {} free in each; have {}{}{}",
        format_size_up(*.size_bytes), Zones(.zones), List(.nodes),
        Help::zones(.zones.len(), *.fit, .nodes)
    )]
    NoZones { desired: u8, size_bytes: u64, zones: Vec<String>, fit: usize, nodes: Vec<NodeShortfall> },
    /// `have`: nodes that have the snapshot and enough space.
    #[error(
        "a volume created from this snapshot needs {needed} nodes that have it, with {} free each; have {have}{}. What \
         helps: start the nodes that have it, or free space there; more nodes, or more overcommit",
        format_size_up(*.size_bytes), List(.nodes)
    )]
    NoOrigin { needed: usize, have: usize, size_bytes: u64, nodes: Vec<NodeShortfall> },
    #[error("{desired} replicas need as many new replica ids, got {got} distinct ones")]
    Ids { desired: u8, got: usize },
}

impl PlanError {
    pub fn code(&self) -> Reason {
        match self {
            PlanError::Spec(_) => Reason::InvalidSpec,
            PlanError::NoPlacement { .. } | PlanError::NoZones { .. } | PlanError::NoOrigin { .. } => {
                Reason::NoPlacement
            }
            PlanError::Ids { .. } => Reason::InvalidPlan,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeShortfall {
    pub node: String,
    pub why: Shortfall,
}

/// Why a node cannot take a replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Shortfall {
    Draining,
    Removing,
    Away,
    NoDisk,
    DiskFailed,
    /// Its disk is being removed.
    DiskRemoving,
    /// Its zone is unknown, and each replica needs its own zone.
    NoZone,
    /// Its zone has another replica, and each replica needs its own zone.
    ZoneHasReplica,
    /// It has another replica of the group.
    HasReplica,
    /// It has not deleted a former replica of the group yet.
    HasFormerReplica,
    /// Its disks have too little space; `placeable_bytes` is the most that one of them has for new volumes.
    TooLittleSpace {
        placeable_bytes: u64,
    },
    /// It could promise the size of the volume, but has too little space for its data and snapshots.
    TooLittleRoom {
        room_bytes: u64,
        needed_bytes: u64,
    },
    /// It has no disk of the volume's class.
    OtherClass,
}

impl fmt::Display for NodeShortfall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: ", self.node)?;
        match &self.why {
            Shortfall::Draining => f.write_str("draining"),
            Shortfall::Removing => f.write_str("being removed"),
            Shortfall::Away => f.write_str("away"),
            Shortfall::DiskRemoving => f.write_str("its disk is being removed"),
            Shortfall::NoZone => f.write_str("has no zone"),
            Shortfall::ZoneHasReplica => f.write_str("its zone has another replica"),
            Shortfall::HasReplica => f.write_str("has another replica"),
            Shortfall::HasFormerReplica => f.write_str("has not deleted a former replica yet"),
            Shortfall::OtherClass => f.write_str("no disk of its class"),
            Shortfall::TooLittleRoom { room_bytes, needed_bytes } => {
                write!(f, "{} free for {} with snapshots", format_size_down(*room_bytes), format_size_up(*needed_bytes))
            }
            Shortfall::NoDisk => f.write_str("no disk"),
            Shortfall::DiskFailed => f.write_str("disk failed"),
            Shortfall::TooLittleSpace { placeable_bytes } => write!(f, "{} free", format_size_down(*placeable_bytes)),
        }
    }
}

/// Maximum number of nodes named in one message; the others are counted.
const NODES_NAMED_MAX: usize = 16;

pub(crate) struct List<'a>(pub(crate) &'a [NodeShortfall]);

impl fmt::Display for List<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (number, node) in self.0.iter().take(NODES_NAMED_MAX).enumerate() {
            write!(f, "{}{node}", if number == 0 { ": " } else { ", " })?;
        }
        match self.0.len().saturating_sub(NODES_NAMED_MAX) {
            0 => Ok(()),
            more => write!(f, " and {more} more"),
        }
    }
}

struct Zones<'a>(&'a [String]);

impl fmt::Display for Zones<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            [] => f.write_str("0"),
            zones => write!(f, "{} ({})", zones.len(), zones.join(", ")),
        }
    }
}

/// What would make it possible to place a volume; follows the reason why it is not.
struct Help<'a> {
    /// Replicas that could be placed.
    have: usize,
    /// Number of nodes that could take a replica. `short` are those that could not.
    fit: usize,
    short: &'a [NodeShortfall],
    more: &'static str,
    /// The largest volume that could be placed, if the requested size is the problem.
    largest_bytes: Option<u64>,
}

impl<'a> Help<'a> {
    fn nodes(desired: u8, have: usize, short: &'a [NodeShortfall]) -> Help<'a> {
        let space = |node: &NodeShortfall| match node.why {
            Shortfall::TooLittleSpace { placeable_bytes } if placeable_bytes >= SIZE_BYTES_MIN => Some(placeable_bytes),
            _ => None,
        };
        let mut spaces: Vec<u64> = short.iter().filter_map(space).collect();
        spaces.sort_unstable_by(|a, b| b.cmp(a));
        let last = usize::from(desired).saturating_sub(have + 1);
        Help { have, fit: have, short, more: "more nodes", largest_bytes: spaces.get(last).copied() }
    }

    fn zones(have: usize, fit: usize, short: &'a [NodeShortfall]) -> Help<'a> {
        let more = "nodes in more zones, or replicas spread over nodes only";
        Help { have, fit, short, more, largest_bytes: None }
    }
}

impl fmt::Display for Help<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let count = |is: fn(&Shortfall) -> bool| self.short.iter().filter(|node| is(&node.why)).count();
        let full = count(|why| matches!(why, Shortfall::TooLittleSpace { .. }));
        if full > 0 {
            write!(f, "; {full} of {} nodes have too little free space", self.fit + self.short.len())?;
        }
        write!(f, ". What helps: {}", self.more)?;
        let others: [(usize, &str); 6] = [
            (full, "fewer volumes, or more overcommit"),
            (count(|why| matches!(why, Shortfall::Draining)), "setting draining nodes active"),
            (count(|why| matches!(why, Shortfall::Away)), "starting nodes that are away"),
            (
                count(|why| matches!(why, Shortfall::NoDisk | Shortfall::DiskFailed)),
                "disks for nodes without a usable one",
            ),
            (count(|why| matches!(why, Shortfall::NoZone)), "a zone for nodes without one"),
            (count(|why| matches!(why, Shortfall::OtherClass)), "more disks of its class, or another class"),
        ];
        for (_, action) in others.iter().filter(|(nodes, _)| *nodes > 0) {
            write!(f, "; {action}")?;
        }
        if let Some(bytes) = self.largest_bytes {
            write!(f, "; a smaller volume, {} at most", format_size_down(bytes))?;
        }
        match self.have {
            0 => Ok(()),
            have => write!(f, "; fewer replicas, {have} at most"),
        }
    }
}

/// Chooses the members of a new volume. `ids` are new replica identifiers, used in order; there may be more than
/// needed.
pub fn plan_volume(
    catalogue: &Catalogue,
    spec: &VolumeSpec,
    preferred: &[String],
    ids: &[ReplicaId],
) -> Result<Vec<Member>, PlanError> {
    let wishes = Wishes { policy: Policy::NONE, preferred, disconnected: &BTreeSet::new(), loads: &Loads::default() };
    plan_volume_with(catalogue, spec, wishes, ids)
}

/// The same as [`plan_volume`], with all that a leader knows.
pub fn plan_volume_with(
    catalogue: &Catalogue,
    spec: &VolumeSpec,
    wishes: Wishes<'_>,
    ids: &[ReplicaId],
) -> Result<Vec<Member>, PlanError> {
    check(spec, ids)?;
    let desired = usize::from(spec.replicas);
    let size_bytes = spec.size_bytes;
    let (mut candidates, mut nodes) = candidates_of_class(catalogue, size_bytes, wishes.policy.class.as_ref());
    if spec.spread == Spread::Zone {
        let without = |candidate: &mut Candidate<'_>| candidate.zone.is_none();
        let named = candidates.extract_if(.., without).map(|candidate| catalogue.node_label(candidate.node));
        nodes.extend(named.map(|node| NodeShortfall { node, why: Shortfall::NoZone }));
        nodes.sort_by(|a, b| a.node.cmp(&b.node));
        let zones: BTreeSet<&str> = candidates.iter().filter_map(|candidate| candidate.zone).collect();
        if zones.len() < desired {
            let zones = zones.into_iter().map(str::to_owned).collect();
            return Err(PlanError::NoZones { desired: spec.replicas, size_bytes, zones, fit: candidates.len(), nodes });
        }
    }
    if candidates.len() < desired {
        let have = candidates.len();
        return Err(PlanError::NoPlacement { desired: spec.replicas, size_bytes, have, nodes });
    }
    let layout = Layout::new(catalogue, wishes.loads);
    let mut subject = layout.new_subject(spec, wishes.policy);
    let mut members = Vec::new();
    for replica in &ids[..desired] {
        let rank = |disk: &&LaidDisk<'_>| {
            let (cost, replicas) = subject.rank_of(disk);
            let is_avoided = wishes.disconnected.contains(&disk.node);
            let name = catalogue.nodes()[&disk.node].name.as_str();
            let preference = wishes.preferred.iter().position(|preferred| preferred == name).unwrap_or(usize::MAX);
            (cost.zones > 0 && is_avoided, cost.zones, is_avoided, cost.apart, preference, cost, replicas)
        };
        let best = layout.allowed(&subject).min_by_key(rank).expect("the candidates were counted").id;
        let disk = layout.disk(best);
        members.push(Member { replica: *replica, node: disk.node, disk: disk.id });
        subject.place_on(disk);
    }
    members.sort();
    Ok(members)
}

/// Chooses the initial members of a volume that is created from a snapshot: disks of `holders`, the nodes that have the
/// snapshot. Further replicas are added once the volume exists. The initial members are at least a majority of the
/// desired replicas, as far as the snapshot has that many replicas: with fewer, the loss of one disk would lose data
/// until another replica is added. With `borrows_space`, the disks need not be able to promise its size.
pub fn plan_clone(
    catalogue: &Catalogue,
    spec: &VolumeSpec,
    origin: VolumeId,
    holders: &[NodeId],
    borrows_space: bool,
    ids: &[ReplicaId],
) -> Result<Vec<Member>, PlanError> {
    check(spec, ids)?;
    let all = catalogue.volumes().get(&origin).map_or(&[][..], |origin| &origin.members);
    let origin_members: Vec<Member> =
        all.iter().map(|entry| entry.member).filter(|origin_member| holders.contains(&origin_member.node)).collect();
    let needed = all.len().min(usize::from(spec.replicas)) / 2 + 1;
    // Of several disks of a node, only one has the snapshot.
    let has_it = |disk: &DiskId| origin_members.iter().any(|origin_member| origin_member.disk == *disk);
    let others = catalogue.disks().keys().copied().filter(|disk| !has_it(disk)).collect();
    let needed_bytes = if borrows_space { 0 } else { spec.size_bytes };
    let (candidates, nodes) = rank_disks(catalogue, needed_bytes, None, &others);
    let mut zones = BTreeSet::new();
    let mut chosen: Vec<&Candidate<'_>> = Vec::new();
    for candidate in candidates.iter().filter(|candidate| has_it(&candidate.disk)) {
        let is_apart = spec.spread == Spread::Node || candidate.zone.is_some_and(|zone| zones.insert(zone));
        if is_apart && chosen.len() < usize::from(spec.replicas) {
            chosen.push(candidate);
        }
    }
    let member = |(candidate, id): (&Candidate<'_>, &ReplicaId)| Member {
        replica: *id,
        node: candidate.node,
        disk: candidate.disk,
    };
    let mut members: Vec<Member> = chosen.into_iter().zip(ids).map(member).collect();
    members.sort();
    let (have, size_bytes) = (members.len(), spec.size_bytes);
    if have < needed { Err(PlanError::NoOrigin { needed, have, size_bytes, nodes }) } else { Ok(members) }
}

fn check(spec: &VolumeSpec, ids: &[ReplicaId]) -> Result<(), PlanError> {
    spec.check()?;
    let distinct = ids.iter().collect::<BTreeSet<_>>().len();
    if distinct != ids.len() || ids.len() < usize::from(spec.replicas) {
        return Err(PlanError::Ids { desired: spec.replicas, got: distinct });
    }
    Ok(())
}

/// A disk that the catalogue allows for a replica that replaces `old`, or that is added.
///
/// # Errors
/// Why each node cannot take the replica.
pub fn plan_replacement(
    catalogue: &Catalogue,
    placement: &Placement<'_>,
    old: Option<ReplicaId>,
) -> Result<(NodeId, DiskId), Vec<NodeShortfall>> {
    let (candidates, short) = replacement_candidates(catalogue, placement, old);
    let zones = other_zones(catalogue, placement, old);
    let best = candidates.iter().min_by_key(|candidate| zones.contains(&candidate.zone));
    best.map(|candidate| (candidate.node, candidate.disk)).ok_or(short)
}

/// The best such disk other than `refused`. A node in `disconnected` is chosen only for a zone without a replica, or if
/// there is no other. Only a repair takes a disk that is too small for the data, in the hope that space is freed.
///
/// # Errors
/// The nodes that lack only the space for the data.
pub(crate) fn choose_replacement(
    layout: &Layout<'_>,
    placement: &Placement<'_>,
    old: Option<ReplicaId>,
    disconnected: &BTreeSet<NodeId>,
    refused: Option<DiskId>,
) -> Result<(NodeId, DiskId), Vec<NodeShortfall>> {
    let catalogue = layout.catalogue;
    let subject = layout.subject(placement, old);
    let allowed = || layout.allowed(&subject).filter(|disk| Some(disk.id) != refused);
    let best = allowed().min_by_key(|disk| {
        let (cost, replicas) = subject.rank_of(disk);
        // A stalled disk reports no free space.
        let is_avoided = disconnected.contains(&disk.node) || catalogue.disks()[&disk.id].free_bytes == 0;
        // Blocks that stay shared are worth more than an even fill.
        let lacks_origin = clones::origin_on(catalogue, placement.volume, disk.id).is_none();
        let rank = (Cost { fill: 0, ..cost }, lacks_origin, cost.fill, replicas);
        (cost.zones > 0, !layout.fits(&subject, disk), is_avoided, rank)
    });
    if let Some(disk) = best.filter(|disk| layout.fits(&subject, disk) || is_repair(layout, placement, old)) {
        return Ok((disk.node, disk.id));
    }
    let shortfall = |disk: &LaidDisk<'_>| {
        let why = if layout.fits(&subject, disk) {
            Shortfall::ZoneHasReplica
        } else {
            Shortfall::TooLittleRoom { room_bytes: disk.space.room_bytes(), needed_bytes: subject.weight.used_bytes }
        };
        NodeShortfall { node: catalogue.node_label(disk.node), why }
    };
    let mut short: Vec<NodeShortfall> = allowed().map(shortfall).collect();
    short.sort_by(|a, b| a.node.cmp(&b.node));
    Err(short)
}

/// The best working disk other than `refused` with space for the data of a replica that has to leave.
pub(crate) fn fitting_in_any_zone(
    layout: &Layout<'_>,
    placement: &Placement<'_>,
    old: ReplicaId,
    refused: DiskId,
) -> Option<(NodeId, DiskId)> {
    let catalogue = layout.catalogue;
    let is_leaving = placement.members.iter().any(|member| member.replica == old && catalogue.is_leaving(member));
    let subject = layout.subject(placement, Some(old));
    let fitting =
        layout.allowed(&subject).filter(|disk| disk.id != refused && disk.is_working && layout.fits(&subject, disk));
    let best = fitting.min_by_key(|disk| subject.rank_of(disk))?;
    (is_leaving && catalogue.moves().count() < MOVES_MAX).then_some((best.node, best.id))
}

/// Whether the new replica adds redundancy, because `old` is none that works.
pub(crate) fn is_repair(layout: &Layout<'_>, placement: &Placement<'_>, old: Option<ReplicaId>) -> bool {
    match placement.members.iter().find(|member| Some(member.replica) == old) {
        Some(source) => {
            let is_working = source.disk.is_some_and(|disk| layout.loads.is_working(disk));
            !is_working || !takes_part(layout.catalogue, source, &BTreeSet::new())
        }
        None => lacks_replica(layout.catalogue, placement),
    }
}

/// Chooses the replica to remove if there is one too many: one that does not count; then one that is not present; then
/// one that must leave anyway; then the one that costs most.
pub fn plan_removal(
    catalogue: &Catalogue,
    loads: &Loads,
    placement: &Placement<'_>,
    is_present: impl Fn(&ReplicaLocation) -> bool,
) -> Option<ReplicaId> {
    let layout = Layout::new(catalogue, loads);
    let badness = |location: &&ReplicaLocation| {
        let subject = layout.subject(placement, Some(location.replica));
        let mut cost = layout.present_cost(&subject);
        cost.distance = i64::from(placement.policy.near != Some(location.node));
        cost.fill = location.disk.map_or(i64::MAX, |disk| layout.disk(disk).space.fill());
        (!catalogue.counts(location), !is_present(location), catalogue.is_leaving(location), cost, location.replica)
    };
    placement.members.iter().max_by_key(badness).map(|location| location.replica)
}

/// The zones of the members that stay.
pub(crate) fn other_zones<'a>(
    catalogue: &'a Catalogue,
    placement: &Placement<'_>,
    old: Option<ReplicaId>,
) -> BTreeSet<Option<&'a str>> {
    let stays = placement.members.iter().filter(|location| Some(location.replica) != old);
    stays.filter_map(|location| catalogue.nodes().get(&location.node)).map(|node| node.zone.as_deref()).collect()
}

/// The same as [`candidates`], without nodes that have a replica which stays, or a former replica that they must still
/// delete: a disk can have only one replica of a group.
pub(crate) fn replacement_candidates<'a>(
    catalogue: &'a Catalogue,
    placement: &Placement<'_>,
    old: Option<ReplicaId>,
) -> (Vec<Candidate<'a>>, Vec<NodeShortfall>) {
    // A node with one of these disks may have another one that can take the replica.
    let goes =
        placement.members.iter().filter(|location| Some(location.replica) == old).filter_map(|location| location.disk);
    let former = catalogue.tombstones().values().filter(|tombstone| tombstone.volume == placement.volume);
    let unfit = goes.chain(former.map(|tombstone| tombstone.disk)).collect();
    let (mut fit, mut short) = rank_disks(catalogue, placement.size_bytes, placement.policy.class.as_ref(), &unfit);
    let taken = other_zones(catalogue, placement, old);
    let why = |candidate: &Candidate<'_>| {
        let stays =
            placement.members.iter().any(|location| Some(location.replica) != old && location.node == candidate.node);
        let goes = placement
            .members
            .iter()
            .any(|location| Some(location.replica) == old && location.disk == Some(candidate.disk));
        let former = catalogue.tombstones().values();
        let former = former.filter(|t| t.volume == placement.volume && t.disk == candidate.disk).count();
        match (stays || goes, former) {
            (true, _) => Some(Shortfall::HasReplica),
            (false, 0) => match (placement.spread, candidate.zone) {
                (Spread::Zone, None) => Some(Shortfall::NoZone),
                (Spread::Zone, zone) if taken.contains(&zone) => Some(Shortfall::ZoneHasReplica),
                (Spread::Zone | Spread::Node, _) => None,
            },
            (false, _) => Some(Shortfall::HasFormerReplica),
        }
    };
    fit.retain(|candidate| match why(candidate) {
        Some(why) => {
            short.push(NodeShortfall { node: catalogue.node_label(candidate.node), why });
            false
        }
        None => true,
    });
    short.sort_by(|a, b| a.node.cmp(&b.node));
    (fit, short)
}

/// Disks that could take a replica of this size, best first, and why the other nodes cannot. Removed nodes are in
/// neither list.
pub fn candidates(catalogue: &Catalogue, size_bytes: u64) -> (Vec<Candidate<'_>>, Vec<NodeShortfall>) {
    candidates_of_class(catalogue, size_bytes, None)
}

/// The same among the disks of one class, or with `None` of any.
pub fn candidates_of_class<'a>(
    catalogue: &'a Catalogue,
    size_bytes: u64,
    class: Option<&Name>,
) -> (Vec<Candidate<'a>>, Vec<NodeShortfall>) {
    rank_disks(catalogue, size_bytes, class, &BTreeSet::new())
}

/// `unfit`: disks that are a candidate only if their node has no other.
fn rank_disks<'a>(
    catalogue: &'a Catalogue,
    size_bytes: u64,
    class: Option<&Name>,
    unfit: &BTreeSet<DiskId>,
) -> (Vec<Candidate<'a>>, Vec<NodeShortfall>) {
    let of_node = |candidate: &Candidate<'_>| (unfit.contains(&candidate.disk), rank(candidate));
    let placed = catalogue.placed();
    let mut best: BTreeMap<NodeId, Candidate<'_>> = BTreeMap::new();
    let mut has_failed_disk: BTreeSet<NodeId> = BTreeSet::new();
    let mut has_removing_disk: BTreeSet<NodeId> = BTreeSet::new();
    let mut has_other_class: BTreeSet<NodeId> = BTreeSet::new();
    for (id, disk) in catalogue.disks() {
        match disk.state {
            DiskState::Active if class.is_some() && catalogue.disk_class(*id) != class => {
                has_other_class.insert(disk.node);
                continue;
            }
            DiskState::Active => {}
            DiskState::Failed => {
                has_failed_disk.insert(disk.node);
                continue;
            }
            DiskState::Removing => {
                has_removing_disk.insert(disk.node);
                continue;
            }
            DiskState::Removed => continue,
        }
        let Some(node) = catalogue.nodes().get(&disk.node) else { continue };
        let load: Placed = placed.get(id).copied().unwrap_or_default();
        let candidate = Candidate {
            node: disk.node,
            disk: *id,
            zone: node.zone.as_deref(),
            placeable_bytes: catalogue.placeable_bytes(disk, load),
            replicas: load.replicas,
        };
        match best.get(&disk.node) {
            Some(other) if of_node(other) <= of_node(&candidate) => {}
            _ => {
                best.insert(disk.node, candidate);
            }
        }
    }
    let mut candidates = Vec::new();
    let mut short = Vec::new();
    for (id, node) in catalogue.nodes() {
        let why = match (node.state, best.remove(id)) {
            (NodeState::Removed, _) => continue,
            (NodeState::Draining, _) => Shortfall::Draining,
            (NodeState::Removing, _) => Shortfall::Removing,
            (NodeState::Away, _) => Shortfall::Away,
            (NodeState::Active, Some(candidate)) if candidate.placeable_bytes >= size_bytes => {
                candidates.push(candidate);
                continue;
            }
            (NodeState::Active, Some(candidate)) => {
                Shortfall::TooLittleSpace { placeable_bytes: candidate.placeable_bytes }
            }
            (NodeState::Active, None) if has_other_class.contains(id) => Shortfall::OtherClass,
            (NodeState::Active, None) if has_removing_disk.contains(id) => Shortfall::DiskRemoving,
            (NodeState::Active, None) if has_failed_disk.contains(id) => Shortfall::DiskFailed,
            (NodeState::Active, None) => Shortfall::NoDisk,
        };
        short.push(NodeShortfall { node: node.name.to_string(), why });
    }
    candidates.sort_by_key(rank);
    short.sort_by(|a, b| a.node.cmp(&b.node));
    (candidates, short)
}

/// Lower is better.
fn rank(candidate: &Candidate<'_>) -> (std::cmp::Reverse<u64>, u32, DiskId) {
    (std::cmp::Reverse(candidate.placeable_bytes), candidate.replicas, candidate.disk)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_refusal_names_some_nodes_and_counts_the_rest() {
        let nodes = (0..20).map(|n| NodeShortfall { node: format!("n{n}"), why: Shortfall::NoDisk }).collect();
        let error = PlanError::NoPlacement { desired: 3, size_bytes: 1 << 30, have: 0, nodes };
        assert!(error.to_string().contains("n15: no disk and 4 more. What helps: "), "{error}");
    }
}
