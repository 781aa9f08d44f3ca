//! What the loss of a node would do, and whether its replicas have another place. Both are estimates for people: the
//! metadata plane decides when an action is requested.

use std::cmp::Reverse;

use holdfast_views::{DiskLife, Node, NodeState, Replica, ReplicaCondition, Volume};

/// What happens to a volume without its replica on one node. In rising order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Impact {
    /// The others are a quorum.
    Continues,
    /// Requests wait until this or another node is back.
    Waits,
    /// No other replica is known to be current.
    Lost,
}

/// `None`: the volume has no replica there.
pub fn of_volume(volume: &Volume, node: &str) -> Option<Impact> {
    volume.replicas.iter().find(|replica| replica.node == node)?;
    let votes =
        |replica: &&Replica| !matches!(replica.condition, ReplicaCondition::Learner | ReplicaCondition::Creating);
    let voters = volume.replicas.iter().filter(votes);
    let current = voters.clone().filter(|replica| replica.healthy && replica.node != node).count();
    Some(match current {
        0 => Impact::Lost,
        current if 2 * current <= voters.count() => Impact::Waits,
        _ => Impact::Continues,
    })
}

/// Whether the metadata plane keeps its quorum without the node.
pub fn keeps_metadata(nodes: &[Node], node: &Node) -> bool {
    let members = nodes.iter().filter(|other| other.metadata_member);
    let left = members.clone().filter(|other| other.connected && other.name != node.name).count();
    !node.metadata_member || 2 * left > members.count()
}

/// The volumes whose replica on the node fits on no other, when the largest are placed first.
pub fn without_place<'a>(nodes: &[Node], volumes: impl Iterator<Item = &'a Volume>, node: &str) -> Vec<&'a Volume> {
    let takes_replicas = |other: &&Node| other.connected && other.state == NodeState::Active;
    let disks = nodes.iter().filter(takes_replicas).flat_map(|other| other.disks.iter().map(move |disk| (other, disk)));
    let disks = disks.filter(|(_, disk)| disk.state == DiskLife::Active);
    let mut places: Vec<(&str, u64)> = disks.map(|(other, disk)| (&*other.name, disk.placeable_bytes)).collect();
    let has = |volume: &Volume, node: &str| volume.replicas.iter().any(|replica| replica.node == node);
    let mut volumes: Vec<&Volume> = volumes.filter(|volume| has(volume, node)).collect();
    volumes.sort_by_key(|volume| Reverse(volume.size_bytes));
    volumes.retain(|volume| {
        let fitting = places.iter_mut().filter(|(other, bytes)| *bytes >= volume.size_bytes && !has(volume, other));
        fitting.max_by_key(|(_, bytes)| *bytes).map(|(_, bytes)| *bytes -= volume.size_bytes).is_none()
    });
    volumes
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{node, volume};

    #[test]
    fn a_volume_continues_only_with_a_current_majority_of_its_voters() {
        for (nodes, impact) in [
            (&["a", "b", "c"][..], Some(Impact::Continues)),
            (&["a!", "b", "c"], Some(Impact::Continues)),
            (&["a", "b", "c", "d+"], Some(Impact::Continues)),
            (&["a", "b"], Some(Impact::Waits)),
            (&["a", "b", "c!", "d+"], Some(Impact::Waits)),
            (&["a", "b!", "c!"], Some(Impact::Lost)),
            (&["a", "b+"], Some(Impact::Lost)),
            (&["b"], None),
        ] {
            assert_eq!(of_volume(&volume("v", nodes), "a"), impact, "{nodes:?}");
        }
    }

    #[test]
    fn a_replica_needs_space_on_a_connected_node_that_has_none_of_its_volume() {
        let nodes = [node("a", 9), node("b", 9), node("c", 1), Node { connected: false, ..node("d", 9) }];
        let volumes = [volume("first", &["a", "b"]), volume("second", &["a", "b"]), volume("third", &["a"])];
        let names: Vec<&str> = without_place(&nodes, volumes.iter(), "a").iter().map(|it| &*it.name).collect();
        assert_eq!(names, ["second"]);
    }
}
