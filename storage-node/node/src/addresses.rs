//! The last known addresses of the other nodes, kept across restarts: a node that starts while the others are down must
//! find its peers without the catalogue.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::Result;
use holdfast_storage_node_shard::NodeAddress;
use holdfast_types::id::NodeId;
use serde::{Deserialize, Serialize};

use crate::records;

/// The file `peers.json` in the node's directory.
pub(crate) struct AddressBook {
    path: PathBuf,
    addresses: BTreeMap<NodeId, Address>,
}

/// The addresses of one node, each `host:port`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Address {
    pub(crate) peer: String,
    pub(crate) api: String,
}

impl AddressBook {
    pub(crate) fn open(dir: &Path) -> Result<AddressBook> {
        let path = dir.join("peers.json");
        let addresses = records::read(&path)?.unwrap_or_default();
        Ok(AddressBook { path, addresses })
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (NodeId, &Address)> {
        self.addresses.iter().map(|(node, address)| (*node, address))
    }

    /// Stores these addresses. Returns true if one changed; the change is then on disk.
    pub(crate) fn learn(&mut self, learnt: &[NodeAddress]) -> Result<bool> {
        let mut changed = false;
        for NodeAddress { node, peer, api } in learnt {
            let address = Address { peer: peer.clone(), api: api.clone() };
            changed |= self.addresses.insert(*node, address.clone()) != Some(address);
        }
        if changed {
            records::write(&self.path, &self.addresses)?;
        }
        Ok(changed)
    }

    /// Removes the addresses of these nodes, also from the disk.
    pub(crate) fn forget(&mut self, nodes: &[NodeId]) -> Result<()> {
        if self.addresses.extract_if(.., |node, _| nodes.contains(node)).count() > 0 {
            records::write(&self.path, &self.addresses)?;
        }
        Ok(())
    }
}
