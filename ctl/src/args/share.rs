//! Arguments of the commands on shares.

use clap::Subcommand;
use holdfast_host::trim::TrimEvery;
use holdfast_views::quantity::size;

use super::format::Format;
use super::keys::WrappingKeys;

#[derive(Subcommand)]
pub enum Share {
    /// Create a share: a volume with a file system that several hosts mount at the same time
    ///
    /// The commands for volumes and snapshots work on it too.
    Create {
        /// Name of the new share
        name: String,
        /// Size, such as 4Gi; at least 32Mi (default: size of the source)
        #[arg(long, value_parser = size, required_unless_present_any = ["from_snapshot", "from_volume"])]
        size: Option<u64>,
        /// Begin with the files of a snapshot of a share, or of a volume with ext4
        #[arg(long, value_name = "VOLUME@SNAPSHOT")]
        from_snapshot: Option<String>,
        /// The same with the present files of a share or a volume
        #[arg(long, value_name = "VOLUME", conflicts_with_all = ["from_snapshot", "encrypt"])]
        from_volume: Option<String>,
        /// Number of replicas, 1 to 5, each on its own node
        #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
        replicas: u32,
        /// Give it one inode, and so one file, for this many bytes: 4Ki to 1Mi (default: 16Ki, or 4Ki below 512Mi)
        #[arg(long, value_name = "SIZE", value_parser = size, conflicts_with_all = ["from_snapshot", "from_volume"])]
        bytes_per_inode: Option<u64>,
        /// Encrypt the share; its servers need the wrapping key too, and see its files
        #[arg(long, conflicts_with = "from_snapshot")]
        encrypt: bool,
        #[command(flatten)]
        keys: WrappingKeys,
        #[command(flatten)]
        format: Format,
    },
    /// List the shares
    List(Format),
    /// Show a share
    Get {
        /// Name or identifier of the share
        name: String,
        #[command(flatten)]
        format: Format,
    },
    /// Grow a share, or change how often the space of deleted files returns to the cluster
    Set {
        /// Name or identifier of the share
        name: String,
        /// New size; it can only rise
        #[arg(long, value_parser = size, required_unless_present = "trim_every")]
        size: Option<u64>,
        /// Time between two trims, such as 6h; at first 1d. `off` also ends the trims that follow deletions
        #[arg(long, value_name = "TIME")]
        trim_every: Option<TrimEvery>,
        #[command(flatten)]
        format: Format,
    },
    /// Check the file system of a share, and fail if it is damaged
    ///
    /// Hosts keep the share mounted, and their calls wait. To avoid that pause, check a clone.
    Check {
        /// Name or identifier of the share
        name: String,
        /// If it is damaged, take a snapshot and repair it
        #[arg(long)]
        repair: bool,
        #[command(flatten)]
        format: Format,
    },
    /// Take a snapshot of a share, and repair its file system in place
    ///
    /// The repair may remove damaged files, or move them to lost+found. Hosts keep the share mounted, and their calls wait.
    Repair {
        /// Name or identifier of the share
        name: String,
        /// Take no snapshot first; what the repair removes is lost
        #[arg(long)]
        no_snapshot: bool,
        #[command(flatten)]
        format: Format,
    },
    /// Delete a share and its files; detach it from all hosts first
    Delete {
        /// Name or identifier of the share
        name: String,
        /// Also if hosts have it mounted, or no server can say so
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        format: Format,
    },
}
