//! Arguments of the commands that run a local cluster.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use holdfast_service_names::Kind;
use holdfast_views::quantity::size;

use super::balance::BalanceMode;

#[derive(Args)]
pub struct Demo {
    /// Keep the directory of the cluster
    #[arg(long)]
    pub keep: bool,
    /// Amount of data to write, in MiB, 16 to 512
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u64).range(16..=512))]
    pub data: u64,
}

#[derive(Subcommand)]
pub enum Dev {
    /// Start a cluster and stay in the foreground
    ///
    /// If the directory already contains a cluster, that cluster is started.
    Up(DevUp),
    /// Stop or start a node of the running cluster
    #[command(subcommand)]
    Node(DevNode),
}

#[derive(Args)]
pub struct DevUp {
    /// Number of nodes of a new cluster, 1 to 16
    ///
    /// The metadata plane runs on the first three nodes, or on the first node if there are fewer than three.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=16))]
    pub nodes: u8,
    /// Directory of the cluster
    #[arg(long, value_parser = super::quantity::new_path)]
    pub dir: PathBuf,
    /// Number of disks of each node of a new cluster, 1 to 32
    ///
    /// Several numbers are for the first nodes, and the last one for all others: 2,1 gives the first node two disks.
    #[arg(long, default_value = "1", value_delimiter = ',', value_parser = clap::value_parser!(u8).range(1..=32))]
    pub disks: Vec<u8>,
    /// Threads that serve each disk of a new cluster, 1 to 16; each has a part of the disk (default: 1)
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u8).range(1..=16))]
    pub shards: Option<u8>,
    /// Size of each disk, such as 4GiB
    #[arg(long, default_value = "4GiB", value_parser = size)]
    pub disk_size: u64,
    /// Do not reserve the space of a new cluster's disks, so that they can be larger than their file system
    #[arg(long)]
    pub sparse: bool,
    /// Mode of the balancer of a new cluster; with full, a new node gets replicas after five seconds
    #[arg(long, value_name = "MODE", env = "HOLDFAST_BALANCE", default_value = "full", ignore_case = true)]
    pub balance: BalanceMode,
    /// Also run the servers of these services
    ///
    /// Those of shares need root. Each other kind gets a first service, whose exports for clients are written to KIND.env.
    #[arg(long, value_name = "KIND", value_delimiter = ',', ignore_case = true, value_parser = super::service::kind())]
    pub serve: Vec<Kind>,
    /// Do not restart nodes that die
    #[arg(long)]
    pub no_restart: bool,
    /// Faults to inject into every disk, such as lose-unflushed
    #[arg(long)]
    pub device_fault: Option<String>,
}

#[derive(Subcommand)]
pub enum DevNode {
    /// Stop a node, and do not restart it
    Stop(DevNodeName),
    /// Start a stopped node
    Start(DevNodeName),
}

#[derive(Args)]
pub struct DevNodeName {
    /// Name of the node, such as node-0
    pub name: String,
    /// Directory of the cluster (default: that of --cluster)
    #[arg(long)]
    pub dir: Option<PathBuf>,
}
