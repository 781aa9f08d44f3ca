//! Arguments of the commands on shares, and of their server.

use std::net::SocketAddr;
use std::path::PathBuf;

use clap::{Args, Subcommand};
use holdfast_types::id::VolumeId;

use super::format::Format;
use super::keys::WrappingKeys;
use super::quantity::size;

#[derive(Subcommand)]
pub enum Share {
    /// Create a share: a volume with a file system that several hosts mount at the same time
    ///
    /// The commands for volumes and snapshots work on it too.
    Create {
        /// Name of the new share
        name: String,
        /// Size, such as 4Gi; at least 32Mi (default: size of the snapshot)
        #[arg(long, value_parser = size, required_unless_present = "from_snapshot")]
        size: Option<u64>,
        /// Begin with the files of a snapshot of a share, or of a volume with ext4
        #[arg(long, value_name = "VOLUME@SNAPSHOT")]
        from_snapshot: Option<String>,
        /// Number of replicas, 1 to 5, each on its own node
        #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
        replicas: u32,
        /// Encrypt the share; its servers need the wrapping key too, and see its files
        #[arg(long, conflicts_with = "from_snapshot")]
        encrypt: bool,
        #[command(flatten)]
        keys: WrappingKeys,
        #[command(flatten)]
        format: Format,
    },
    /// Delete a share and its files; detach it from all hosts first
    Delete {
        /// Name or identifier of the share
        name: String,
        #[command(flatten)]
        format: Format,
    },
}

#[derive(Subcommand)]
pub enum Serve {
    /// Stand by for the shares of a cluster, and serve those that this process gets; needs root
    ///
    /// The operator and `dev up --serve share` start it.
    Share(ShareServer),
    /// Serve one share from its device, on the socket that is the standard input
    #[command(hide = true)]
    ShareFiles(ShareFiles),
    /// Drop cached pages of a share for the agent that has started this process
    #[command(hide = true)]
    DropPages,
}

#[derive(Args)]
pub struct ShareServer {
    /// Address of this host at which others reach the server; it also uses the next port, and 7800 to 8823
    #[arg(long, value_name = "IP")]
    pub address: std::net::IpAddr,
    /// Port of its API
    #[arg(long, default_value_t = 7773)]
    pub port: u16,
    /// Control APIs of storage nodes, HOST:PORT; one that answers names the others
    #[arg(long, value_name = "ADDRESS", required = true, value_delimiter = ',')]
    pub api: Vec<String>,
    /// Directory with ca.pem, and with agent-shares.pem and agent-shares.key of the role service
    #[arg(long, value_name = "DIR")]
    pub pki: PathBuf,
    /// Directory for its agent and its mounts
    #[arg(long)]
    pub dir: PathBuf,
    /// Directory with the Unix sockets of the storage nodes on this host
    #[arg(long, value_name = "DIR")]
    pub sockets: Option<PathBuf>,
    /// Serve /healthz, /readyz and /metrics here
    #[arg(long, value_name = "ADDRESS")]
    pub http: Option<SocketAddr>,
    #[command(flatten)]
    pub keys: WrappingKeys,
}

#[derive(Args)]
pub struct ShareFiles {
    /// Identifier of the volume
    #[arg(long)]
    pub volume: VolumeId,
    /// The certificates of the server
    #[arg(long)]
    pub pki: PathBuf,
    /// The directory of the server
    #[arg(long)]
    pub dir: PathBuf,
}
