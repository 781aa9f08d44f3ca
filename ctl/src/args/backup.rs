//! The arguments of `holdfast backup`.

use std::net::SocketAddr;
use std::num::NonZeroU64;
use std::path::PathBuf;

use anyhow::Context as _;
use chrono::DateTime;
use clap::{Args, Subcommand, ValueEnum};
use holdfast_backup_mover::{Location, Lock, Options};
use holdfast_backup_repository::BackupId;
use holdfast_encryption_cipher::UserKey;
use holdfast_encryption_keyring::Keys;
use holdfast_views::quantity::rate;

use super::format::Format;
use super::keys::WrappingKeys;
use super::quantity::{DAY, HOUR, new_path, time};

#[derive(Args)]
pub struct Backup {
    #[command(flatten)]
    pub options: BackupOptions,
    #[command(subcommand)]
    pub verb: BackupVerb,
}

#[derive(Args, Clone)]
#[command(next_help_heading = "Backup store")]
pub struct BackupOptions {
    /// The backup store: a directory, s3://BUCKET/PREFIX, az://CONTAINER/PREFIX or gs://BUCKET/PREFIX
    ///
    /// Credentials are those of the environment variables AWS_*, AZURE_* or GOOGLE_*.
    #[arg(long, global = true, env = "HOLDFAST_BACKUP_STORE", value_name = "LOCATION")]
    pub store: Option<Location>,
    /// File with a key of the store, from `holdfast backup key new`
    #[arg(long, global = true, env = "HOLDFAST_BACKUP_KEY_FILE", value_name = "FILE")]
    pub key_file: Option<PathBuf>,
    /// Bytes per second to the store, on average, such as 50MiB
    #[arg(long, global = true, value_parser = rate, value_name = "BYTES")]
    pub max_upload_bps: Option<u64>,
    /// Bytes per second from the store, on average
    #[arg(long, global = true, value_parser = rate, value_name = "BYTES")]
    pub max_download_bps: Option<u64>,
    /// Never write to the store
    #[arg(long, global = true, env = "HOLDFAST_BACKUP_READ_ONLY")]
    pub read_only: bool,
    /// Accept a server without atomic creation of objects; no two processes may then write at the same time
    #[arg(long, global = true, env = "HOLDFAST_BACKUP_SINGLE_WRITER")]
    pub single_writer: bool,
    /// Keep the objects of backups locked for this many days, with S3 Object Lock; a daily sweep extends the locks
    #[arg(long, global = true, env = "HOLDFAST_BACKUP_LOCK_DAYS", value_name = "DAYS")]
    #[arg(value_parser = time::<u16>(DAY, 1..=3650))]
    pub lock_days: Option<u16>,
    /// Who can delete locked objects: users with a special permission, or nobody
    #[arg(long, global = true, env = "HOLDFAST_BACKUP_LOCK_MODE", value_name = "MODE")]
    #[arg(default_value = "governance", ignore_case = true)]
    pub lock_mode: LockMode,
}

#[derive(Clone, Copy, ValueEnum)]
pub enum LockMode {
    Governance,
    Compliance,
}

#[derive(Args)]
pub struct Mover {
    /// Address on which the operator reaches it
    #[arg(long, value_name = "ADDRESS")]
    pub listen: SocketAddr,
    /// Directory with ca.pem, with tls.pem and tls.key of role mover, with agent.pem and agent.key for restores, and with
    /// mirror.pem and mirror.key for mirrors
    #[arg(long, value_name = "DIR")]
    pub pki: PathBuf,
    /// Serve /healthz and /metrics here
    #[arg(long, value_name = "ADDRESS")]
    pub http: Option<SocketAddr>,
    /// Bytes per second from the storage nodes for each backup, on average
    #[arg(long, value_parser = rate, value_name = "BYTES")]
    pub max_read_bps: Option<u64>,
    /// Directory with former keys. If only one of those opens the store, the key of --key-file is added to it
    #[arg(long, value_name = "DIR")]
    pub former_keys: Option<PathBuf>,
    #[command(flatten)]
    pub store: BackupOptions,
}

#[derive(Subcommand)]
pub enum BackupVerb {
    /// Create, add, list and remove the keys that open a store
    #[command(subcommand)]
    Key(BackupKey),
    /// Create a store, or undo deletions in it
    #[command(subcommand)]
    Store(BackupStoreVerb),
    /// Take a snapshot of a volume or a service, and copy to the store what is not there yet
    ///
    /// If an earlier backup of the volume was interrupted, that one is completed first.
    Create(CreateBackup),
    /// List the backups in the store; needs no cluster
    List {
        /// List only backups of the volumes or services with this name or identifier, or of the claim NAMESPACE/NAME
        volume: Option<String>,
        #[command(flatten)]
        format: Format,
    },
    /// Restore a backup to a new volume, service or file, or all claims of a namespace
    Restore(RestoreBackup),
    /// Read all backups, and mark what is damaged, so that the next backup replaces it; needs no cluster
    Verify {
        /// Check only that every object exists with its length
        #[arg(long)]
        quick: bool,
        #[command(flatten)]
        format: Format,
    },
    /// Delete a backup, or cancel an unfinished one; a later sweep frees its space
    Delete {
        /// Identifier of the backup
        #[arg(value_parser = backup_id)]
        backup: BackupId,
        #[command(flatten)]
        format: Format,
    },
    /// Free the space that no backup has needed since an earlier sweep; safe while backups run
    Sweep {
        /// How long data must have been unused; a restore of a deleted backup has this long to finish
        #[arg(long, value_name = "HOURS", default_value_t = 24, value_parser = time::<u32>(HOUR, 0..=u32::MAX.into()))]
        grace_hours: u32,
        #[command(flatten)]
        format: Format,
    },
}

#[derive(Subcommand)]
pub enum BackupKey {
    /// Print a new key. Keep it outside the cluster: without a key, no backup can be restored
    New {
        /// Write it to this new file, which only you can read, instead
        #[arg(long, value_name = "FILE", value_parser = new_path)]
        output: Option<PathBuf>,
    },
    /// Let another key open the store too
    Add {
        /// File with that key
        file: PathBuf,
        #[command(flatten)]
        format: Format,
    },
    /// List the names of the keys of the store; a key ends with its name
    List(Format),
    /// Remove a key from the store; the command needs another one
    Remove {
        /// Name of the key
        name: String,
        #[command(flatten)]
        format: Format,
    },
}

#[derive(Subcommand)]
pub enum BackupStoreVerb {
    /// Check that the location is suitable, and create a store there that the key opens
    Create(Format),
    /// Bring back all that was deleted or overwritten since a time, in a bucket with Object Lock; needs no key
    ///
    /// Backups that were made later stay. Revoke the credentials that did the harm first.
    Rewind {
        /// A time before the harm, such as 2026-05-01T14:00:00Z
        #[arg(long, value_name = "TIME", value_parser = unix_ms)]
        to: u64,
        #[command(flatten)]
        format: Format,
    },
}

#[derive(Args)]
pub struct CreateBackup {
    /// Name or identifier of the volume, or the name of a service, also as KIND/NAME
    pub volume: String,
    /// Bytes per second from the storage nodes, on average, such as 50MiB
    #[arg(long, value_parser = rate, value_name = "BYTES")]
    pub max_read_bps: Option<u64>,
    #[command(flatten)]
    pub keys: WrappingKeys,
    #[command(flatten)]
    pub format: Format,
}

#[derive(Args)]
#[command(group = clap::ArgGroup::new("target").required(true))]
pub struct RestoreBackup {
    /// Identifier of the backup
    #[arg(value_parser = backup_id, required_unless_present = "all", conflicts_with = "all")]
    pub backup: Option<BackupId>,
    /// Name of the new volume; it exists only once it is complete
    #[arg(long, group = "target", value_name = "NAME")]
    pub volume: Option<String>,
    /// Name of the new share, keyspace, S3 store or table store, for the backup of one
    #[arg(long, group = "target", value_name = "NAME")]
    pub service: Option<String>,
    /// Path of the new file, a sparse image of the volume; needs no cluster
    #[arg(long, group = "target", value_name = "FILE", value_parser = new_path)]
    pub to: Option<PathBuf>,
    /// Number of replicas of the new volume (default: that of the original)
    #[arg(long, conflicts_with = "to", value_parser = clap::value_parser!(u32).range(1..=5))]
    pub replicas: Option<u32>,
    /// Leave zeroes where the store has lost data, and list these ranges, instead of failing
    #[arg(long)]
    pub skip_damaged: bool,
    /// Whether the new volume is encrypted (default: if the original was)
    #[arg(long, conflicts_with = "to", value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    #[arg(require_equals = true)]
    pub encrypt: Option<bool>,
    #[command(flatten)]
    pub keys: WrappingKeys,
    #[command(flatten)]
    pub claims: RestoreAll,
    #[command(flatten)]
    pub format: Format,
}

#[derive(Args)]
pub struct RestoreAll {
    /// Print the Kubernetes objects that restore the newest backup of each claim of a namespace
    ///
    /// `kubectl holdfast` also creates them.
    #[arg(long, group = "target", requires_all = ["namespace", "store_name"])]
    pub all: bool,
    /// The namespace of the claims
    #[arg(long, short, requires = "all")]
    pub namespace: Option<String>,
    /// Name of the BackupStore in these objects
    #[arg(long, env = "HOLDFAST_BACKUP_STORE_NAME", value_name = "NAME")]
    pub store_name: Option<String>,
    /// Use only backups that were taken before this time, such as 2026-05-01T14:00:00Z
    #[arg(long, requires = "all", value_name = "TIME", value_parser = unix_ms)]
    pub before: Option<u64>,
    /// Use only the backups of this storage cluster, if several share the store; the beginning of its identifier is enough
    #[arg(long, requires = "all", value_name = "ID")]
    pub from_cluster: Option<String>,
    /// Also restore claims whose last backup is more than 35 days older than the newest one; they were probably deleted
    #[arg(long, requires = "all")]
    pub include_old: bool,
    /// Leave this claim out; can be repeated. `kubectl holdfast` adds those that exist
    #[arg(long, requires = "all", value_name = "CLAIM")]
    pub except: Vec<String>,
    /// StorageClass of the new claims (default: that of each original)
    #[arg(long, requires = "all", value_name = "NAME")]
    pub storage_class: Option<String>,
}

impl BackupOptions {
    /// Where the store is, its key from the file, and how to use it.
    pub fn access(&self) -> anyhow::Result<(&Location, UserKey, Options)> {
        let (location, options) = self.access_without_key()?;
        let file =
            self.key_file.as_ref().context("no key given: add --key-file FILE, from `holdfast backup key new`")?;
        Ok((location, Keys::read(file)?, options))
    }

    /// The arguments with which another command uses the store in the same way.
    pub fn arguments(&self) -> Vec<String> {
        let limit = |rate: Option<u64>| rate.filter(|rate| *rate > 0).map(|rate| rate.to_string());
        let mode = self.lock_mode.to_possible_value().map(|mode| mode.get_name().to_owned());
        let values = [
            ("--store", self.store.as_ref().map(ToString::to_string)),
            ("--key-file", self.key_file.as_ref().map(|file| file.display().to_string())),
            ("--max-upload-bps", limit(self.max_upload_bps)),
            ("--max-download-bps", limit(self.max_download_bps)),
            ("--lock-days", self.lock_days.map(|days| days.to_string())),
            ("--lock-mode", self.lock_days.and(mode)),
        ];
        let flags = [("--read-only", self.read_only), ("--single-writer", self.single_writer)];
        let flags = flags.into_iter().filter(|(_, is_set)| *is_set).map(|(flag, _)| flag.to_owned());
        values
            .into_iter()
            .filter_map(|(option, value)| Some([option.to_owned(), value?]))
            .flatten()
            .chain(flags)
            .collect()
    }

    pub fn access_without_key(&self) -> anyhow::Result<(&Location, Options)> {
        let location =
            self.store.as_ref().context("no backup store given: add --store DIR or --store s3://BUCKET/PREFIX")?;
        let [upload, download] =
            [self.max_upload_bps, self.max_download_bps].map(|rate| rate.and_then(NonZeroU64::new));
        let mode = match self.lock_mode {
            LockMode::Governance => holdfast_backup_mover::LockMode::Governance,
            LockMode::Compliance => holdfast_backup_mover::LockMode::Compliance,
        };
        let lock = self.lock_days.map(|days| Lock { mode, days });
        let BackupOptions { read_only, single_writer, .. } = *self;
        Ok((location, Options { upload, download, read_only, single_writer, lock, ..Options::default() }))
    }
}

fn unix_ms(text: &str) -> Result<u64, String> {
    let time = DateTime::parse_from_rfc3339(text.trim()).ok().and_then(|time| time.timestamp_millis().try_into().ok());
    time.ok_or_else(|| "write a time with its zone, such as 2026-05-01T14:00:00Z or 2026-05-01T16:00:00+02:00".into())
}

fn backup_id(text: &str) -> Result<BackupId, String> {
    text.trim().parse().map_err(|error| format!("{error}; `holdfast backup list` shows the backups"))
}
