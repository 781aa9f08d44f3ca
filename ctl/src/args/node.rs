//! Arguments of the commands on storage nodes and their disks.

use std::path::PathBuf;

use clap::Subcommand;

use super::format::Format;
use super::salvage::Export;

#[derive(Subcommand)]
pub enum Node {
    /// List nodes and their disks
    List(Format),
    /// Allow a node to take new replicas
    ///
    /// This also cancels the removal of a node. In a cluster of `dev up`, an unknown name starts a new node.
    Add {
        /// Name of the node
        name: String,
        #[command(flatten)]
        format: Format,
    },
    /// Place no new replicas on a node; it keeps those that it has
    Cordon {
        /// Name or identifier of the node
        name: String,
        #[command(flatten)]
        format: Format,
    },
    /// Let a cordoned node take new replicas again
    Uncordon {
        /// Name or identifier of the node
        name: String,
        #[command(flatten)]
        format: Format,
    },
    /// Move all replicas to other nodes, then remove the node permanently
    Remove {
        /// Name or identifier of the node
        name: String,
        #[command(flatten)]
        format: Format,
    },
    /// Declare the disks of a stopped node lost, and create their replicas again
    ///
    /// The replicas are copied from the remaining ones, to the new disk of the node or to other nodes.
    Replace {
        /// Name or identifier of the node
        name: String,
        #[command(flatten)]
        format: Format,
    },
}

#[derive(Subcommand)]
pub enum Disk {
    /// List disks
    List(Format),
    /// Cancel the removal of a disk, so that it takes new replicas again
    Add {
        /// Identifier, or the name of its node
        disk: String,
        #[command(flatten)]
        format: Format,
    },
    /// Move all replicas to other disks, then remove the disk permanently
    Remove {
        /// Identifier, or the name of its node
        disk: String,
        #[command(flatten)]
        format: Format,
    },
    /// Declare a disk permanently lost, and create its replicas again on other disks
    ///
    /// A volume with two replicas goes on from the other one, which has every acknowledged write. It has no redundancy
    /// until the new replica is complete. If any other volume has no quorum without the disk, nothing is changed.
    Replace {
        /// Identifier, or the name of its node
        disk: String,
        #[command(flatten)]
        format: Format,
    },
    /// Use a failed disk again that a quorum needs, after the cause of its errors is removed
    ///
    /// Its storage node restarts, tests the disk, and recovers it as after a power failure.
    Revive {
        /// Identifier, or the name of its node
        disk: String,
        #[command(flatten)]
        format: Format,
    },
    /// Copy a volume from a disk that no storage node has open to a file, without a cluster
    ///
    /// It never writes to the disk. Blocks that cannot be read are listed, and are zero in the file.
    Export(Export),
    /// Describe the content of a disk that no storage node has open
    Describe {
        /// Block device or file of the disk
        device: PathBuf,
    },
    /// Check a disk that no storage node has open; fails if data is lost
    Check {
        /// Block device or file of the disk
        device: PathBuf,
    },
}
