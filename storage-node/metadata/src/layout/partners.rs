//! Keeps the *partners* of a node few: the nodes with which it shares a volume.
//!
//! Partners exchange heartbeats, so their number is what an idle node costs. With fewer pairs, it is also less likely that two
//! failures hit one volume.

use holdfast_types::id::NodeId;

use super::FILL_PER_PERCENT;
use crate::catalogue::Catalogue;

/// A node gets so many partners freely. They share the rebuilds when it is lost.
const PARTNERS_FREE: usize = 12;
/// For each further pair.
const SURCHARGE: i64 = 4 * FILL_PER_PERCENT;
/// Less than the difference for which the balancer would move the replica again.
const SURCHARGE_MAX: i64 = 2 * SURCHARGE;

/// How much fuller a disk of `node` counts for a replica of a volume that is also on `other_nodes`.
pub(super) fn surcharge(catalogue: &Catalogue, node: NodeId, other_nodes: impl Iterator<Item = NodeId>) -> i64 {
    let partners = catalogue.volumes.partners(node);
    let is_further_pair = |other: &NodeId| {
        !partners.contains(other)
            && (partners.len() >= PARTNERS_FREE || catalogue.volumes.partners(*other).len() >= PARTNERS_FREE)
    };
    SURCHARGE_MAX.min(SURCHARGE * other_nodes.filter(is_further_pair).count() as i64)
}
