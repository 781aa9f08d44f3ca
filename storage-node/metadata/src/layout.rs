//! [`Layout`]: the disks with what is on them, and the one list of costs by which every replica is placed.
//!
//! Creation, repair, drains, removals and the balancer all compare a [`Cost`], so none undoes the work of another. The
//! cost of a replica is what it adds to the cost of the whole layout, so a move to a cheaper disk lowers that, and moves
//! come to an end. Only the leader uses this; nothing that is applied depends on it.

mod partners;
mod space;

use std::collections::{BTreeMap, BTreeSet};

use holdfast_types::id::{DiskId, NodeId, ReplicaId, VolumeId};

pub(crate) use self::space::{FILL_PER_PERCENT, PRESSURE_PERCENT, Space, TARGET_PERCENT, Weight};
use crate::bugs;
use crate::catalogue::{Catalogue, DiskState, NodeState, Placement, ReplicaLocation};
use crate::load::Loads;
use crate::spec::{Goal, Name, Policy, Spread, VolumeSpec};

/// Making one takes time for each disk and each changing volume, but not for the other volumes.
pub(crate) struct Layout<'a> {
    pub catalogue: &'a Catalogue,
    pub loads: &'a Loads,
    /// Sorted by identifier.
    pub disks: Vec<LaidDisk<'a>>,
    /// The members of the groups for which a plan has assumed a move.
    assumed: BTreeMap<VolumeId, Vec<ReplicaLocation>>,
    /// The disks that still have to delete a former replica of a group.
    former: BTreeSet<(VolumeId, DiskId)>,
}

pub(crate) struct LaidDisk<'a> {
    pub id: DiskId,
    pub node: NodeId,
    pub zone: Option<&'a str>,
    pub class: Option<&'a Name>,
    /// With all of its incoming replicas.
    pub space: Space,
    /// The disk and its node are active.
    pub is_active: bool,
    /// See [`Loads::is_working`].
    pub is_working: bool,
    placeable_bytes: u64,
    /// The blocks that count in the footprints of several replicas.
    shared_bytes: u64,
    replicas: u32,
}

/// A replica for which a disk is sought or judged.
#[derive(Clone)]
pub(crate) struct Subject<'a> {
    /// `None` for a new volume.
    pub volume: Option<VolumeId>,
    pub weight: Weight,
    pub policy: &'a Policy,
    catalogue: &'a Catalogue,
    spread: Spread,
    /// The disk that it is on.
    home: Option<DiskId>,
    /// The nodes of the other replicas of its group, with their zones.
    others: Vec<(NodeId, Option<&'a str>)>,
    /// How many replicas that it should stay apart from each node has.
    rivals: BTreeMap<NodeId, i64>,
}

/// What a replica costs on a disk. The fields are compared from the top.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Cost {
    /// 1 on a disk of another class.
    pub class: i64,
    /// The other replicas of its group in the same zone.
    pub zones: i64,
    /// The replicas on the same node that it should stay apart from.
    pub apart: i64,
    pub pressure: i64,
    /// 1 if no replica is on the node that the volume should be near.
    pub distance: i64,
    pub fill: i64,
}

impl<'a> Layout<'a> {
    pub fn new(catalogue: &'a Catalogue, loads: &'a Loads) -> Layout<'a> {
        let placed = catalogue.placed();
        let disks = catalogue.disks().iter().map(|(id, disk)| {
            let node = &catalogue.nodes()[&disk.node];
            let placed = placed.get(id).copied().unwrap_or_default();
            let load = loads.disks.get(id);
            LaidDisk {
                id: *id,
                node: disk.node,
                zone: node.zone.as_deref(),
                class: catalogue.disk_class(*id),
                space: Space::new(catalogue, disk, placed, load),
                is_active: disk.state == DiskState::Active && node.state == NodeState::Active,
                is_working: loads.is_working(*id),
                placeable_bytes: catalogue.placeable_bytes(disk, placed),
                shared_bytes: load.map_or(0, |load| load.held_bytes.saturating_sub(load.taken_bytes)),
                replicas: placed.replicas,
            }
        });
        let former = catalogue.tombstones().values().map(|tombstone| (tombstone.volume, tombstone.disk)).collect();
        let mut layout = Layout { catalogue, loads, disks: disks.collect(), assumed: BTreeMap::new(), former };
        if !bugs::INCOMING_NOT_COUNTED.is_planted() {
            layout.count_incoming();
        }
        layout
    }

    /// The layout once the replacements and the deletions in progress have ended.
    pub fn when_finished(catalogue: &'a Catalogue, loads: &'a Loads) -> Layout<'a> {
        let mut layout = Layout::new(catalogue, loads);
        for placement in catalogue.replacements() {
            let leaving = if placement.is_cancelling() { placement.target() } else { placement.source() };
            if let Some(disk) = leaving.and_then(|location| location.disk) {
                layout.lighten(disk, layout.freed_weight(placement.volume, layout.weight(&placement), disk));
            }
        }
        for tombstone in catalogue.tombstones().values() {
            let weight = Weight::new(tombstone.size_bytes, loads.footprint_bytes(tombstone.volume));
            layout.lighten(tombstone.disk, layout.freed_weight(tombstone.volume, weight, tombstone.disk));
        }
        layout.former.clear();
        layout
    }

    pub fn disk(&self, id: DiskId) -> &LaidDisk<'a> {
        &self.disks[self.index_of(id)]
    }

    pub fn disk_mut(&mut self, id: DiskId) -> &mut LaidDisk<'a> {
        let index = self.index_of(id);
        &mut self.disks[index]
    }

    /// The group as it is after its replacement in progress and the assumed moves.
    pub fn placement(&self, volume: VolumeId) -> Option<Placement<'a>> {
        let mut placement = self.catalogue.placement(volume)?;
        if let Some(members) = self.assumed.get(&volume) {
            placement.members.clone_from(members);
        } else if let Some(replacement) = placement.replacement.filter(|replacement| !replacement.is_cancelling) {
            placement.members.retain(|member| Some(member.replica) != replacement.old);
            placement.members.extend(placement.target());
        }
        placement.replacement = None;
        Some(placement)
    }

    pub fn weight(&self, placement: &Placement<'_>) -> Weight {
        if bugs::SIZE_FOR_FOOTPRINT.is_planted() {
            return Weight::new(placement.size_bytes, placement.size_bytes);
        }
        Weight::new(placement.size_bytes, self.loads.footprint_bytes(placement.volume))
    }

    /// The first replica of a new volume.
    pub fn new_subject(&self, spec: &VolumeSpec, policy: &'a Policy) -> Subject<'a> {
        Subject {
            volume: None,
            weight: Weight::of_promise(spec.size_bytes),
            policy,
            spread: spec.spread,
            catalogue: self.catalogue,
            home: None,
            others: Vec::new(),
            rivals: self.rivals(None, policy),
        }
    }

    /// This member of the group, or with `None` a further one.
    pub fn subject(&self, placement: &Placement<'a>, replica: Option<ReplicaId>) -> Subject<'a> {
        let is_subject = |member: &&ReplicaLocation| Some(member.replica) == replica;
        let others = placement.members.iter().filter(|member| !is_subject(member));
        Subject {
            volume: Some(placement.volume),
            weight: self.weight(placement),
            policy: placement.policy,
            spread: placement.spread,
            catalogue: self.catalogue,
            home: placement.members.iter().find(is_subject).and_then(|member| member.disk),
            others: others.map(|member| (member.node, self.catalogue.nodes()[&member.node].zone.as_deref())).collect(),
            rivals: self.rivals(Some(placement.volume), placement.policy),
        }
    }

    /// The disks on which the rules of the catalogue allow the replica. They know only its size.
    pub fn allowed<'s>(&'s self, subject: &'s Subject<'_>) -> impl Iterator<Item = &'s LaidDisk<'a>> {
        self.disks.iter().filter(move |disk| {
            disk.is_active
                && disk.placeable_bytes >= subject.weight.promised_bytes
                && subject.may_be_on(disk)
                && subject.volume.is_none_or(|volume| !self.former.contains(&(volume, disk.id)))
        })
    }

    /// Whether a copy of the replica to this disk can end.
    pub fn fits(&self, subject: &Subject<'_>, disk: &LaidDisk<'_>) -> bool {
        let was_too_small = subject.volume.is_some_and(|volume| self.loads.too_small.contains(&(volume, disk.id)));
        !was_too_small && disk.space.with(subject.weight).holds(subject.weight)
    }

    /// The disks to which a replica may move that could also stay.
    pub fn targets<'s>(&'s self, subject: &'s Subject<'_>) -> impl Iterator<Item = &'s LaidDisk<'a>> {
        // The reserve of every disk has space for the catalogue.
        let is_catalogue = subject.weight.promised_bytes == 0;
        self.allowed(subject).filter(move |disk| {
            let has_room = is_catalogue || disk.space.with(subject.weight).pressure(TARGET_PERCENT) == 0;
            disk.is_working && has_room && self.fits(subject, disk)
        })
    }

    /// What leaves a disk with a replica. Clones and their origins may share any of the disk's shared blocks.
    pub fn freed_weight(&self, volume: VolumeId, weight: Weight, disk: DiskId) -> Weight {
        let shared_bytes = self.disk(disk).shared_bytes;
        if shared_bytes == 0 || !self.catalogue.volumes.has_relatives(volume) {
            return weight;
        }
        Weight { used_bytes: weight.used_bytes.saturating_sub(shared_bytes), ..weight }
    }

    /// What the replica costs where it is.
    pub fn present_cost(&self, subject: &Subject<'_>) -> Cost {
        let Some((volume, home)) = subject.volume.zip(subject.home) else { return Cost::default() };
        let disk = self.disk(home);
        subject.cost(disk, disk.space.without(self.freed_weight(volume, subject.weight, home)), disk.space)
    }

    /// Plans go on as if the replica were on this disk.
    pub fn assume_moved(&mut self, subject: &Subject<'_>, to: DiskId) {
        let Some((volume, from)) = subject.volume.zip(subject.home) else { return };
        self.lighten(from, self.freed_weight(volume, subject.weight, from));
        self.burden(to, subject.weight);
        let mut members = self.placement(volume).expect("a subject is of a known group").members;
        for member in members.iter_mut().filter(|member| member.disk == Some(from)) {
            member.node = self.disk(to).node;
            member.disk = Some(to);
        }
        self.assumed.insert(volume, members);
    }

    pub fn burden(&mut self, id: DiskId, weight: Weight) {
        let disk = self.disk_mut(id);
        disk.space = disk.space.with(weight);
        disk.placeable_bytes = disk.placeable_bytes.saturating_sub(weight.promised_bytes);
    }

    fn lighten(&mut self, id: DiskId, weight: Weight) {
        let disk = self.disk_mut(id);
        disk.space = disk.space.without(weight);
        disk.placeable_bytes = disk.placeable_bytes.saturating_add(weight.promised_bytes);
    }

    fn index_of(&self, id: DiskId) -> usize {
        self.disks.binary_search_by_key(&id, |disk| disk.id).expect("the catalogue has the disk of each replica")
    }

    /// Adds what was still to be copied at the last survey, also for replicas that have become members since.
    fn count_incoming(&mut self) {
        let mut volumes: BTreeSet<VolumeId> = self.catalogue.replacements().map(|it| it.volume).collect();
        volumes.extend(self.loads.disks.values().flat_map(|load| load.incoming.keys()));
        for placement in volumes.into_iter().filter_map(|volume| self.catalogue.placement(volume)) {
            let loads = self.loads;
            let was_incoming =
                |disk: &DiskId| loads.disks.get(disk).is_some_and(|load| load.incoming.contains_key(&placement.volume));
            let arrived = placement.members.iter().filter_map(|member| member.disk).filter(was_incoming);
            for disk in arrived.chain(placement.target().and_then(|target| target.disk)) {
                let weight = self.weight(&placement);
                let used_bytes = weight.used_bytes.saturating_sub(loads.incoming(placement.volume, disk).copied_bytes);
                self.burden(disk, Weight { promised_bytes: 0, used_bytes, ..weight });
            }
        }
    }

    fn rivals(&self, volume: Option<VolumeId>, policy: &Policy) -> BTreeMap<NodeId, i64> {
        let mut rivals = BTreeMap::new();
        let of_set = policy.apart.iter().flat_map(|set| self.catalogue.volumes.apart_set(set));
        for placement in of_set.filter(|other| Some(*other) != volume).filter_map(|other| self.placement(other)) {
            for member in placement.members {
                *rivals.entry(member.node).or_default() += 1;
            }
        }
        rivals
    }
}

impl<'a> Subject<'a> {
    pub fn cost_on(&self, disk: &LaidDisk<'_>) -> Cost {
        self.cost(disk, disk.space, disk.space.with(self.weight))
    }

    /// Orders the disks for a replica that needs one. The fill of a disk with much data does not rise by a promise, so
    /// this compares the fill itself.
    pub fn rank_of(&self, disk: &LaidDisk<'_>) -> (Cost, u32) {
        let surcharge = partners::surcharge(self.catalogue, disk.node, self.others.iter().map(|(node, _)| *node));
        (Cost { fill: disk.space.with(self.weight).fill() + surcharge, ..self.cost_on(disk) }, disk.replicas)
    }

    /// The other replicas in this zone.
    pub fn others_in(&self, zone: Option<&str>) -> i64 {
        self.others.iter().filter(|(_, other)| *other == zone).count() as i64
    }

    pub fn has_class_of(&self, disk: &LaidDisk<'_>) -> bool {
        self.policy.class.as_ref().is_none_or(|class| disk.class == Some(class))
    }

    /// A measure of the work that finding its rivals has been.
    pub fn rival_count(&self) -> usize {
        self.rivals.values().sum::<i64>() as usize
    }

    /// The replica is placed, and this stands for the next one of the volume.
    pub fn place_on(&mut self, disk: &LaidDisk<'a>) {
        self.others.push((disk.node, disk.zone));
    }

    pub fn may_be_on(&self, disk: &LaidDisk<'_>) -> bool {
        let has_own_zone = || disk.zone.is_some() && self.others_in(disk.zone) == 0;
        self.home != Some(disk.id)
            && self.others.iter().all(|(node, _)| *node != disk.node)
            && self.has_class_of(disk)
            && (self.spread == Spread::Node || has_own_zone())
    }

    fn cost(&self, disk: &LaidDisk<'_>, without: Space, with: Space) -> Cost {
        let is_far = |near: NodeId| disk.node != near && self.others.iter().all(|(node, _)| *node != near);
        Cost {
            class: i64::from(!self.has_class_of(disk)),
            zones: self.others_in(disk.zone),
            apart: self.rivals.get(&disk.node).copied().unwrap_or(0),
            pressure: with.pressure(PRESSURE_PERCENT) - without.pressure(PRESSURE_PERCENT),
            distance: i64::from(self.policy.near.is_some_and(is_far)),
            fill: with.fill_cost() - without.fill_cost(),
        }
    }
}

impl Cost {
    /// The first goal in which `other` differs, and by how much it is better in that; `None` unless it is.
    pub fn gain(self, other: Cost) -> Option<(Goal, i64)> {
        let differences = [
            (Goal::Class, self.class - other.class),
            (Goal::Zones, self.zones - other.zones),
            (Goal::Apart, self.apart - other.apart),
            (Goal::Pressure, self.pressure - other.pressure),
            (Goal::Near, self.distance - other.distance),
            (Goal::Even, self.fill - other.fill),
        ];
        differences.into_iter().find(|(_, gain)| *gain != 0).filter(|(_, gain)| *gain > 0)
    }
}
