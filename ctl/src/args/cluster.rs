//! Arguments of the commands on the cluster as a whole.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use holdfast_types::id::NodeId;

use super::backup::BackupOptions;
use super::format::Format;
use super::quantity::new_path;
use super::service::ExplainedService;

/// The cluster that a command works on.
#[derive(Args, Clone)]
pub struct ClusterOptions {
    /// Directory of a cluster that `dev up` created
    #[arg(id = "cluster", long = "cluster", global = true, value_name = "DIR", env = "HOLDFAST_CLUSTER")]
    #[arg(help_heading = "Cluster")]
    pub dir: Option<PathBuf>,
    /// Control API addresses of storage nodes, HOST:PORT; one reachable node is enough
    ///
    /// Use it with --cluster-pki for a cluster that `dev up` did not create. Separate several addresses with commas.
    #[arg(id = "cluster-api", long = "cluster-api", global = true, value_name = "ADDRESS", env = "HOLDFAST_API")]
    #[arg(help_heading = "Cluster")]
    #[arg(value_delimiter = ',')]
    pub api: Vec<String>,
    /// Directory with ca.pem, tls.pem and tls.key for --cluster-api
    ///
    /// The certificate in tls.pem must have the role admin.
    #[arg(id = "cluster-pki", long = "cluster-pki", global = true, value_name = "DIR", env = "HOLDFAST_PKI")]
    #[arg(help_heading = "Cluster")]
    pub pki: Option<PathBuf>,
}

impl ClusterOptions {
    /// The arguments with which another command gets the same cluster.
    pub fn arguments(&self) -> Vec<String> {
        let path = |path: &PathBuf| std::path::absolute(path).as_ref().unwrap_or(path).display().to_string();
        match (&self.dir, &self.pki) {
            (Some(dir), _) => vec!["--cluster".into(), path(dir)],
            (None, Some(pki)) => vec!["--cluster-api".into(), self.api.join(","), "--cluster-pki".into(), path(pki)],
            (None, None) => Vec::new(),
        }
    }
}

#[derive(Subcommand)]
pub enum Cluster {
    /// Change a setting
    Set {
        /// Overcommit ratio: how much capacity volumes may claim, in percent of each disk, 100 to 1000
        ///
        /// With 100, all volumes can be filled completely. With more, disks can run full. Volumes that exist already
        /// stay where they are.
        #[arg(long, value_name = "PERCENT", value_parser = super::quantity::overcommit_percent)]
        overcommit: u32,
        #[command(flatten)]
        format: Format,
    },
}

#[derive(Args)]
pub struct Explain {
    #[command(subcommand)]
    pub subject: Subject,
    /// Print JSON
    #[arg(long, global = true)]
    pub json: bool,
}

#[derive(Subcommand)]
pub enum Subject {
    /// Explain every problem in the cluster
    Cluster,
    /// Explain the state of a volume and its replicas
    Volume {
        /// Name or identifier of the volume
        name: String,
    },
    /// Explain the state of a Kubernetes PersistentVolumeClaim and its volume
    Pvc {
        /// Namespace and name of the claim
        #[arg(value_name = "NAMESPACE/NAME")]
        claim: String,
    },
    #[command(flatten)]
    Service(ExplainedService),
    /// Explain what a mirror waits for, and what to do
    Mirror {
        /// Name of the mirror; NAMESPACE/NAME for a VolumeMirror of Kubernetes
        #[arg(value_parser = super::mirror::name)]
        name: String,
        #[command(flatten)]
        store: Box<BackupOptions>,
    },
    /// Explain the state of a storage node and its disks
    Node {
        /// Name or identifier of the node
        name: String,
    },
    /// Explain how this host serves volumes as devices, or why it cannot
    ///
    /// For a Kubernetes node: kubectl holdfast explain host NODE
    Host {
        /// Answer for an agent that has this option
        #[arg(long, env = "HOLDFAST_PREFER_NBD")]
        prefer_nbd: bool,
    },
    /// Explain the state of a disk
    Disk {
        /// Identifier of the disk, or the name of its node
        name: String,
    },
}

#[derive(Args)]
pub struct SupportBundle {
    /// Path of the new archive (default: holdfast-support-TIME.tar.gz)
    #[arg(long, value_name = "FILE", value_parser = new_path)]
    pub to: Option<PathBuf>,
    /// Print only the state, and write no archive
    #[arg(long, conflicts_with = "to")]
    pub json: bool,
}

#[derive(Args)]
pub struct Recover {
    /// Stopped storage nodes, each with its name, its directory, and its device if that is not DIR/disk (default: the
    /// nodes of --cluster)
    #[arg(value_name = "NAME=DIR[,DEVICE]")]
    pub nodes: Vec<String>,
    /// Identifier of a node whose disk is permanently lost
    #[arg(long, value_name = "NODE")]
    pub lost: Vec<NodeId>,
    /// Volume to leave out, by name or identifier; its data stays on the disks
    #[arg(long, value_name = "VOLUME")]
    pub without: Vec<String>,
    /// Keep volumes of which too few replicas are left, for `volume salvage`, and let lost nodes join with empty disks
    #[arg(long)]
    pub salvage: bool,
}
