//! The arguments of the command line. The documentation comments here and in the modules below are the text of
//! `holdfast --help`.

mod backup;
mod balance;
mod cluster;
mod daemon;
mod dev;
mod format;
mod keys;
mod keyspace;
mod mirror;
mod node;
mod quantity;
mod s3;
mod salvage;
mod secrets;
mod serve;
mod service;
mod share;
mod store;
mod tables;
mod ui;
mod volume;

use clap::parser::ValueSource;
use clap::{CommandFactory as _, FromArgMatches as _, Parser, Subcommand};

pub use self::backup::{
    Backup, BackupKey, BackupOptions, BackupStoreVerb, BackupVerb, CreateBackup, Mover, RestoreAll, RestoreBackup,
};
pub use self::balance::{Balance, BalanceMode, MoveReplica, PolicyOptions};
pub use self::cluster::{Cluster, ClusterOptions, Explain, Recover, Subject, SupportBundle};
pub use self::daemon::{Agent, Enrollment, Keeper, StorageNode, Supervise};
pub use self::dev::{Demo, Dev, DevNode, DevUp};
pub use self::format::Format;
pub use self::keys::WrappingKeys;
pub use self::keyspace::{Keyspace, KeyspaceSettings, Tls};
pub use self::mirror::{Mirror, MirrorVerb, Named as NamedMirror};
pub use self::node::{Disk, Node};
pub use self::s3::{Access, BucketOptions, CreateStore, NewKey, PublicAccess, S3, S3Bucket, S3Key, StoreSettings};
pub use self::salvage::{Export, Import, Salvage};
pub use self::serve::{PoolServer, Serve};
pub use self::share::Share;
pub use self::store::{ImportedKey, StoreConnections};
pub use self::tables::{CreateTableStore, TableAccess, TableKey, Tables};
pub use self::ui::Ui;
pub use self::volume::{Attach, AttachHow, Changes, Detach, Revert, Snapshot, Volume};

#[derive(Parser)]
#[command(name = "holdfast", version, about = "Replicated storage that survives the loss of a node")]
pub struct Arguments {
    #[command(flatten)]
    pub cluster: ClusterOptions,
    #[command(subcommand)]
    pub verb: Verb,
}

#[derive(Subcommand)]
pub enum Verb {
    /// Show a volume survive the loss of its leader, on three local nodes, in half a minute
    Demo(Demo),
    /// Run a local cluster of storage nodes, for development and tests
    #[command(subcommand)]
    Dev(Dev),
    /// Show nodes, volumes and their problems
    Status(Format),
    /// Open the console in a browser: the state of the cluster, its problems, and what helps
    ///
    /// It listens on 127.0.0.1 only, and its address contains a secret. With a backup store, it also shows, makes and
    /// restores backups.
    Ui(Ui),
    /// Change settings of the cluster
    #[command(subcommand)]
    Cluster(Cluster),
    /// Show which replicas move and why, or change the settings of the balancer
    #[command(subcommand)]
    Balance(Balance),
    /// List, add, cordon, remove and replace storage nodes
    #[command(subcommand)]
    Node(Node),
    /// Create, change and delete volumes
    #[command(subcommand)]
    Volume(Volume),
    /// Create, change and delete file systems that several hosts mount at the same time
    #[command(subcommand)]
    Share(Share),
    /// Create, change and delete keyspaces, which clients of etcd use
    #[command(subcommand)]
    Keyspace(Keyspace),
    /// Create, change and check S3 stores, with their buckets and access keys
    #[command(subcommand)]
    S3(S3),
    /// Create, change and check table stores, which have the API of DynamoDB, and their access keys
    #[command(subcommand)]
    Tables(Tables),
    /// Create, list, compare and delete snapshots
    #[command(subcommand)]
    Snapshot(Snapshot),
    /// Copy volumes to a directory or a bucket, and restore them
    Backup(Backup),
    /// Keep a copy of volumes in a second cluster, which can take over
    ///
    /// Both clusters use one backup store and the same name for the mirror. On Kubernetes, create a VolumeMirror instead.
    Mirror(Mirror),
    /// Attach a volume to this host
    Attach(Attach),
    /// Detach a volume from this host
    Detach(Detach),
    /// Explain what is wrong with the cluster, a volume, a service, a node or a disk, and what to do
    Explain(Explain),
    /// Write an archive with the state and the logs of the cluster, for the report of a problem
    ///
    /// It has names and addresses, but no keys, and nothing that is stored in volumes.
    SupportBundle(SupportBundle),
    /// List, remove, replace and revive disks, or read a disk that no node has open
    #[command(subcommand)]
    Disk(Disk),
    /// Rebuild a lost metadata plane from the disks of all storage nodes
    ///
    /// Stop every storage node first.
    Recover(Recover),
    /// Print the kubectl plugin, a script that provides `kubectl holdfast`
    KubectlPlugin,
    /// Run a storage node
    StorageNode(Box<StorageNode>),
    /// Run the agent that serves attached volumes on this host
    Agent(Agent),
    /// Store the file descriptors of an agent's devices, so that the devices survive a restart of the agent
    Keeper(Keeper),
    /// Run the process that copies backups to one store and back for the operator
    Mover(Box<Mover>),
    /// Run the server of a service on volumes
    #[command(subcommand)]
    Serve(Serve),
    /// Run holdfast with the given arguments, and restart it immediately if it dies
    Supervise(Supervise),
}

impl Arguments {
    /// The arguments of this process. The command line overrides the environment, even where the two name the cluster
    /// in different ways: `--cluster-api` or `--cluster-pki` overrides `HOLDFAST_CLUSTER`.
    pub fn of_this_process() -> Arguments {
        if let Some(refusal) = secrets::refusal(std::env::args_os(), std::env::vars_os()) {
            clap::Error::raw(clap::error::ErrorKind::InvalidValue, refusal + "\n").exit();
        }
        let matches = Arguments::command().get_matches();
        let mut arguments = Arguments::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
        let is = |name: &str, source| matches.value_source(name) == Some(source);
        let typed = |name: &str| is(name, ValueSource::CommandLine);
        if is("cluster", ValueSource::EnvVariable) && (typed("cluster-api") || typed("cluster-pki")) {
            arguments.cluster.dir = None;
        }
        arguments
    }
}

impl Verb {
    pub fn is_daemon(&self) -> bool {
        use Verb::{Agent, Keeper, Mover, Serve, StorageNode, Supervise};
        matches!(
            self,
            Mover(_) | Serve(_) | StorageNode(_) | Agent(_) | Keeper(_) | Supervise(_) | Verb::Dev(Dev::Up(_))
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_line_is_consistent() {
        Arguments::command().debug_assert();
    }

    #[test]
    fn a_volume_is_attached_in_exactly_one_way() {
        let parse = |ways: &[&str]| Arguments::try_parse_from([&["holdfast", "attach", "v"], ways].concat()).is_ok();
        assert!(parse(&["--device"]) && parse(&["--nbd-socket", "/s"]) && parse(&["--mount", "/m", "--fs", "xfs"]));
        assert!(!parse(&[]) && !parse(&["--device", "--mount", "/m"]) && !parse(&["--device", "--fs", "xfs"]));
    }

    #[test]
    fn a_change_of_a_volume_names_at_least_one_setting() {
        let set = |changes: &[&str]| Arguments::try_parse_from([&["holdfast", "volume", "set", "v"], changes].concat());
        assert!(set(&[]).is_err() && set(&["--max-read-iops", "100", "--replicas", "2"]).is_ok());
    }
}
