//! Arguments of the commands on S3 stores.

use std::path::PathBuf;

use clap::{Args, Subcommand, ValueEnum};
use holdfast_views::quantity::size;
use holdfast_wire_api::v1;

use super::format::Format;
use super::keys::WrappingKeys;
use super::quantity::{DAY, new_path, time};
use super::store::{ImportedKey, StoreConnections};

#[derive(Subcommand)]
pub enum S3 {
    /// Create a store: volumes for its index and for the objects of its buckets
    Create(CreateStore),
    /// List the stores
    List(Format),
    /// Show a store with its endpoints and settings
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
        /// New space for its objects; it can only rise
        #[arg(long, value_parser = size)]
        size: Option<u64>,
        /// New space for the rows of its index, up to 64Gi; it can only rise
        #[arg(long, value_name = "SIZE", value_parser = size)]
        index_size: Option<u64>,
        #[command(flatten)]
        settings: StoreSettings,
        #[command(flatten)]
        keys: WrappingKeys,
        #[command(flatten)]
        format: Format,
    },
    /// Check that the index of a store agrees with itself and with the data volumes; clients may go on
    Check {
        /// Name of the store
        store: String,
        /// Also read every object, and compare it with its checksums
        #[arg(long)]
        data: bool,
        #[command(flatten)]
        format: Format,
    },
    /// Take snapshots of all volumes of a store at one instant, or delete them
    Snapshot {
        /// Name of the store
        store: String,
        /// Name of the snapshots
        name: String,
        /// Delete these snapshots instead; stores that were created from them keep their data
        #[arg(long)]
        delete: bool,
        #[command(flatten)]
        format: Format,
    },
    /// Delete a store with its volumes
    Delete {
        /// Name of the store
        store: String,
        /// Also if it has buckets, or no server can say so
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        format: Format,
    },
    /// Create, list, change and delete buckets
    #[command(subcommand)]
    Bucket(S3Bucket),
    /// Create, list, change and delete access keys
    #[command(subcommand)]
    Key(S3Key),
    /// Print a URL with which anybody can read or write one object for a while
    Presign {
        /// Name of the store
        store: String,
        /// The object
        #[arg(value_name = "BUCKET/KEY")]
        object: String,
        /// Name of the access key whose rights the URL uses
        #[arg(long, value_name = "NAME")]
        key: String,
        /// For a PUT instead of a GET
        #[arg(long)]
        put: bool,
        /// How long it is valid, at most 7d
        #[arg(long, value_name = "TIME", default_value = "1h", value_parser = time::<u32>(1, 1..=604_800))]
        expires: u32,
        /// The scheme and the host under which its user reaches the store (default: one of its servers)
        #[arg(long, value_name = "URL")]
        endpoint: Option<String>,
    },
}

#[derive(Args)]
pub struct CreateStore {
    /// Name of the new store; its volumes are NAME-s3-0, NAME-s3-1 and so on
    pub name: String,
    /// Space for its objects, 64Mi to 250Ti (default: 1Gi, or that of the source)
    #[arg(long, value_parser = size)]
    pub size: Option<u64>,
    /// Space for the rows of its index, about 250 bytes for each object (default: a 256th of --size, and more in a small store)
    #[arg(long, value_name = "SIZE", value_parser = size)]
    pub index_size: Option<u64>,
    /// Begin with the buckets, objects and keys of `s3 snapshot`
    #[arg(long, value_name = "STORE@SNAPSHOT")]
    pub from_snapshot: Option<String>,
    /// The same with the volumes that were restored from the backups of such snapshots, in the order of their numbers
    #[arg(long, value_name = "VOLUME", value_delimiter = ',', conflicts_with = "from_snapshot")]
    pub from_volumes: Vec<String>,
    /// Number of replicas, 1 to 5, each on its own node
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    pub replicas: u32,
    /// The same for the index, without which no object can be read (default: as --replicas)
    #[arg(long, value_name = "REPLICAS", value_parser = clap::value_parser!(u32).range(1..))]
    pub index_replicas: Option<u32>,
    /// Port at which the servers accept its clients (default: a free one from 20000 to 29999)
    #[arg(long, value_parser = clap::value_parser!(u16).range(1024..))]
    pub port: Option<u16>,
    #[command(flatten)]
    pub settings: StoreSettings,
    /// Encrypt its volumes; its servers need the wrapping key too, and see the objects
    #[arg(long, conflicts_with_all = ["from_snapshot", "from_volumes"])]
    pub encrypt: bool,
    #[command(flatten)]
    pub keys: WrappingKeys,
    #[command(flatten)]
    pub format: Format,
}

#[derive(Args, Default)]
pub struct StoreSettings {
    #[command(flatten)]
    pub connections: StoreConnections,
    /// A request for the host BUCKET.DOMAIN concerns that bucket
    #[arg(long)]
    pub domain: Option<String>,
    /// The most that any of its buckets can give to everybody (default: get)
    #[arg(long, value_name = "ACCESS", ignore_case = true)]
    pub allow_public: Option<PublicAccess>,
    /// The longest retention that Object Lock accepts; 0: no further bucket gets Object Lock (default: unlimited)
    #[arg(long, value_name = "DAYS", value_parser = retention_limit)]
    pub max_retention: Option<RetentionLimit>,
    /// Limit of what the buckets of each namespace take together; 0: none
    #[arg(long, value_name = "SIZE", value_parser = size)]
    pub namespace_quota: Option<u64>,
    /// Seconds of a day, for tests of expiry; it also shortens other waits
    #[arg(long, hide = true, value_parser = clap::value_parser!(u32).range(5..))]
    pub day_seconds: Option<u32>,
}

#[derive(Subcommand)]
pub enum S3Bucket {
    /// Create a bucket
    Create {
        /// Name of the store
        store: String,
        /// Name of the new bucket
        name: String,
        #[command(flatten)]
        options: BucketOptions,
        /// The namespace in which a BucketClaim may take it
        #[arg(long, default_value = "", hide_default_value = true)]
        namespace: String,
        #[command(flatten)]
        format: Format,
    },
    /// List the buckets of a store
    List {
        /// Name of the store
        store: String,
        #[command(flatten)]
        format: Format,
    },
    /// Change a bucket
    Set {
        /// Name of the store
        store: String,
        /// Name of the bucket
        name: String,
        #[command(flatten)]
        options: BucketOptions,
        #[command(flatten)]
        format: Format,
    },
    /// Delete a bucket that is empty
    Delete {
        /// Name of the store
        store: String,
        /// Name of the bucket
        name: String,
        /// Also delete its objects, unless it has Object Lock
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        format: Format,
    },
}

#[derive(Args)]
pub struct BucketOptions {
    /// Limit of the size of its objects, with older versions and parts; 0: none
    #[arg(long, value_name = "SIZE", value_parser = size)]
    pub quota: Option<u64>,
    /// Limit of the number of its objects, with older versions; 0: none
    #[arg(long, value_name = "NUMBER")]
    pub max_objects: Option<u64>,
    /// Whether it keeps older versions
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true", ignore_case = true)]
    pub versioning: Option<bool>,
    /// Whether anybody may read its objects by their keys
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true", ignore_case = true)]
    pub public_read: Option<bool>,
    /// What its clients may give to everybody, with ACLs or a policy (default: none)
    #[arg(long, value_name = "ACCESS", ignore_case = true)]
    pub allow_public: Option<PublicAccess>,
    /// Let clients lock versions against deletion; it enables versioning, and cannot be undone
    #[arg(long)]
    pub object_lock: bool,
}

#[derive(Subcommand)]
pub enum S3Key {
    /// Create an access key, and print the exports for clients
    Create {
        /// Name of the store
        store: String,
        #[command(flatten)]
        key: NewKey,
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
    /// Set what an access key may do in a bucket that it has not created
    Allow {
        /// Name of the store
        store: String,
        /// Name of the key
        name: String,
        /// Name of the bucket
        bucket: String,
        /// Each includes the former ones
        #[arg(ignore_case = true)]
        access: Access,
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
pub enum Access {
    /// Nothing
    None,
    /// Read and list objects
    Read,
    /// Write and delete objects
    Write,
    /// Configure and delete the bucket, delete older versions, and bypass locks of the mode governance
    Owner,
}

#[derive(Args)]
pub struct NewKey {
    /// Name of the new key
    pub name: String,
    /// Let it create buckets, whose owner it then is
    #[arg(long)]
    pub create_buckets: bool,
    /// What it may give to everybody in those buckets (default: none)
    #[arg(long, value_name = "ACCESS", ignore_case = true, requires = "create_buckets")]
    pub allow_public: Option<PublicAccess>,
    #[command(flatten)]
    pub imported: ImportedKey,
}

#[derive(Clone, Copy, ValueEnum)]
pub enum PublicAccess {
    /// Nothing
    None = v1::PublicAccess::None as isize,
    /// Reading objects by their keys
    Get = v1::PublicAccess::Get as isize,
    /// Also listing them, and reading their older versions and tags
    List = v1::PublicAccess::List as isize,
    /// Also writing and deleting them
    Write = v1::PublicAccess::Write as isize,
}

#[derive(Clone, Copy)]
pub struct RetentionLimit {
    pub days: Option<u32>,
}

fn retention_limit(text: &str) -> Result<RetentionLimit, String> {
    if text.trim().eq_ignore_ascii_case("unlimited") {
        return Ok(RetentionLimit { days: None });
    }
    let days = time(DAY, 0..=36_525)(text).map_err(|advice| format!("{advice}; or write `unlimited`"))?;
    Ok(RetentionLimit { days: Some(days) })
}
