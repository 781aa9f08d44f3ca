//! Arguments of the commands on shares, and of their server.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use holdfast_types::id::VolumeId;

use super::format::Format;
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
    /// Serve the shares of a cluster of `dev up`; needs root
    Share,
    /// Serve one share from its device, on the socket that is the standard input
    #[command(hide = true)]
    ShareFiles(ShareFiles),
    /// Drop cached pages of a share for the agent that has started this process
    #[command(hide = true)]
    DropPages,
}

#[derive(Args)]
pub struct ShareFiles {
    /// Identifier of the volume
    #[arg(long)]
    pub volume: VolumeId,
    /// The directory of the cluster
    #[arg(long)]
    pub dir: PathBuf,
}
