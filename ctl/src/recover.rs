//! `holdfast recover`: rebuilds the metadata plane from the disks of stopped nodes.

use std::path::PathBuf;

use anyhow::{Context, Result, bail, ensure};
use holdfast_storage_node::recover::{StoppedNode, Summary, recover};
use holdfast_storage_node_metadata::recover::Concessions;

use crate::args::{ClusterOptions, Recover};
use crate::dev::layout::{ClusterFile, NodeEntry};
use crate::output::print_line;

pub fn run(cluster: &ClusterOptions, options: Recover) -> Result<()> {
    let mut nodes = options.nodes.iter().map(|text| stopped(text)).collect::<Result<Vec<StoppedNode>>>()?;
    if nodes.is_empty() {
        let dir =
            cluster.dir.as_deref().context("no storage nodes given: name each as NAME=DIR, or add --cluster DIR")?;
        let stopped = |node: NodeEntry| {
            let of = node.clone();
            let stopped = move |device| StoppedNode { name: of.name.clone(), dir: of.dir.clone(), device };
            node.devices().into_iter().map(stopped)
        };
        for node in ClusterFile::load(dir)?.nodes {
            if node.devices().iter().any(|path| path.exists()) {
                nodes.extend(stopped(node));
            } else if !options.lost.contains(&node.id) {
                bail!("{} has no disk; put it back, or if it is lost, add: --lost {}", node.name, node.id);
            }
        }
    }
    let concessions = Concessions {
        lost: options.lost.into_iter().collect(),
        without: options.without.into_iter().collect(),
        salvage: options.salvage,
        returning: Vec::new(),
    };
    let Summary { cluster, volumes, left_out, to_salvage, members, lost } = recover(&nodes, concessions)?;
    print_line!("rebuilt the metadata plane of cluster {cluster} on {}", members.join(", "));
    print_line!("{} volumes: {}", volumes.len(), volumes.join(", "));
    if !left_out.is_empty() {
        print_line!("left out, with their data still on the disks: {}", left_out.join(", "));
    }
    if lost > 0 {
        print_line!("{lost} disks are lost: volumes that have a quorum will get new replicas");
    }
    print_line!("now start the storage nodes");
    for name in to_salvage {
        print_line!("then copy what is left of {name} with: holdfast volume salvage {name} --to NEW");
    }
    Ok(())
}

/// `NAME=DIR` or `NAME=DIR,DEVICE`.
fn stopped(text: &str) -> Result<StoppedNode> {
    let (name, rest) = text.split_once('=').with_context(|| format!("{text:?} is not NAME=DIR"))?;
    let (dir, device) = match rest.split_once(',') {
        Some((dir, device)) => (PathBuf::from(dir), PathBuf::from(device)),
        None => (PathBuf::from(rest), PathBuf::from(rest).join("disk")),
    };
    ensure!(dir.is_dir(), "{}: no such directory", dir.display());
    Ok(StoppedNode { name: name.to_owned(), dir, device })
}
