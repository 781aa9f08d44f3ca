//! Arguments of the commands on volumes and their snapshots, and of `attach` and `detach`.

use std::path::PathBuf;

use clap::{ArgGroup, Args, Subcommand};
use holdfast_attach_control::WhenFull;
use holdfast_host::file_system::FileSystem;
use holdfast_host::trim::TrimEvery;
use holdfast_views::quantity::{limit, rate, size};

use super::balance::{MoveReplica, PolicyOptions};
use super::format::Format;
use super::keys::WrappingKeys;
use super::quantity::{SECOND, time};
use super::salvage::{Import, Salvage};

/// The fields of [`Changes`].
const CHANGES: [&str; 8] =
    ["replicas", "max_read_iops", "max_write_iops", "max_read_bps", "max_write_bps", "disk_class", "apart", "near"];

#[derive(Subcommand)]
pub enum Volume {
    /// Create a volume and wait until its replicas exist
    Create {
        /// Name of the new volume
        name: String,
        /// Size, such as 4Gi or 512MiB; a multiple of 4 KiB (default: size of the source)
        #[arg(long, value_parser = size, required_unless_present_any = ["from_snapshot", "from_volume"])]
        size: Option<u64>,
        /// Clone a snapshot
        ///
        /// The clone is available immediately and shares space with the snapshot.
        #[arg(long, value_name = "VOLUME@SNAPSHOT", conflicts_with = "from_volume")]
        from_snapshot: Option<String>,
        /// Clone the current content of another volume
        #[arg(long, value_name = "VOLUME")]
        from_volume: Option<String>,
        /// Number of replicas, 1 to 5, each on its own node
        #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
        replicas: u32,
        /// Logical block size in bytes, 512 or 4096 (default: 512, or that of the source)
        #[arg(long)]
        block: Option<u32>,
        /// Encrypt the volume; a clone is encrypted exactly if its source is
        #[arg(long, conflicts_with_all = ["from_snapshot", "from_volume"])]
        encrypt: bool,
        #[command(flatten)]
        policy: PolicyOptions,
        #[command(flatten)]
        keys: WrappingKeys,
        #[command(flatten)]
        format: Format,
    },
    /// List volumes
    List(Format),
    /// Show a volume and the state of each replica
    Get {
        /// Name or identifier of the volume
        name: String,
        #[command(flatten)]
        format: Format,
    },
    /// Show how much disk space a volume and its snapshots use
    ///
    /// ALLOCATED is the space on the disk of one replica, including space that is shared. EXCLUSIVE is the space that
    /// becomes free if only this volume or snapshot is deleted.
    Usage {
        /// Name or identifier of the volume
        name: String,
        #[command(flatten)]
        format: Format,
    },
    /// Move one replica to another node or disk, also while the volume is in use
    ///
    /// The volume keeps all its replicas until the new one is complete. `holdfast balance plan` shows the progress.
    Move(MoveReplica),
    /// Grow a volume, also while it is in use
    ///
    /// If its disks lack the space and others have some, this waits until replicas have moved.
    Resize {
        /// Name or identifier of the volume
        name: String,
        /// New size, such as 8Gi; a multiple of 4 KiB
        #[arg(long, value_parser = size)]
        size: u64,
        #[command(flatten)]
        format: Format,
    },
    /// Change the number of replicas, their placement or the rate limits of a volume, also while it is in use
    #[command(group = ArgGroup::new("change").required(true).multiple(true).args(CHANGES))]
    Set {
        /// Name or identifier of the volume
        name: String,
        #[command(flatten)]
        changes: Changes,
        #[command(flatten)]
        format: Format,
    },
    /// Wrap the key of an encrypted volume with the current wrapping key, also while it is in use
    ///
    /// Give the new wrapping key first, then the former one.
    Rewrap {
        /// Name or identifier of the volume
        name: String,
        #[command(flatten)]
        keys: WrappingKeys,
        #[command(flatten)]
        format: Format,
    },
    /// End the attachment of a volume on any host, and reject all later writes from that host
    ///
    /// Use it if the host is lost, or no longer knows about the attachment.
    Fence {
        /// Name or identifier of the volume
        name: String,
        /// End only the attachment of this host; needed if several hosts share the volume
        #[arg(long, value_name = "NAME")]
        holder: Option<String>,
        #[command(flatten)]
        format: Format,
    },
    /// Give a volume the content of one of its snapshots, in place; it must not be attached
    ///
    /// The former content stays as a snapshot before-revert-…, and all other snapshots stay too. If the command is
    /// interrupted, nobody can use the volume until it is run again, or with --cancel.
    Revert(Revert),
    /// Copy a volume that has lost its quorum to a new one, from the running replica with the latest log
    ///
    /// Writes that only the lost replicas had are missing. An encrypted volume keeps its key.
    Salvage(Salvage),
    /// Create a volume from a raw image, such as that of `disk export`
    Import(Import),
    /// Delete a volume and its data
    Delete {
        /// Name or identifier of the volume
        name: String,
        /// Delete the volume even if a mirror holds it, or too few replicas answer to know whether it is attached or has snapshots
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        format: Format,
    },
}

#[derive(Args)]
pub struct Changes {
    /// Number of replicas, 1 to 5, each on its own node; they are added or removed one at a time
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    pub replicas: Option<u32>,
    /// Maximum reads per second, or `none`
    #[arg(long, value_name = "NUMBER", value_parser = limit)]
    pub max_read_iops: Option<u64>,
    /// Maximum writes per second, or `none`
    #[arg(long, value_name = "NUMBER", value_parser = limit)]
    pub max_write_iops: Option<u64>,
    /// Maximum bytes read per second, such as 50Mi, or `none`
    #[arg(long, value_name = "SIZE", value_parser = rate)]
    pub max_read_bps: Option<u64>,
    /// Maximum bytes written per second, such as 50Mi, or `none`
    #[arg(long, value_name = "SIZE", value_parser = rate)]
    pub max_write_bps: Option<u64>,
    #[command(flatten)]
    pub policy: PolicyOptions,
}

#[derive(Subcommand)]
pub enum Snapshot {
    /// Take a snapshot of a volume or a service, also while it is in use
    ///
    /// If a snapshot with this name exists, nothing changes.
    Create {
        /// Name or identifier of the volume, or the name of a service, also as KIND/NAME
        volume: String,
        /// Name of the snapshot
        name: String,
        #[command(flatten)]
        format: Format,
    },
    /// Take snapshots of several volumes at the same point in time
    ///
    /// Either all snapshots are taken or none.
    CreateGroup {
        /// Name of each of the snapshots
        name: String,
        /// Names or identifiers of the volumes, or names of services
        #[arg(required = true)]
        volumes: Vec<String>,
        #[command(flatten)]
        format: Format,
    },
    /// List the snapshots of a volume, or of all volumes
    List {
        /// Name or identifier of the volume, or the name of a service, also as KIND/NAME
        volume: Option<String>,
        #[command(flatten)]
        format: Format,
    },
    /// List the ranges that were written or discarded between two snapshots, in steps of 64 KiB
    Diff {
        /// Name or identifier of the volume
        volume: String,
        /// Name of the older snapshot
        #[arg(value_name = "OLDER")]
        base: String,
        /// Name of the newer snapshot
        #[arg(value_name = "NEWER")]
        name: String,
        #[command(flatten)]
        format: Format,
    },
    /// Delete a snapshot; the volume and its other snapshots do not change
    Delete {
        /// Name or identifier of the volume, or the name of a service, also as KIND/NAME
        volume: String,
        /// Name of the snapshot
        name: String,
        #[command(flatten)]
        format: Format,
    },
}

#[derive(Args)]
pub struct Attach {
    /// Name or identifier of the volume
    pub volume: String,
    #[command(flatten)]
    pub how: AttachHow,
    /// File system to create if the volume has none: ext4 or xfs (default: ext4)
    #[arg(long, value_name = "TYPE", conflicts_with_all = ["device", "nbd_socket", "share"])]
    pub fs: Option<FileSystem>,
    /// Create a new file system even if the volume contains data; that data is lost
    #[arg(long, conflicts_with_all = ["device", "nbd_socket", "share"])]
    pub overwrite: bool,
    /// Take the volume over from the hosts that have it attached; their writes fail from then on
    #[arg(long)]
    pub take_over: bool,
    /// Let up to 16 hosts attach the volume at the same time, as a raw device; their programs need O_DIRECT
    #[arg(long, conflicts_with_all = ["mount", "take_over", "share"])]
    pub shared: bool,
    /// Share the volume for reading only
    #[arg(long, requires = "shared", conflicts_with_all = ["mount", "take_over", "share"])]
    pub read_only: bool,
    /// With --share: cache no names and attributes, and ask the server at each use; slower
    #[arg(long, conflicts_with_all = ["device", "nbd_socket", "mount"])]
    pub no_cache: bool,
    /// Fail requests that the volume does not answer within this time; by default, they wait until it does
    #[arg(long, value_name = "SECONDS", value_parser = time::<u32>(SECOND, 1..=u32::MAX.into()))]
    pub unavailable_after: Option<u32>,
    /// What writes do while the disks of the cluster are full: wait or fail (default: wait with --mount, else fail)
    #[arg(long, value_name = "ACTION", conflicts_with_all = ["nbd_socket", "share"])]
    pub when_full: Option<WhenFull>,
    /// With --mount: how often the space of deleted files returns to the cluster, such as 6h, or `off` (default: 1d)
    #[arg(long, value_name = "TIME", conflicts_with_all = ["device", "nbd_socket", "share"])]
    pub trim_every: Option<TrimEvery>,
    /// Agent of this host that attaches the volume; each agent has its own attachments
    #[arg(long, default_value = "local")]
    pub agent: String,
    #[command(flatten)]
    pub keys: WrappingKeys,
    #[command(flatten)]
    pub format: Format,
}

#[derive(Args)]
#[group(required = true, multiple = false)]
pub struct AttachHow {
    /// Serve the volume over NBD on this Unix socket
    #[arg(long, value_name = "PATH")]
    pub nbd_socket: Option<PathBuf>,
    /// Create a block device on this host, and print its path; needs root
    #[arg(long)]
    pub device: bool,
    /// Mount the volume at this directory, and create a file system if it has none; needs root
    #[arg(long, value_name = "DIR")]
    pub mount: Option<PathBuf>,
    /// Mount a share at this directory, as other hosts may at the same time; needs root
    #[arg(long, value_name = "DIR", conflicts_with_all = ["take_over", "unavailable_after"])]
    pub share: Option<PathBuf>,
}

#[derive(Args)]
pub struct Detach {
    /// Name or identifier of the volume
    pub volume: String,
    /// Detach the volume even if the device is in use or no storage node answers
    #[arg(long)]
    pub force: bool,
    /// Agent of this host that has the volume attached
    #[arg(long, default_value = "local")]
    pub agent: String,
    #[command(flatten)]
    pub format: Format,
}

#[derive(Args)]
pub struct Revert {
    /// Name or identifier of the volume
    pub name: String,
    /// Name of the snapshot
    #[arg(required_unless_present = "cancel")]
    pub snapshot: Option<String>,
    /// End an interrupted revert, with the content that the volume had before it
    #[arg(long)]
    pub cancel: bool,
    #[command(flatten)]
    pub format: Format,
}
