//! Replaces the identifiers of shards by those of their nodes. Groups know their members by shard; people, clients and
//! the catalogue know nodes.

use holdfast_storage_node_shard::{AdminError, AdminReply, ReplicaReport, ShardReport, VolumeReport};
use holdfast_types::id::NodeId;
use holdfast_wire_protocol::session::Reply;

/// Returns the node of a shard.
pub(crate) type NodeOf<'a> = &'a dyn Fn(NodeId) -> NodeId;

pub(crate) fn name_in_reply(reply: &mut Reply, node_of: NodeOf<'_>) {
    if let Reply::NotLeader { leader: Some(leader), .. } = reply {
        *leader = node_of(*leader);
    }
}

pub(crate) fn name_in_answer(answer: &mut AdminReply, node_of: NodeOf<'_>) {
    match answer {
        AdminReply::Report(report) => name_in_report(report, node_of),
        AdminReply::Volumes { volumes, .. } => volumes.iter_mut().for_each(|volume| name_in_volume(volume, node_of)),
        AdminReply::Failed(
            AdminError::NotLeader { leader: Some(node) }
            | AdminError::Outdated { node }
            | AdminError::VersionUnknown { node },
        ) => {
            *node = node_of(*node);
        }
        _ => {}
    }
}

fn name_in_report(report: &mut ShardReport, node_of: NodeOf<'_>) {
    report.volumes.iter_mut().for_each(|volume| name_in_volume(volume, node_of));
    report.metadata.iter_mut().for_each(|metadata| name_in_replica(metadata, node_of));
    report.peers.iter_mut().for_each(|(peer, ..)| *peer = node_of(*peer));
}

fn name_in_volume(volume: &mut VolumeReport, node_of: NodeOf<'_>) {
    name_in_replica(&mut volume.replica, node_of);
    volume.slow.iter_mut().for_each(|slow| *slow = node_of(*slow));
    if let Some(last) = &mut volume.repair.last {
        last.from = node_of(last.from);
    }
}

fn name_in_replica(replica: &mut ReplicaReport, node_of: NodeOf<'_>) {
    let members = replica.members.iter_mut().chain(&mut replica.outgoing).map(|member| &mut member.node);
    for node in members.chain(&mut replica.leader).chain(&mut replica.outdated) {
        *node = node_of(*node);
    }
}
