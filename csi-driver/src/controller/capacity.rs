//! Computes how much space is left for new volumes. Pure, from the figures of the catalogue.
//!
//! Volumes are thinly provisioned, but count here with their full size, against as much of each disk as the cluster's
//! overcommit ratio allows.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_crds::Spread;
use holdfast_wire_api::v1::{ClusterDisk, ClusterNode, DiskLife, DiskState, NodeState};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Capacity {
    /// The largest possible sum of the sizes of further volumes.
    pub available_bytes: u64,
    /// The largest volume that can be created now.
    pub largest_bytes: u64,
}

/// Space in one failure domain, a node or a zone: each replica of a volume is in another one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Domain {
    /// On all of its disks together.
    all: u64,
    /// On the disk with the most space.
    most: u64,
}

/// The capacity for volumes with this number of replicas and this spread.
pub fn placeable(nodes: &[ClusterNode], replicas: usize, spread: Spread) -> Capacity {
    let mut domains: BTreeMap<&str, Domain> = BTreeMap::new();
    for node in nodes.iter().filter(|node| node.state() == NodeState::Active) {
        let key = match spread {
            Spread::Node => node.node_id.as_str(),
            Spread::Zone if node.zone.is_empty() => continue,
            Spread::Zone => node.zone.as_str(),
        };
        let domain = domains.entry(key).or_default();
        for space in node.disks.iter().map(space) {
            domain.all += space;
            domain.most = domain.most.max(space);
        }
    }
    // Each volume takes its size in as many domains as it has replicas. Space in the k largest domains beyond the sum
    // of all sizes cannot be used, which gives one upper bound for each k; the smallest of them can be reached.
    let mut all: Vec<u64> = domains.values().map(|domain| domain.all).collect();
    all.sort_unstable_by(|a, b| b.cmp(a));
    let bound = |taken: usize| all.iter().skip(taken).sum::<u64>() / (replicas - taken) as u64;
    let mut most: Vec<u64> = domains.values().map(|domain| domain.most).collect();
    most.sort_unstable_by(|a, b| b.cmp(a));
    Capacity {
        available_bytes: (0..replicas).map(bound).min().unwrap_or_default(),
        largest_bytes: replicas.checked_sub(1).and_then(|last| most.get(last)).copied().unwrap_or_default(),
    }
}

/// The nodes with only their disks of this class, which is empty for any.
pub fn of_class(mut nodes: Vec<ClusterNode>, class: &str) -> Vec<ClusterNode> {
    nodes.iter_mut().for_each(|node| node.disks.retain(|disk| class.is_empty() || disk.class == class));
    nodes
}

/// The number of failure domains that accept replicas.
pub fn domains(nodes: &[ClusterNode], spread: Spread) -> usize {
    let accepts_replicas = |disk: &ClusterDisk| disk.state() == DiskState::Formatted && disk.life() == DiskLife::Active;
    let able = nodes.iter().filter(|node| node.state() == NodeState::Active && node.disks.iter().any(accepts_replicas));
    let keys: BTreeSet<&str> = match spread {
        Spread::Node => able.map(|node| node.node_id.as_str()).collect(),
        Spread::Zone => able.map(|node| node.zone.as_str()).filter(|zone| !zone.is_empty()).collect(),
    };
    keys.len()
}

/// Bytes that new replicas may use on a disk.
pub fn space(disk: &ClusterDisk) -> u64 {
    let accepts_replicas = disk.state() == DiskState::Formatted && disk.life() == DiskLife::Active;
    if accepts_replicas { disk.placeable_bytes } else { 0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;

    fn node(name: &str, zone: &str, rooms: &[u64]) -> ClusterNode {
        let disk = |space: &u64| ClusterDisk {
            state: DiskState::Formatted.into(),
            life: DiskLife::Active.into(),
            capacity_bytes: 100 * GIB,
            free_bytes: 90 * GIB,
            placeable_bytes: *space,
            ..ClusterDisk::default()
        };
        ClusterNode {
            node_id: name.into(),
            zone: zone.into(),
            state: NodeState::Active.into(),
            disks: rooms.iter().map(disk).collect(),
            ..ClusterNode::default()
        }
    }

    fn capacity(available: u64, largest: u64) -> Capacity {
        Capacity { available_bytes: available * GIB, largest_bytes: largest * GIB }
    }

    #[test]
    fn each_replica_needs_another_node() {
        let nodes = [node("a", "", &[10 * GIB]), node("b", "", &[6 * GIB]), node("c", "", &[4 * GIB])];
        assert_eq!(placeable(&nodes, 3, Spread::Node), capacity(4, 4));
        assert_eq!(
            placeable(&nodes, 2, Spread::Node),
            capacity(10, 6),
            "6+4, and the same from the first node, in two or more volumes"
        );
        assert_eq!(placeable(&nodes, 1, Spread::Node), capacity(20, 10));
        assert_eq!(placeable(&nodes, 4, Spread::Node), capacity(0, 0));
        assert_eq!(placeable(&[], 3, Spread::Node), capacity(0, 0));
    }

    #[test]
    fn a_zone_counts_once() {
        let nodes = [
            node("a", "x", &[10 * GIB]),
            node("b", "x", &[8 * GIB]),
            node("c", "y", &[4 * GIB]),
            node("d", "", &[50 * GIB]),
        ];
        assert_eq!(placeable(&nodes, 2, Spread::Zone), capacity(4, 4));
        assert_eq!(placeable(&nodes, 3, Spread::Zone), capacity(0, 0), "there are two zones");
        assert_eq!(placeable(&nodes, 2, Spread::Node), capacity(22, 10));
        assert_eq!((domains(&nodes, Spread::Node), domains(&nodes, Spread::Zone)), (4, 2));
    }

    #[test]
    fn disks_that_accept_no_replicas_have_no_capacity() {
        let mut draining = node("a", "", &[10 * GIB]);
        draining.state = NodeState::Draining.into();
        let mut lost = node("b", "", &[10 * GIB]);
        lost.disks[0].life = DiskLife::Lost.into();
        let mut failed = node("c", "", &[10 * GIB]);
        failed.disks[0].state = DiskState::Failed.into();
        let nodes = [draining, lost, failed];
        assert_eq!((placeable(&nodes, 1, Spread::Node), domains(&nodes, Spread::Node)), (capacity(0, 0), 0));
    }

    #[test]
    fn a_replica_is_on_one_disk_only() {
        let nodes = [node("a", "", &[10 * GIB, 5 * GIB])];
        assert_eq!(placeable(&nodes, 1, Spread::Node), capacity(15, 10));
    }
}
