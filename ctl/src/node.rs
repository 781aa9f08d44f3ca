//! `holdfast node …`.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use holdfast_wire_api::v1;
use holdfast_wire_api::v1::DiskLife;

use crate::args::{ClusterOptions, Format, Node};
use crate::client::{Cluster, block_on, open};
use crate::output::print_error;
use crate::{dev, disk, show};

/// Time for a new node to format its disk and register.
const ADD_WITHIN: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

pub fn run(cluster: ClusterOptions, verb: Node) -> Result<()> {
    match verb {
        Node::List(format) => show::nodes(cluster, format),
        Node::Add { name, format } => {
            let cluster = open(cluster)?;
            block_on(add(&cluster, &name, format))
        }
        Node::Cordon { name, format } => block_on(cordon(&open(cluster)?, &name, format)),
        Node::Uncordon { name, format } => block_on(set_state(&open(cluster)?, &name, v1::NodeState::Active, format)),
        Node::Remove { name, format } => {
            let cluster = open(cluster)?;
            block_on(set_state(&cluster, &name, v1::NodeState::Removing, format))
        }
        Node::Replace { name, format } => {
            let cluster = open(cluster)?;
            block_on(replace(&cluster, &name, format))
        }
    }
}

async fn set_state(cluster: &Cluster, name: &str, state: v1::NodeState, format: Format) -> Result<()> {
    let request = v1::SetNodeStateRequest { node: name.to_owned(), state: state.into() };
    let response = cluster.call(|mut client| {
        let request = request.clone();
        async move { client.set_node_state(request).await }
    });
    let node = response.await?.node.context("the answer of the cluster contains no node")?;
    show::changed_node(&node, format)
}

/// A node that is away or being removed takes no replicas already, and a cordon would keep its present ones on it.
async fn cordon(cluster: &Cluster, name: &str, format: Format) -> Result<()> {
    let nodes = show::list_nodes(cluster).await?.nodes;
    let state = nodes.iter().find(|node| node.name == name || node.node_id == name).map(v1::ClusterNode::state);
    ensure!(
        !matches!(state, Some(v1::NodeState::Away | v1::NodeState::Removing)),
        "the replicas of node {name} are leaving it; to keep them, first run: holdfast node uncordon {name}"
    );
    set_state(cluster, name, v1::NodeState::Draining, format).await
}

/// Lets a known node take new replicas again. An unknown name starts a new node, in a cluster of `dev up` on this host.
async fn add(cluster: &Cluster, name: &str, format: Format) -> Result<()> {
    let known = show::list_nodes(cluster).await?.nodes.into_iter().any(|node| node.name == name);
    if known {
        return set_state(cluster, name, v1::NodeState::Active, format).await;
    }
    dev::control::call(cluster.home()?.1, &dev::control::Command::Add(name.to_owned()))?;
    let until = Instant::now() + ADD_WITHIN;
    loop {
        let nodes = show::list_nodes(cluster).await?.nodes;
        if let Some(node) = nodes.iter().find(|node| node.name == name && !node.disks.is_empty()) {
            return show::changed_node(node, format);
        }
        ensure!(Instant::now() < until, "node {name} was started but has not joined the cluster: see its log");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Declares all disks of the node lost. If the node comes back, it does so with a new disk.
async fn replace(cluster: &Cluster, name: &str, format: Format) -> Result<()> {
    let nodes = show::list_nodes(cluster).await?.nodes;
    let node = nodes.into_iter().find(|node| node.name == name || node.node_id == name);
    let node = node.with_context(|| format!("there is no node {name} (UnknownNode)"))?;
    ensure!(
        !node.connected,
        "node {name} is connected and serves its disk: stop it first, or move its replicas to other nodes with: \
         holdfast node remove {name}"
    );
    for disk in node.disks.iter().filter(|disk| matches!(disk.life(), DiskLife::Active | DiskLife::Removing)) {
        disk::set_life(cluster, &disk.disk_id, DiskLife::Lost).await?;
        print_error(&format!("disk {} is declared lost; {name} can join again with an empty disk", disk.disk_id));
    }
    let nodes = show::list_nodes(cluster).await?.nodes;
    let node = nodes
        .into_iter()
        .find(|other| other.node_id == node.node_id)
        .context("the node is no longer in the catalogue")?;
    show::changed_node(&node, format)
}
