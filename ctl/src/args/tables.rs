//! Arguments of the commands on table stores.

use std::path::PathBuf;

use clap::{Args, Subcommand, ValueEnum};
use holdfast_service_names::tables::PARTS_MAX;
use holdfast_views::quantity::size;
use holdfast_wire_api::v1;

use super::format::Format;
use super::keys::WrappingKeys;
use super::quantity::new_path;
use super::store::{ImportedKey, StoreConnections};

#[derive(Subcommand)]
pub enum Tables {
    /// Create a store, in which clients of DynamoDB create their tables
    Create(CreateTableStore),
    /// List the stores
    List(Format),
    /// Show a store with its endpoints, parts and tables
    Get {
        /// Name of the store
        store: String,
        #[command(flatten)]
        format: Format,
    },
    /// Grow a store, or change its settings
    Set {
        /// Name of the store
        store: String,
        /// New space for its items and indexes; it can only rise
        #[arg(long, value_parser = size)]
        size: Option<u64>,
        /// New number of parts, up to 32; it can only rise. Each gets its share of the size, and none shrinks
        #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u8).range(1..=PARTS_MAX as i64))]
        parts: Option<u8>,
        #[command(flatten)]
        connections: StoreConnections,
        #[command(flatten)]
        keys: WrappingKeys,
        #[command(flatten)]
        format: Format,
    },
    /// Check that the items, indexes and parts of a store agree with each other; clients may go on
    Check {
        /// Name of the store
        store: String,
        #[command(flatten)]
        format: Format,
    },
    /// Delete a store with its volumes
    Delete {
        /// Name of the store
        store: String,
        /// Also if it has tables, or no server can say so
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        format: Format,
    },
    /// Create, list, change and delete access keys
    #[command(subcommand)]
    Key(TableKey),
}

#[derive(Args, Default)]
pub struct CreateTableStore {
    /// Name of the new store; its volumes are NAME-tables-0, NAME-tables-1 and so on
    pub name: String,
    /// Space for its items and indexes, 64Mi to 8Ti; its thin volumes have over four times that (default: 1Gi, or that of the source)
    #[arg(long, value_parser = size)]
    pub size: Option<u64>,
    /// Number of parts, 1 to 32, each with 64Mi to 256Gi and served by one server (default: up to 3, of at least 256Mi)
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u8).range(1..=PARTS_MAX as i64))]
    pub parts: Option<u8>,
    /// Begin with the tables and keys of `snapshot create tables/STORE SNAPSHOT`
    #[arg(long, value_name = "STORE@SNAPSHOT")]
    pub from_snapshot: Option<String>,
    /// The same with the volumes that were restored from the backups of such snapshots, in the order of their numbers
    #[arg(long, value_name = "VOLUME", value_delimiter = ',', conflicts_with = "from_snapshot")]
    pub from_volumes: Vec<String>,
    /// Number of replicas, 1 to 5, each on its own node
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    pub replicas: u32,
    /// Port at which the servers accept its clients (default: a free one from 20000 to 29999)
    #[arg(long, value_parser = clap::value_parser!(u16).range(1024..))]
    pub port: Option<u16>,
    #[command(flatten)]
    pub connections: StoreConnections,
    /// Encrypt its volumes; its servers need the wrapping key too, and see the items
    #[arg(long, conflicts_with_all = ["from_snapshot", "from_volumes"])]
    pub encrypt: bool,
    #[command(flatten)]
    pub keys: WrappingKeys,
    #[command(flatten)]
    pub format: Format,
}

#[derive(Subcommand)]
pub enum TableKey {
    /// Create an access key, and print the exports for clients
    Create {
        /// Name of the store
        store: String,
        /// Name of the new key
        name: String,
        /// What it may do in all tables of the store
        #[arg(long, default_value = "owner", ignore_case = true)]
        access: TableAccess,
        #[command(flatten)]
        imported: ImportedKey,
        /// Write the certificate of the store's authority to this file, and export it as AWS_CA_BUNDLE
        #[arg(long, value_name = "FILE", value_parser = new_path)]
        ca_file: Option<PathBuf>,
        #[command(flatten)]
        format: Format,
    },
    /// Print the exports of an access key again
    Get {
        /// Name of the store
        store: String,
        /// Name of the key
        name: String,
        /// Write the certificate of the store's authority to this file, and export it as AWS_CA_BUNDLE
        #[arg(long, value_name = "FILE", value_parser = new_path)]
        ca_file: Option<PathBuf>,
        #[command(flatten)]
        format: Format,
    },
    /// List the access keys of a store, without their secrets
    List {
        /// Name of the store
        store: String,
        #[command(flatten)]
        format: Format,
    },
    /// Set what an access key may do
    Allow {
        /// Name of the store
        store: String,
        /// Name of the key
        name: String,
        /// Each includes the former ones
        #[arg(ignore_case = true)]
        access: TableAccess,
        #[command(flatten)]
        format: Format,
    },
    /// Delete an access key; no further request succeeds with it
    Delete {
        /// Name of the store
        store: String,
        /// Name of the key
        name: String,
        #[command(flatten)]
        format: Format,
    },
}

#[derive(Clone, Copy, ValueEnum)]
pub enum TableAccess {
    /// Read items, and list and describe tables
    Read = v1::TableAccess::Read as isize,
    /// Also write and delete items
    Write = v1::TableAccess::Write as isize,
    /// Also create, change and delete tables
    Owner = v1::TableAccess::Owner as isize,
}
