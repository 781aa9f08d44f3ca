//! [`HeldHeartbeats`]: heartbeats and their replies wait a moment for those of the other shards, and leave as one message.
//!
//! To a lease that is the same as a slower network.

use std::collections::BTreeMap;
use std::time::Duration;

use holdfast_types::id::NodeId;
use holdfast_types::time::Timestamp;
use holdfast_wire_protocol::peer::disks::{BetweenDisks, Heartbeats};

/// All shards wake up for the same tick or message. Timers are exact to a millisecond.
const HELD_FOR: Duration = Duration::from_millis(3);
/// In one message, which then has about 10 KiB.
const HEARTBEATS_MAX: usize = 256;

#[derive(Default)]
pub(crate) struct HeldHeartbeats(BTreeMap<NodeId, Held>);

#[derive(Default)]
struct Held {
    heartbeats: Heartbeats,
    /// `None` until the router is next given the time.
    until: Option<Timestamp>,
}

impl HeldHeartbeats {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn deadline(&self) -> Option<Timestamp> {
        self.0.values().map(|held| held.until.unwrap_or(Timestamp::ZERO)).min()
    }

    /// Returns all for this node if they fill a message.
    pub(crate) fn push(&mut self, node: NodeId, heartbeat: BetweenDisks) -> Option<Heartbeats> {
        let Heartbeats(held) = &mut self.0.entry(node).or_default().heartbeats;
        held.push(heartbeat);
        if held.len() < HEARTBEATS_MAX { None } else { self.take(node) }
    }

    pub(crate) fn take(&mut self, node: NodeId) -> Option<Heartbeats> {
        self.0.remove(&node).map(|held| held.heartbeats)
    }

    pub(crate) fn take_due(&mut self, now: Timestamp) -> impl Iterator<Item = (NodeId, Heartbeats)> {
        let is_due = move |_: &NodeId, held: &mut Held| *held.until.get_or_insert(now + HELD_FOR) <= now;
        self.0.extract_if(.., is_due).map(|(node, held)| (node, held.heartbeats))
    }
}
