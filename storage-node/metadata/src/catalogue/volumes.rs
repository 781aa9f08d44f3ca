//! [`Volumes`]: the volumes of the catalogue, with what commands and plans would otherwise compute from all of them.
//!
//! Commands are applied on a thread that also serves reads and writes, so their cost must not grow with the catalogue.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;

use holdfast_types::id::{DiskId, NodeId, ReplicaId, VolumeId};
use serde::{Deserialize, Serialize, Serializer};

use super::{Member, Placed, Volume, VolumeState};

/// The names of the fields for the key and the count of updates, and the longest count.
const EXTRA_FIELD_BYTES: usize = 32;

/// Only the volumes are encoded and compared.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(from = "BTreeMap<VolumeId, Volume>")]
pub(crate) struct Volumes {
    all: BTreeMap<VolumeId, Volume>,
    /// The name of a volume never changes.
    by_name: BTreeMap<String, VolumeId>,
    /// The volumes of each set that stays apart. A policy changes only by [`Volumes::insert`].
    apart: BTreeMap<String, BTreeSet<VolumeId>>,
    /// Of all volumes but `lent`.
    sums: Sums,
    /// Has every volume that is not steady, and perhaps `lent`.
    changing: BTreeSet<VolumeId>,
    /// The volume that [`Volumes::get_mut`] returned last. The caller may have changed it since.
    lent: Option<VolumeId>,
}

#[derive(Clone, Debug, Default)]
struct Sums {
    replicas: BTreeSet<ReplicaId>,
    /// Promised bytes and replicas; without disks that have none.
    placed: BTreeMap<DiskId, (u128, u32)>,
    extra_bytes: usize,
    /// The number of clones of each volume that has some.
    clones: BTreeMap<VolumeId, u32>,
    /// How many volumes a node shares with each other node; without zeroes.
    partners: BTreeMap<NodeId, BTreeMap<NodeId, u32>>,
}

impl Volumes {
    pub fn insert(&mut self, id: VolumeId, volume: Volume) -> Option<Volume> {
        let former = self.remove(&id);
        self.by_name.insert(volume.name.to_string(), id);
        if let Some(set) = &volume.policy.apart {
            self.apart.entry(set.clone()).or_default().insert(id);
        }
        self.all.insert(id, volume);
        self.count(id);
        former
    }

    pub fn remove(&mut self, id: &VolumeId) -> Option<Volume> {
        self.take_back();
        let volume = self.all.remove(id)?;
        self.by_name.remove(volume.name.as_str());
        if let Some(name) = &volume.policy.apart {
            let set = self.apart.get_mut(name).expect("the volume was inserted");
            set.remove(id);
            if set.is_empty() {
                self.apart.remove(name);
            }
        }
        self.changing.remove(id);
        self.sums.subtract(&volume);
        Some(volume)
    }

    pub fn get_mut(&mut self, id: &VolumeId) -> Option<&mut Volume> {
        self.take_back();
        let volume = self.all.get_mut(id)?;
        self.sums.subtract(volume);
        self.changing.insert(*id);
        self.lent = Some(*id);
        Some(volume)
    }

    pub fn named(&self, name: &str) -> Option<(VolumeId, &Volume)> {
        self.by_name.get(name).map(|id| (*id, &self.all[id]))
    }

    /// The volumes that are not steady, in the order of their identifiers.
    pub fn changing(&self) -> impl Iterator<Item = (&VolumeId, &Volume)> {
        self.changing.iter().map(|id| (id, &self.all[id])).filter(|(_, volume)| !is_steady(volume))
    }

    /// What is promised to members, and to replicas that will be members.
    pub fn placed(&self) -> BTreeMap<DiskId, Placed> {
        let placed = |(bytes, replicas): (u128, u32)| Placed { bytes: bytes.try_into().unwrap_or(u64::MAX), replicas };
        let mut sums = Sums { placed: self.sums.placed.clone(), ..Sums::default() };
        self.lent().inspect(|volume| sums.add(volume));
        sums.placed.into_iter().map(|(disk, sum)| (disk, placed(sum))).collect()
    }

    /// Whether the replica is a member of a volume, or will be.
    pub fn has_replica(&self, replica: ReplicaId) -> bool {
        let mut of_lent = self.lent().into_iter().flat_map(members);
        self.sums.replicas.contains(&replica) || of_lent.any(|member| member.replica == replica)
    }

    pub fn apart_set(&self, name: &str) -> impl Iterator<Item = VolumeId> + use<'_> {
        self.apart.get(name).into_iter().flatten().copied()
    }

    /// Whether the volume is a clone, or has one.
    pub fn has_relatives(&self, id: VolumeId) -> bool {
        self.all.get(&id).is_some_and(|volume| volume.origin.is_some())
            || self.sums.clones.contains_key(&id)
            || self.lent().and_then(|lent| lent.origin).is_some_and(|origin| origin.volume == id)
    }

    /// The other nodes with which this one shares a volume.
    pub fn partners(&self, node: NodeId) -> BTreeSet<NodeId> {
        let of_lent =
            self.lent().into_iter().flat_map(node_pairs).filter(|(one, _)| *one == node).map(|(_, other)| other);
        self.sums.partners.get(&node).into_iter().flat_map(BTreeMap::keys).copied().chain(of_lent).collect()
    }

    /// The encoded size of all keys, policies and counts of updates.
    pub fn extra_bytes(&self) -> usize {
        self.sums.extra_bytes + self.lent().map_or(0, extra_bytes)
    }

    fn lent(&self) -> Option<&Volume> {
        self.lent.map(|id| &self.all[&id])
    }

    fn take_back(&mut self) {
        if let Some(id) = self.lent.take() {
            self.count(id);
        }
    }

    fn count(&mut self, id: VolumeId) {
        let volume = &self.all[&id];
        self.sums.add(volume);
        let _ = if is_steady(volume) { self.changing.remove(&id) } else { self.changing.insert(id) };
    }
}

impl Sums {
    fn add(&mut self, volume: &Volume) {
        for Member { replica, disk, .. } in members(volume) {
            self.replicas.insert(replica);
            let (bytes, replicas) = self.placed.entry(disk).or_default();
            *bytes += u128::from(volume.spec.size_bytes);
            *replicas += 1;
        }
        for (one, other) in node_pairs(volume) {
            *self.partners.entry(one).or_default().entry(other).or_default() += 1;
        }
        self.extra_bytes += extra_bytes(volume);
        if let Some(origin) = volume.origin {
            *self.clones.entry(origin.volume).or_default() += 1;
        }
    }

    fn subtract(&mut self, volume: &Volume) {
        for Member { replica, disk, .. } in members(volume) {
            self.replicas.remove(&replica);
            let (bytes, replicas) = self.placed.get_mut(&disk).expect("the volume was added");
            *bytes -= u128::from(volume.spec.size_bytes);
            *replicas -= 1;
            if *replicas == 0 {
                self.placed.remove(&disk);
            }
        }
        for (one, other) in node_pairs(volume) {
            let partners = self.partners.get_mut(&one).expect("the volume was added");
            count_down(partners, &other);
            if partners.is_empty() {
                self.partners.remove(&one);
            }
        }
        self.extra_bytes -= extra_bytes(volume);
        if let Some(origin) = volume.origin {
            count_down(&mut self.clones, &origin.volume);
        }
    }
}

fn count_down<K: Ord>(counts: &mut BTreeMap<K, u32>, key: &K) {
    let count = counts.get_mut(key).expect("the volume was added");
    *count -= 1;
    if *count == 0 {
        counts.remove(key);
    }
}

/// Whether the volume is as it should be, unless one of its replicas has to leave its disk.
fn is_steady(volume: &Volume) -> bool {
    let replicas = volume.spec.replicas;
    let has_its_members = volume.replacement.is_none() && volume.members.len() == usize::from(replicas);
    volume.state == VolumeState::Ready && !volume.is_resizing() && volume.noted == Some(replicas) && has_its_members
}

fn members(volume: &Volume) -> impl Iterator<Item = Member> {
    volume.members.iter().chain(volume.incoming()).map(|entry| entry.member)
}

/// Each in both orders.
fn node_pairs(volume: &Volume) -> impl Iterator<Item = (NodeId, NodeId)> {
    let pairs = members(volume).flat_map(move |one| members(volume).map(move |other| (one.node, other.node)));
    pairs.filter(|(one, other)| one != other)
}

fn extra_bytes(volume: &Volume) -> usize {
    let key_bytes = volume.key.as_ref().map_or(0, |key| key.as_str().len());
    let field_bytes = if volume.key.is_some() || volume.updates > 0 { EXTRA_FIELD_BYTES } else { 0 };
    field_bytes + key_bytes + volume.policy.encoded_bytes()
}

impl Deref for Volumes {
    type Target = BTreeMap<VolumeId, Volume>;

    fn deref(&self) -> &Self::Target {
        &self.all
    }
}

impl From<BTreeMap<VolumeId, Volume>> for Volumes {
    fn from(all: BTreeMap<VolumeId, Volume>) -> Volumes {
        let mut volumes = Volumes::default();
        for (id, volume) in all {
            volumes.insert(id, volume);
        }
        volumes
    }
}

impl Serialize for Volumes {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.all.serialize(serializer)
    }
}

impl PartialEq for Volumes {
    fn eq(&self, other: &Volumes) -> bool {
        self.all == other.all
    }
}

impl Eq for Volumes {}
