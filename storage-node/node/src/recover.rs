//! Builds a new metadata plane from the disks of stopped nodes, when the former one is permanently lost.

use std::path::PathBuf;

use anyhow::{Context, Result, bail, ensure};
use holdfast_storage_node_disk::file::FileDevice;
use holdfast_storage_node_metadata::Catalogue;
use holdfast_storage_node_metadata::catalogue::DiskState;
use holdfast_storage_node_metadata::recover::{
    Concessions, FoundDisk, MEMBERS_MAX, Recovered, ReturningNode, catalogue,
};
use holdfast_storage_node_metadata::spec::Name;
use holdfast_storage_node_shard::{Shard, ShardOptions, restore_catalogue};
use holdfast_types::id::{ClusterId, DiskId, ReplicaId};

use crate::addresses::{Address, AddressBook};
use crate::{clock, random_bytes};

/// A storage node that is not running.
#[derive(Clone, Debug)]
pub struct StoppedNode {
    pub name: String,
    /// The directory that it was started with.
    pub dir: PathBuf,
    pub device: PathBuf,
}

/// The result of a recovery.
#[derive(Clone, Debug)]
pub struct Summary {
    pub cluster: ClusterId,
    pub volumes: Vec<String>,
    pub left_out: Vec<String>,
    /// Volumes that may have no quorum.
    pub to_salvage: Vec<String>,
    /// Nodes with the new metadata plane.
    pub members: Vec<String>,
    /// Disks that were declared lost.
    pub lost: usize,
}

/// Reads every disk. Until the catalogue is certain, nothing is written to them but what every start of a node records.
///
/// # Errors
/// A disk is open in a running node or cannot be read, or the catalogue is uncertain; the message says what to do.
pub fn recover(nodes: &[StoppedNode], mut concessions: Concessions) -> Result<Summary> {
    let (mut found, mut devices, mut cluster) = (Vec::new(), Vec::new(), None);
    for node in nodes {
        let path = || node.device.display().to_string();
        for device in FileDevice::open(&node.device)?.parts().with_context(path)? {
            let (of, disk) = read_disk(node, &device).with_context(path)?;
            ensure!(*cluster.get_or_insert(of) == of, "{} belongs to another cluster, {of}", path());
            found.push(disk);
            devices.push((node, device));
        }
    }
    let cluster = cluster.context("no disk was given")?;
    let fresh = (0..MEMBERS_MAX).map(|_| fresh_replica()).collect::<Result<Vec<ReplicaId>>>()?;
    if concessions.salvage {
        // The copies need disks, and on Kubernetes a pod with a new disk is the same node as before.
        for (node, Address { peer, api }) in AddressBook::open(&nodes[0].dir)?.iter() {
            if concessions.lost.iter().any(|lost| node.disk_number(*lost).is_some()) {
                concessions.returning.push(ReturningNode {
                    node,
                    peer_address: peer.clone(),
                    api_address: api.clone(),
                });
            }
        }
    }
    let Recovered { catalogue, left_out, to_salvage } = catalogue(cluster, &found, &concessions, &fresh)?;
    for (node, device) in &devices {
        restore_catalogue(device, &catalogue).with_context(|| format!("{}: try again", node.device.display()))?;
    }
    Ok(summary(cluster, &catalogue, left_out, to_salvage))
}

fn read_disk(node: &StoppedNode, device: &FileDevice) -> Result<(ClusterId, FoundDisk)> {
    let shard = Shard::open(ShardOptions::new(0), device, clock::now())?;
    let superblock = shard.superblock();
    let (cluster, id, disk) = (superblock.cluster, superblock.node, superblock.disk);
    let book = AddressBook::open(&node.dir)?;
    let owner = book.iter().find_map(|(node, address)| Some((node, node.disk_number(id)?, address)));
    let Some((id, number, Address { peer, api })) = owner else {
        bail!(
            "{} has no address of node {id}: is this the directory of that node?",
            node.dir.join("peers.json").display()
        );
    };
    let found = FoundDisk {
        node: id,
        name: Name::new(&node.name)?,
        peer_address: peer.clone(),
        api_address: api.clone(),
        disk,
        number,
        capacity_bytes: shard.report().usage.data_total,
        found_replicas: shard.found_replicas().map_err(anyhow::Error::msg)?,
        metadata: shard.found_metadata(),
    };
    shard.close(device)?;
    Ok((cluster, found))
}

fn fresh_replica() -> Result<ReplicaId> {
    ReplicaId::from_bytes(random_bytes()?).context("the random identifier is all zeroes")
}

fn summary(cluster: ClusterId, catalogue: &Catalogue, left_out: Vec<String>, to_salvage: Vec<String>) -> Summary {
    let lost: Vec<DiskId> =
        catalogue.disks().iter().filter(|(_, disk)| disk.state == DiskState::Failed).map(|(id, _)| *id).collect();
    Summary {
        cluster,
        volumes: catalogue.volumes().values().map(|volume| volume.name.to_string()).collect(),
        left_out,
        to_salvage,
        members: catalogue.metadata().members.iter().map(|member| catalogue.node_label(member.node)).collect(),
        lost: lost.len(),
    }
}
