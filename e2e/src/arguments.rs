//! The arguments of `holdfast-e2e run`.

use std::path::PathBuf;

use clap::{Args, ValueEnum};

#[derive(Args)]
pub struct Run {
    /// Lanes to run (default: all but `conformance`)
    #[arg(long)]
    pub lane: Vec<Lane>,
    /// Run only cases whose name contains this text
    #[arg(long)]
    pub case: Option<String>,
    /// The image under test, which the nodes of the cluster must have
    #[arg(long)]
    pub image: String,
    /// The image under test with this program added
    #[arg(long)]
    pub tests_image: String,
    /// The image of the lanes with PostgreSQL
    #[arg(long)]
    pub postgres_image: Option<String>,
    /// The program versitygw, for the lane `backup`
    #[arg(long)]
    pub s3_server: Option<PathBuf>,
    /// How many times the lane `failover` kills a Kubernetes node
    #[arg(long, default_value_t = 10)]
    pub failovers: u32,
    /// Directory with the programs prometheus and promtool, for the lane `monitoring`
    #[arg(long)]
    pub prometheus: Option<PathBuf>,
    /// Directory in which the tests of `e2e/console` are compiled, for the lane `console`
    #[arg(long)]
    pub browser_tests: Option<PathBuf>,
    /// The image of the last release, for the lane `upgrade`
    #[arg(long)]
    pub released_image: Option<String>,
    /// Directory of its chart
    #[arg(long)]
    pub released_chart: Option<PathBuf>,
    #[command(flatten)]
    pub conformance: Conformance,
    /// Directory of the chart
    #[arg(long)]
    pub chart: PathBuf,
    /// Values file for the chart
    #[arg(long)]
    pub values: PathBuf,
    /// Directory for logs and events of failed tests
    #[arg(long)]
    pub artifacts: PathBuf,
    /// Do not uninstall at the end, to inspect the installation or to reuse it
    #[arg(long)]
    pub keep: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Lane {
    /// An installation of the last release is upgraded while pods write; other lanes continue with it
    Upgrade,
    /// A claim is created, used by a pod, moved to another node, grown and deleted
    Smoke,
    /// csi-sanity, with mounted and with raw volumes
    Sanity,
    /// Each process of Holdfast is killed while a pod writes
    Kills,
    /// Pods on three nodes write to one shared file system while the node of its server is killed
    Shares,
    /// A pod uses a Keyspace while its server is deleted; the keyspace grows, and is restored from a snapshot
    Keyspaces,
    /// A pod uses a BucketClaim while the server of the index is deleted; the store grows, and keys and buckets end
    Buckets,
    /// A pod uses a TableStore while a server is killed and a part is added; the store is restored and cloned
    Tables,
    /// A claim and a Keyspace are mirrored to a cluster of `dev up`, which takes over by force and hands them back
    Mirrors,
    /// Users with all, some and no rights use the console in Chromium, through `kubectl holdfast ui`
    Console,
    /// Holdfast is restarted and upgraded, nodes are drained and the API server stops while a pod writes
    Faults,
    /// Kubernetes nodes stop, or hang and recover
    Node,
    /// Kubernetes nodes die, and the operator moves the pods with volumes to others
    Failover,
    /// Hundreds of claims are created and deleted
    Churn,
    /// PostgreSQL under load while the storage node that leads its volume is killed every 20 s
    Postgres,
    /// Storage nodes, disks and replicas are added and removed; needs four workers
    Scale,
    /// Replicas spread to new storage nodes under pgbench, and follow their policies; needs five workers
    Growth,
    /// Scheduled snapshots, a revert, and a claim that returns from the trash
    Undo,
    /// The nodes pass the preflight check, and PostgreSQL moves to Holdfast and back while that command is killed
    Migrate,
    /// Disks have several shards; a storage node has several devices, which are added, grown, removed and replaced
    Disks,
    /// Measures the steps from a new claim to its running pod, ten times in a row and fifty times at once
    Startup,
    /// Snapshots and clones of volumes in use, restored before and after their origin is deleted
    Snapshots,
    /// Backups to S3 and encrypted volumes, with faults; ends with a restore in a new installation
    Backup,
    /// Objects, node disks and the installation are deleted and recovered without data loss
    Recovery,
    /// Two of three disks are destroyed under PostgreSQL, and the commands of the guide bring it back
    Salvage,
    /// Idle connections to every port while a pod writes
    Strangers,
    /// Prometheus scrapes the cluster while a pod writes, and each query of the dashboard must have an answer
    Monitoring,
    /// The conformance tests of Kubernetes for storage drivers; takes half an hour and runs only if selected
    Conformance,
}

#[derive(Args)]
pub struct Conformance {
    /// Directory with the conformance tests of Kubernetes, for the lane `conformance`
    #[arg(long)]
    pub suite: Option<PathBuf>,
    /// Directory with the declared capabilities of the driver
    #[arg(long)]
    pub definitions: Option<PathBuf>,
    /// Page to write the results to
    #[arg(long)]
    pub page: Option<PathBuf>,
    /// Run only specs that match this regular expression; the page is not changed
    #[arg(long)]
    pub focus: Option<String>,
}
