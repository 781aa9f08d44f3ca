//! [`KnownNodes`]: the nodes at which the user of a volume searches for its replicas, and those that the next agent
//! starts with.
//!
//! Which reports to believe is decided by the client. Its driver passes them on to here, connects and disconnects as
//! the result says, and stores the *note* of the volume's device whenever [`KnownNodes::take_note_due`] says so.
//!
//! Invariants:
//! 1. No node is known twice.
//! 2. The note has 1 to [`NODES_MAX`] nodes, so the next agent accepts it.

use std::collections::BTreeSet;

use holdfast_types::id::NodeId;

use crate::bugs;

/// More nodes than a volume ever has replicas, including learners that are being added.
pub const NODES_MAX: usize = 16;

/// A node, with what its driver needs to connect to it.
pub trait NodeEntry: Clone + PartialEq {
    /// `None` if the address, which a storage node has reported, is invalid.
    fn parse(node: NodeId, address: &str) -> Option<Self>;

    fn node(&self) -> NodeId;
}

/// For a network that needs no addresses.
impl NodeEntry for NodeId {
    fn parse(node: NodeId, _: &str) -> Option<NodeId> {
        Some(node)
    }

    fn node(&self) -> NodeId {
        *self
    }
}

#[derive(Clone, Debug)]
pub struct KnownNodes<E> {
    /// In the order in which they became known.
    entries: Vec<E>,
    /// What the next agent is to start with.
    noted: Vec<E>,
    /// `noted` has changed since the note was stored.
    is_note_outdated: bool,
}

/// What the driver has to do, in the order given.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NodeChange<E> {
    /// Connect to the node, and notify the client if it is connected already.
    Added(E),
    /// The volume needs the connection no more.
    Removed(NodeId),
    /// The node has a replica, and cannot be connected to.
    InvalidAddress(NodeId, String),
}

impl<E: NodeEntry> KnownNodes<E> {
    /// Starts with the nodes of an attach command or of a note.
    ///
    /// Panics if there are none.
    pub fn new(mut entries: Vec<E>) -> KnownNodes<E> {
        assert!(!entries.is_empty(), "a volume has replicas");
        // A node that lost its replica is listed twice while a new replica is created on it.
        let mut named = BTreeSet::new();
        entries.retain(|entry| named.insert(entry.node()));
        let nodes = KnownNodes { noted: newest(&entries).to_vec(), entries, is_note_outdated: false };
        nodes.assert_invariants();
        nodes
    }

    /// The nodes to be connected to.
    pub fn entries(&self) -> &[E] {
        &self.entries
    }

    pub fn ids(&self) -> Vec<NodeId> {
        self.entries.iter().map(E::node).collect()
    }

    pub fn contains(&self, node: NodeId) -> bool {
        self.entries.iter().any(|entry| entry.node() == node)
    }

    /// The nodes for the note of the device.
    pub fn noted(&self) -> &[E] {
        &self.noted
    }

    /// The leader reports that the replicas are on exactly these nodes.
    ///
    /// Panics if there are none: the client does not pass on such a report.
    pub fn on_replicas(&mut self, reported: Vec<(NodeId, String)>) -> Vec<NodeChange<E>> {
        assert!(!reported.is_empty(), "the client ignores a report without nodes");
        let removed = self.entries.extract_if(.., |entry| reported.iter().all(|(node, _)| *node != entry.node()));
        let mut changes: Vec<_> = removed.map(|entry| NodeChange::Removed(entry.node())).collect();
        changes.extend(self.on_more_replicas(reported));
        changes
    }

    /// These nodes may have replicas, too.
    ///
    /// Panics if there are none: the client does not pass on such a report.
    pub fn on_more_replicas(&mut self, reported: Vec<(NodeId, String)>) -> Vec<NodeChange<E>> {
        assert!(!reported.is_empty(), "the client ignores a report without nodes");
        let mut changes = Vec::new();
        for (node, address) in reported {
            if self.contains(node) {
                continue;
            }
            let entry = E::parse(node, &address);
            self.entries.extend(entry.clone());
            changes.push(entry.map_or(NodeChange::InvalidAddress(node, address), NodeChange::Added));
        }
        self.update_note();
        self.assert_invariants();
        changes
    }

    /// A node was reached in this way, which may differ from the way by which it became known.
    pub fn on_reached(&mut self, entry: E) {
        if let Some(known) = self.entries.iter_mut().find(|known| known.node() == entry.node()) {
            *known = entry;
            self.update_note();
        }
        self.assert_invariants();
    }

    /// Whether the note has to be stored now; true once for each change. `has_note`: the device exists. While it is being
    /// created, its first note may still be written, and would replace a later one.
    pub fn take_note_due(&mut self, has_note: bool) -> bool {
        has_note && std::mem::take(&mut self.is_note_outdated)
    }

    fn update_note(&mut self) {
        let newest = newest(&self.entries);
        // Without any valid address, the former nodes are the best that the next agent can ask.
        if newest.is_empty() || newest == self.noted || bugs::NOTE_KEEPS_FIRST_NODES.is_planted() {
            return;
        }
        self.noted = newest.to_vec();
        self.is_note_outdated = true;
    }

    fn assert_invariants(&self) {
        let distinct: BTreeSet<NodeId> = self.entries.iter().map(E::node).collect();
        assert_eq!(distinct.len(), self.entries.len(), "no node is known twice");
        assert!((1..=NODES_MAX).contains(&self.noted.len()), "the next agent accepts the note");
    }
}

/// A search may have heard of more nodes than an agent starts with.
fn newest<E>(entries: &[E]) -> &[E] {
    &entries[entries.len().saturating_sub(NODES_MAX)..]
}

#[cfg(test)]
mod tests;
