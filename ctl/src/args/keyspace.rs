//! Arguments of the commands on keyspaces.

use std::path::PathBuf;

use clap::{Args, Subcommand, ValueEnum};
use holdfast_views::quantity::size;

use super::format::Format;
use super::keys::WrappingKeys;
use super::quantity::{new_path, time};

#[derive(Subcommand)]
pub enum Keyspace {
    /// Create a keyspace: a volume that clients of etcd use as their cluster
    ///
    /// The commands for snapshots and backups work on it too.
    Create {
        /// Name of the new keyspace
        name: String,
        /// Limit of its keys, values and history, such as 2Gi (default: 256Mi, or that of the source)
        #[arg(long, value_parser = size)]
        size: Option<u64>,
        /// Begin with the keys, leases and users of a snapshot of a keyspace
        #[arg(long, value_name = "VOLUME@SNAPSHOT")]
        from_snapshot: Option<String>,
        /// The same with another keyspace, or with a volume that was restored from the backup of one
        #[arg(long, value_name = "VOLUME", conflicts_with = "from_snapshot")]
        from_volume: Option<String>,
        /// Number of replicas, 1 to 5, each on its own node
        #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
        replicas: u32,
        /// Port at which the servers accept its clients (default: a free one from 20000 to 29999)
        #[arg(long, value_parser = clap::value_parser!(u16).range(1024..))]
        port: Option<u16>,
        #[command(flatten)]
        settings: KeyspaceSettings,
        /// Encrypt the keyspace; its servers need the wrapping key too, and see its keys and values
        #[arg(long, conflicts_with_all = ["from_snapshot", "from_volume"])]
        encrypt: bool,
        #[command(flatten)]
        keys: WrappingKeys,
        #[command(flatten)]
        format: Format,
    },
    /// List the keyspaces
    List(Format),
    /// Show a keyspace with its endpoints and settings
    Get {
        /// Name or identifier of the keyspace
        name: String,
        #[command(flatten)]
        format: Format,
    },
    /// Grow a keyspace, or change its settings
    Set {
        /// Name or identifier of the keyspace
        name: String,
        /// New limit of its keys, values and history; it can only rise
        #[arg(long, value_parser = size)]
        size: Option<u64>,
        #[command(flatten)]
        settings: KeyspaceSettings,
        /// Replace its certificate authority, which ends all its credentials and tokens
        #[arg(long)]
        revoke_credentials: bool,
        #[command(flatten)]
        format: Format,
    },
    /// Write the key and the certificates of a client, and print the exports for etcdctl
    Credentials {
        /// Name or identifier of the keyspace
        name: String,
        /// Directory for ca.crt, tls.crt and tls.key
        #[arg(long, value_parser = new_path)]
        dir: PathBuf,
        /// The user that the client is once authentication is enabled
        #[arg(long, default_value = "root")]
        user: String,
        #[command(flatten)]
        format: Format,
    },
    /// Fill a new keyspace with a snapshot of etcd: keys, history, revisions, leases, users and roles
    Import {
        /// Name or identifier of the keyspace
        name: String,
        /// The file of `etcdctl snapshot save`; - is the standard input
        file: PathBuf,
        #[command(flatten)]
        format: Format,
    },
    /// Read all keys, their history and their leases, and compare them with each other; clients can go on
    Check {
        /// Name or identifier of the keyspace
        name: String,
        #[command(flatten)]
        format: Format,
    },
    /// Delete a keyspace and its keys
    Delete {
        /// Name or identifier of the keyspace
        name: String,
        /// Also if clients are connected, or no server can say so
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        format: Format,
    },
}

#[derive(Args, Default)]
pub struct KeyspaceSettings {
    /// How clients connect (default: mutual)
    #[arg(long, ignore_case = true)]
    pub tls: Option<Tls>,
    /// Compact the history that is older than this, such as 1h; with 0, only clients compact (default: 0)
    #[arg(long, value_name = "TIME", value_parser = time::<u64>(1, 0..=315_360_000))]
    pub history: Option<u64>,
    /// Further names or addresses under which clients reach the servers, for their certificate
    #[arg(long, value_name = "HOST", value_delimiter = ',')]
    pub server_name: Option<Vec<String>>,
    /// Milliseconds between reports of progress to idle watchers that ask for them (default: 5000)
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u32).range(100..))]
    pub progress_interval_ms: Option<u32>,
}

#[derive(Clone, Copy, ValueEnum)]
pub enum Tls {
    /// With TLS and a certificate of `keyspace credentials`
    Mutual,
    /// With TLS; anybody may connect, so enable authentication
    Server,
    /// Without TLS; anybody may connect and listen
    None,
}
