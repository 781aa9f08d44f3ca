//! Voters for which an election waits because they may have doubtful entries: finds out whether they are declared lost.
//!
//! A lost disk stays lost, so every replica of the catalogue may answer, also while the metadata group itself waits.

use bytes::Bytes;
use holdfast_storage_node_metadata::intent::{Control, Voter};
use holdfast_types::id::{GroupId, NodeId};

use crate::shard::Shard;

impl Shard {
    pub(super) fn on_voter_awaited(&mut self, from: NodeId, voter: Voter) {
        if self.is_declared_lost(voter) {
            self.core.send_control(from, Bytes::from(Control::Lost(voter).encode()));
        }
    }

    pub(super) fn on_voter_lost(&mut self, Voter { group, replica }: Voter) {
        if let Some(volume) = self.volumes.get_mut(&group) {
            volume.replica.on_voter_lost(replica);
        } else if let Some(metadata) = self.metadata.as_mut().filter(|metadata| metadata.group() == group) {
            metadata.replica.on_voter_lost(replica);
        }
    }

    /// Called with each candidacy. A shard does not know which nodes have the catalogue, so it asks all.
    pub(super) fn ask_about_awaited(&mut self, group: GroupId) {
        let metadata = self.metadata.as_ref().filter(|metadata| metadata.group() == group);
        let wait = match self.volumes.get(&group) {
            Some(volume) => volume.replica.tail_wait(),
            None => metadata.and_then(|metadata| metadata.replica.tail_wait()),
        };
        let Some(wait) = wait.cloned() else { return };
        for replica in wait.voters {
            let voter = Voter { group, replica };
            if self.is_declared_lost(voter) {
                self.on_voter_lost(voter);
                continue;
            }
            let question = Bytes::from(Control::Awaited(voter).encode());
            for node in self.core.connected.clone() {
                self.core.send_control(node, question.clone());
            }
        }
    }

    fn is_declared_lost(&self, voter: Voter) -> bool {
        let Some(metadata) = &self.metadata else { return false };
        let catalogue = metadata.catalogue();
        let Some(placement) = catalogue.placement(voter.group.volume) else { return false };
        // The new member of a replacement votes before the catalogue lists it.
        let incoming = placement.incoming().map(|new| new.member.into());
        placement
            .members
            .iter()
            .chain(&incoming)
            .any(|place| place.replica == voter.replica && !catalogue.counts(place))
    }
}
