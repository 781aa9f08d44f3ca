//! Arguments of the servers of services.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use clap::{Args, Subcommand};
use holdfast_types::id::VolumeId;
use holdfast_views::quantity::size;

use super::keys::WrappingKeys;

#[derive(Subcommand)]
pub enum Serve {
    /// Stand by for the shares of a cluster, and serve those that this process gets; needs root
    ///
    /// The operator and `dev up --serve share` start it. It also listens on the port after that of its API, and on 7800 to 8823.
    Share(ShareServer),
    /// Stand by for the keyspaces of a cluster, serve those that this process gets, and pass on the calls for the others
    ///
    /// The operator and `dev up --serve etcd` start it. It also listens on the port of each keyspace, so every server needs
    /// an address of its own.
    #[command(alias = "keyspace")]
    Etcd(KeyspaceServer),
    /// Be a gateway of all S3 stores of a cluster, stand by for their volumes, and serve those that this process gets
    ///
    /// The operator and `dev up --serve s3` start it. It also listens on the port of each store, so every server needs an
    /// address of its own.
    S3(S3Server),
    /// Be a gateway of all table stores of a cluster, stand by for their parts, and serve those that this process gets
    ///
    /// The operator and `dev up --serve tables` start it. It also listens on the port of each store, so every server needs
    /// an address of its own.
    Tables(TableServer),
    /// Serve one share from its device, on the socket that is the standard input
    #[command(hide = true)]
    ShareFiles(ShareFiles),
    /// Drop cached pages and names of a share for the agent that has started this process
    #[command(hide = true)]
    DropPages,
}

#[derive(Args)]
pub struct PoolServer {
    /// Address of this host at which others reach the server
    #[arg(long, value_name = "IP")]
    pub address: IpAddr,
    /// Port of its API (default: 7773 for shares, 7775 for keyspaces, 7777 for S3, 7781 for tables)
    #[arg(long)]
    pub port: Option<u16>,
    /// Control APIs of storage nodes, HOST:PORT; one that answers names the others
    #[arg(long, value_name = "ADDRESS", required = true, value_delimiter = ',')]
    pub api: Vec<String>,
    /// Directory with ca.pem, and with agent-POOL.pem and agent-POOL.key of the role service; POOL is shares, keyspaces, s3 or tables
    #[arg(long, value_name = "DIR")]
    pub pki: PathBuf,
    /// Serve /healthz, /readyz and /metrics here
    #[arg(long, value_name = "ADDRESS")]
    pub http: Option<SocketAddr>,
    #[command(flatten)]
    pub keys: WrappingKeys,
}

#[derive(Args)]
pub struct ShareServer {
    #[command(flatten)]
    pub server: PoolServer,
    /// Directory for its agent and its mounts
    #[arg(long)]
    pub dir: PathBuf,
    /// Directory with the Unix sockets of the storage nodes on this host
    #[arg(long, value_name = "DIR")]
    pub sockets: Option<PathBuf>,
}

#[derive(Args)]
pub struct KeyspaceServer {
    #[command(flatten)]
    pub server: PoolServer,
    /// Memory that the server keeps within, for all its keyspaces together; less than 256Mi counts as that
    #[arg(long, env = "HOLDFAST_KEYSPACE_MEMORY", default_value = "1Gi", value_parser = size)]
    pub memory: u64,
}

#[derive(Args)]
pub struct S3Server {
    #[command(flatten)]
    pub server: PoolServer,
    /// Memory for data that was read lately; 0: no cache
    #[arg(long, env = "HOLDFAST_S3_CACHE", default_value = "256Mi", value_parser = size)]
    pub cache: u64,
    /// Hold no volume, and only be a gateway with a cache
    #[arg(long)]
    pub gateway_only: bool,
}

#[derive(Args)]
pub struct TableServer {
    #[command(flatten)]
    pub server: PoolServer,
    /// Hold no part, and only be a gateway
    #[arg(long)]
    pub gateway_only: bool,
    /// Move items between the parts all the time, for tests
    #[arg(long, hide = true, env = "HOLDFAST_TABLES_MOVE_CONSTANTLY", value_parser = clap::builder::FalseyValueParser::new())]
    pub move_constantly: bool,
}

#[derive(Args)]
pub struct ShareFiles {
    /// Identifier of the volume
    #[arg(long)]
    pub volume: VolumeId,
    /// Its name, for the log
    #[arg(long, default_value = "")]
    pub name: String,
    /// The certificates of the server
    #[arg(long)]
    pub pki: PathBuf,
    /// The directory of the server
    #[arg(long)]
    pub dir: PathBuf,
    /// Bytes for each inode of a new file system; 0 leaves it to mkfs
    #[arg(long, default_value_t = 0)]
    pub bytes_per_inode: u64,
    /// Check the file system first
    #[arg(long)]
    pub check: bool,
    /// Repair the file system first
    #[arg(long)]
    pub repair: bool,
}
