//! Nodes and volumes for tests.

use holdfast_views::{Node, Volume};
use holdfast_wire_api::v1;

/// A connected node with one disk, whose identifier is the node's name.
pub fn node(name: &str, placeable_bytes: u64) -> Node {
    let life = v1::DiskLife::Active.into();
    let disks = vec![v1::ClusterDisk { disk_id: name.into(), life, placeable_bytes, ..v1::ClusterDisk::default() }];
    let state = v1::NodeState::Active.into();
    Node::from(&v1::ClusterNode { name: name.into(), state, connected: true, disks, ..v1::ClusterNode::default() })
}

/// A volume of one byte, with the identifier `id-NAME`.
/// The replica on a node whose name ends with `!` is unreachable, and with `+` a learner.
pub fn volume(name: &str, nodes: &[&str]) -> Volume {
    let replica = |node: &&str| {
        let condition = match node.chars().last() {
            Some('!') => v1::ReplicaCondition::Unreachable,
            Some('+') => v1::ReplicaCondition::Learner,
            _ => v1::ReplicaCondition::Healthy,
        };
        v1::ReplicaStatus {
            node_name: node.trim_end_matches(['!', '+']).into(),
            healthy: condition == v1::ReplicaCondition::Healthy,
            condition: condition.into(),
            ..v1::ReplicaStatus::default()
        }
    };
    Volume::from(&v1::Volume {
        volume_id: format!("id-{name}"),
        name: name.into(),
        size_bytes: 1,
        state: v1::VolumeState::Ready.into(),
        replicas: nodes.iter().map(replica).collect(),
        ..v1::Volume::default()
    })
}
