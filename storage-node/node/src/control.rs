//! Requests of the control thread to the data thread.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use holdfast_storage_node_shard::{AdminReply, AdminRequest, NodeAddress};
use holdfast_storage_node_store::superblock::{Part, Superblock};
use holdfast_types::block::Latencies;
use holdfast_types::id::{ClusterId, DiskId, NodeId};
use holdfast_wire_transport::pki::{Identity, Roots};

use crate::addresses::Address;
use crate::peers::Link;
use crate::records::FailedDisk;

#[derive(Debug)]
pub(crate) enum Call {
    /// Asks only whether the thread with the sockets answers.
    Ping,
    /// Asks for the state of the disk with this index.
    Probe(usize),
    /// Formats the empty disks for the cluster; changes nothing if the node belongs to it already.
    Format { cluster: ClusterId },
    /// A request to the shard that has the group concerned.
    Shard(AdminRequest),
    /// A request to the shard of the disk with this index.
    Disk(usize, AdminRequest),
    /// Stores the addresses of nodes.
    Learn(Vec<NodeAddress>),
    /// The same for the metadata leader's list of all nodes; other nodes are forgotten.
    LearnAll(Vec<NodeAddress>),
    /// A node tries to register at this one, with these addresses.
    Registering(NodeAddress),
    /// This node has registered at that one, which therefore has the catalogue.
    RegisteredAt(NodeId),
    /// Asks for the last known addresses of the nodes.
    Addresses,
    /// Addresses that nodes reported themselves, while there is no metadata leader that could record them.
    TryAddresses(Vec<NodeAddress>),
    /// Replaces the connection to a node by one to this address.
    Reconnect(NodeId, SocketAddr),
    /// Asks for the state of the connections to the other nodes.
    Links,
    /// Asks for the hosts whose agents are connected.
    Holders,
    /// Replaces the certificate, the key and the trusted authorities of new connections.
    Credentials(Box<(Identity, Roots)>),
    /// Hands over the groups that this node leads, then ends the data thread. Answered immediately.
    Stop,
}

#[derive(Debug)]
pub(crate) enum Answer {
    Disk(Box<DiskView>),
    Shard(AdminReply),
    Addresses(BTreeMap<NodeId, Address>),
    Links(BTreeMap<NodeId, Link>),
    Holders(BTreeSet<String>),
    Done,
    Refused(String),
}

#[derive(Clone, Debug)]
pub(crate) struct DiskView {
    pub(crate) place: Place,
    /// Of the whole device.
    pub(crate) bytes: u64,
    pub(crate) state: DiskState,
    /// Distinguishes the disks that the node uses at the same time.
    pub(crate) number: u8,
    /// The disk that was last used at this path, if the node has several disks.
    pub(crate) former: Option<DiskId>,
    /// How long writes took to become durable.
    pub(crate) flushes: Latencies,
}

/// Where a disk is.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Place {
    /// Index among the devices of the configuration.
    pub(crate) device: usize,
    pub(crate) part: Part,
}

#[derive(Clone, Debug)]
pub(crate) enum DiskState {
    Empty,
    Formatted(Superblock),
    /// The disk contains something else and is not changed; the text says why.
    Foreign(String),
    /// The disk failed and is not used again, whatever it contains, unless an administrator revives it.
    Failed(FailedDisk),
    /// The disk could not be opened at the start, while others could; the text says why.
    Unopened(String),
}
