//! [`Duplicates`]: processes that register with the identity of a node that runs elsewhere, and how they and those that
//! [`crate::claims`] refuses are reported. Runs at the metadata leader.

use std::collections::BTreeMap;
use std::time::Instant;

use holdfast_reasons::Reason;
use holdfast_types::id::NodeId;
use holdfast_wire_api::v1;
use parking_lot::{Mutex, MutexGuard};

use super::convert;
use crate::claims::{Duplicate, Process, REMEMBERED_FOR};

const ACTION: &str =
    "stop the copy and erase its disks; add a storage node with an empty disk and an identity of its own";

/// The last refused registration of each node of the catalogue.
#[derive(Default)]
pub(super) struct Duplicates(Mutex<BTreeMap<NodeId, Refused>>);

struct Refused {
    /// When the registered process last answered.
    at: Instant,
    registered_address: String,
    address: String,
}

impl Duplicates {
    /// Whether the process at `address` has recently run beside the registered one, which may only be restarting now.
    pub fn is_known(&self, node: NodeId, address: &str) -> bool {
        self.recent().get(&node).is_some_and(|refused| refused.address == address)
    }

    pub fn note(&self, node: NodeId, registered_address: String, address: String) {
        self.recent().insert(node, Refused { at: Instant::now(), registered_address, address });
    }

    /// Gives each node that runs twice one reason, in place of those that its peers have reported.
    pub fn attribute(&self, nodes: &mut [v1::ClusterNode]) {
        let is_duplicate = |reason: &mut v1::Reason| reason.code == Reason::DuplicateIdentity.code();
        let reported = nodes.iter_mut().flat_map(|node| node.reasons.extract_if(.., is_duplicate));
        let mut messages: BTreeMap<String, String> = reported.map(|reason| (reason.subject, reason.message)).collect();
        // A registration has the addresses at which the processes listen, and a connection only their hosts.
        for (node, refused) in self.recent().iter() {
            messages.insert(format!("node/{node}"), message(&refused.registered_address, &refused.address));
        }
        for node in nodes {
            if let Some(message) = messages.get(&format!("node/{}", node.node_id)) {
                let (message, subject) = (format!("node {}: {message}", node.name), format!("node/{}", node.name));
                node.reasons.insert(0, convert::reason(Reason::DuplicateIdentity, message, ACTION, subject));
            }
        }
    }

    fn recent(&self) -> MutexGuard<'_, BTreeMap<NodeId, Refused>> {
        let mut refused = self.0.lock();
        refused.retain(|_, refused| refused.at.elapsed() < REMEMBERED_FOR);
        refused
    }
}

/// What a node reports about a peer of which a second process connects.
pub(super) fn of_peer(node: NodeId, Duplicate { admitted, refused }: Duplicate) -> v1::Reason {
    let host = |process: Process| process.host.map_or("an unknown address".into(), |host| host.to_string());
    let message = message(&host(admitted), &host(refused));
    convert::reason(Reason::DuplicateIdentity, message, ACTION, format!("node/{node}"))
}

pub(super) fn message(admitted: &str, refused: &str) -> String {
    format!(
        "two processes have the same identity: the one at {admitted} was first, and the one at {refused} is refused"
    )
}
