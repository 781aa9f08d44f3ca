//! [`Peer`]: another storage node, and the connections to it.
//!
//! One connection is encrypted by one thread. So a disk that has sent much gets a *side connection*, which has its number, for
//! its Raft messages and `DiskLife`; the disk with the same number at the other end uses it too. Disk 0 and all other messages stay on the
//! *main connection*. The first messages on a side connection may overtake the last ones on the main one, which Raft tolerates.
//!
//! A host that is restored with its memory is noticed only when it connects again, and must not vote before. So it must have no
//! side connection that works:
//! - A disk reports its progress on the connection that has its votes. If a peer remembers more than the disk, that one is broken.
//! - A new side connection is used only after the peer has confirmed it on the main one, which is broken too.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU8;

use holdfast_types::id::NODE_DISKS_MAX;
use holdfast_wire_protocol::peer::disks::{BetweenDisks, Disks, SIDE_CONNECTIONS_VERSION};
use holdfast_wire_protocol::peer::kind;

use crate::data_positions::DataPositions;

/// The number of the main connection among the side connections.
pub(crate) const MAIN: u8 = 0;
/// Most pairs of nodes in a large cluster exchange no data, and need no more sockets.
const SIDE_CONNECTION_FROM_BYTES: u64 = 4 << 20;

pub(crate) struct Peer<C> {
    /// By their numbers; never without [`MAIN`].
    pub links: BTreeMap<u8, Link<C>>,
    /// The protocol version of the main connection, and the disks that the node has reported on it.
    pub version: u16,
    pub disks: Disks,
    /// The numbers of the side connections that the node has confirmed.
    pub confirmed_sides: BTreeSet<u8>,
    /// What the disks of each number have sent in Raft messages, from either end.
    raft_bytes: [u64; NODE_DISKS_MAX as usize],
}

pub(crate) struct Link<C> {
    pub connection: C,
    pub data_positions: DataPositions,
}

impl<C: Copy> Peer<C> {
    pub(crate) fn new(connection: C, version: u16) -> Peer<C> {
        Peer {
            links: [(MAIN, Link::new(connection))].into(),
            version,
            disks: Disks(0),
            confirmed_sides: BTreeSet::new(),
            raft_bytes: [0; _],
        }
    }

    pub(crate) fn main_connection(&self) -> C {
        self.links[&MAIN].connection
    }

    /// The number of the connection for a message to this node.
    pub(crate) fn side_for(&self, BetweenDisks { from, message, .. }: &BetweenDisks) -> u8 {
        let has_side = self.confirmed_sides.contains(from) && self.links.contains_key(from);
        if has_side && matches!(message.kind, kind::RAFT | kind::DISK_LIFE) { *from } else { MAIN }
    }

    /// Returns the number of a side connection that is worth opening now; each only once.
    pub(crate) fn count_raft_bytes(&mut self, sending_disk: u8, bytes: usize) -> Option<NonZeroU8> {
        let total_bytes = &mut self.raft_bytes[usize::from(sending_disk)];
        let was_due = *total_bytes >= SIDE_CONNECTION_FROM_BYTES;
        *total_bytes += bytes as u64;
        let becomes_due = !was_due && *total_bytes >= SIDE_CONNECTION_FROM_BYTES;
        let is_possible = || self.version >= SIDE_CONNECTIONS_VERSION && !self.links.contains_key(&sending_disk);
        NonZeroU8::new(sending_disk).filter(|_| becomes_due && is_possible())
    }
}

impl<C> Link<C> {
    pub(crate) fn new(connection: C) -> Link<C> {
        Link { connection, data_positions: DataPositions::default() }
    }
}
