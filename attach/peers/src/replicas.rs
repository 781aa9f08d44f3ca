//! [`Replicas`]: keeps a volume connected to the nodes that have its replicas.

use holdfast_attach_client::Client;
use holdfast_attach_handover::{KnownNodes, NodeChange};
use holdfast_types::id::{NodeId, VolumeId};
use holdfast_types::time::Timestamp;

use crate::address::NodeAddress;
use crate::peers::Peers;

/// The parts of an attached volume that change when its replicas move.
pub struct Replicas<'a> {
    pub volume: VolumeId,
    /// The volume counts as one user of each of them in [`Peers`].
    pub nodes: &'a mut KnownNodes<NodeAddress>,
    pub client: &'a mut Client,
}

impl Replicas<'_> {
    /// The leader reports the volume's current replicas: disconnects from nodes that have none any more and connects to
    /// new ones.
    pub fn replace(self, now: Timestamp, peers: &mut Peers, replicas: Vec<(NodeId, String)>) {
        let changes = self.nodes.on_replicas(replicas);
        self.carry_out(now, peers, changes);
    }

    /// Connects to those of the nodes that are not known yet.
    pub fn extend(self, now: Timestamp, peers: &mut Peers, replicas: Vec<(NodeId, String)>) {
        let changes = self.nodes.on_more_replicas(replicas);
        self.carry_out(now, peers, changes);
    }

    fn carry_out(self, now: Timestamp, peers: &mut Peers, changes: Vec<NodeChange<NodeAddress>>) {
        let volume = self.volume;
        for change in changes {
            match change {
                NodeChange::Added(entry) => {
                    tracing::info!(%volume, node = %entry.node, address = %entry.address, "replica added on this node");
                    peers.add(now, &entry);
                    peers.announce(now, entry.node, self.client);
                }
                NodeChange::Removed(node) => {
                    tracing::info!(%volume, %node, "replica removed from this node");
                    peers.remove(node);
                }
                NodeChange::InvalidAddress(node, address) => {
                    tracing::warn!(%volume, %node, %address, "cannot connect to a replica: invalid address");
                }
            }
        }
    }
}
