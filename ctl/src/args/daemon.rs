//! Arguments of the processes that serve volumes.

use std::ffi::OsString;
use std::net::SocketAddr;
use std::num::NonZeroU8;
use std::path::PathBuf;

use clap::Args;
use holdfast_storage_node::DeviceClass;
use holdfast_types::device_rule::DeviceRule;
use holdfast_types::id::ClusterId;
use holdfast_views::quantity::size;

use super::quantity::{SECOND, time};

#[derive(Args)]
pub struct StorageNode {
    /// Name of the node: 1 to 63 lower-case letters, digits and hyphens
    ///
    /// The certificate files in --pki have this name.
    #[arg(long)]
    pub name: String,
    /// Directory for files that are not on the disk
    #[arg(long)]
    pub dir: PathBuf,
    /// Block device or file to store data on; can be given several times, once for each disk (default: DIR/disk)
    #[arg(long)]
    pub device: Vec<PathBuf>,
    /// Use the empty block devices that meet all conditions of this rule; can be given several times
    ///
    /// A JSON object with any of: path and model (shell patterns), rotational, minBytes, maxBytes. Without path, it
    /// selects whole local disks. Devices that contain data of others are never changed.
    #[arg(long, value_name = "JSON", conflicts_with = "device")]
    #[arg(value_parser = |text: &str| serde_json::from_str::<DeviceRule>(text))]
    pub device_rule: Vec<DeviceRule>,
    /// File with the paths of devices that no rule may format, one on each line; it is read again for each search
    #[arg(long, value_name = "FILE", requires = "device_rule")]
    pub reserved_devices: Option<PathBuf>,
    /// Size of a disk if it is a file that has to be created
    #[arg(long, default_value = "4GiB", value_parser = size)]
    pub disk_size: u64,
    /// Extend disk files that are smaller to this size
    #[arg(long, value_name = "SIZE", value_parser = size)]
    pub grow_disk_to: Option<u64>,
    /// Reach other storage nodes at their addresses in this subnet, such as 10.20.0.0/24
    #[arg(long, value_name = "SUBNET")]
    pub replication_subnet: Option<ipnet::IpNet>,
    /// Class of its disks, by which volumes select them (default: hdd if the kernel reports rotation, else ssd)
    #[arg(long, value_name = "CLASS")]
    pub disk_class: Option<String>,
    /// Class of the disks that meet a rule, in place of --disk-class; can be given several times, and the first counts
    #[arg(long, value_name = "CLASS=JSON", value_parser = device_class)]
    pub device_class: Vec<DeviceClass>,
    /// Threads that serve an empty device once it is formatted, 1 to 16 (default: 1)
    ///
    /// Each shard has an equal part of the device, and a replica has to fit into one part. A device keeps its number.
    #[arg(long, value_name = "NUMBER", env = "HOLDFAST_SHARDS")]
    pub shards: Option<NonZeroU8>,
    /// Threads that encrypt, send and receive; with 0, one thread does that beside its other work
    ///
    /// The default is one for each disk or shard, and at most half of the cores; 0 if that is fewer than two.
    #[arg(long, value_name = "NUMBER", env = "HOLDFAST_NETWORK_THREADS")]
    pub network_threads: Option<u8>,
    /// Never ask the kernel for transparent huge pages
    #[arg(long, env = "HOLDFAST_NO_HUGE_PAGES", value_parser = clap::builder::BoolishValueParser::new())]
    pub no_huge_pages: bool,
    /// Address to listen on for other storage nodes and for agents
    #[arg(long)]
    pub listen: SocketAddr,
    /// Address to listen on for the control API
    #[arg(long)]
    pub api: SocketAddr,
    /// Address at which nodes and agents reach this node, HOST:PORT (default: that of --listen)
    #[arg(long, value_name = "ADDRESS")]
    pub advertise: Option<String>,
    /// Address at which others reach the control API, HOST:PORT (default: that of --api)
    #[arg(long, value_name = "ADDRESS")]
    pub advertise_api: Option<String>,
    /// Failure domain of the node, such as a data center zone; empty means none
    #[arg(long)]
    pub zone: Option<String>,
    /// Plain HTTP for probes and scrapers: /healthz and /metrics
    #[arg(long, value_name = "ADDRESS")]
    pub http: Option<SocketAddr>,
    /// Directory with ca.pem, NAME.pem and NAME.key
    #[arg(long)]
    pub pki: PathBuf,
    #[command(flatten)]
    pub enrollment: Enrollment,
    /// Identifier of the cluster to join; an empty disk is formatted for it
    #[arg(long, value_name = "CLUSTER", requires = "seeds")]
    pub join: Option<ClusterId>,
    /// Control API address of a node in the cluster; can be given several times
    #[arg(long = "seed", value_name = "ADDRESS")]
    pub seeds: Vec<String>,
    /// Directory for the Unix socket on which agents of this host connect
    #[arg(long)]
    pub sockets: Option<PathBuf>,
    /// Time from the end of a scrub of the disk to the start of the next one
    #[arg(long, value_name = "SECONDS", env = "HOLDFAST_SCRUB_EVERY", default_value_t = 24 * 3600)]
    #[arg(value_parser = time::<u64>(SECOND, 1..=u64::MAX))]
    pub scrub_every: u64,
    /// Time between two scans of the host's devices
    #[arg(long, hide = true, value_name = "SECONDS", default_value_t = 10)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    pub scan_every: u64,
    /// Time after the start for which a disk may be missing before its replicas are created elsewhere
    #[arg(long, hide = true, value_name = "SECONDS", default_value_t = 60)]
    pub missing_after: u64,
    /// Time for which a disk may hang, or lack space below it, before its replicas move to other disks
    #[arg(long, hide = true, value_name = "SECONDS", default_value_t = 600)]
    pub stalled_after: u64,
    /// Highest version of the protocol and of log entries to use, for tests with nodes of mixed versions
    #[arg(long, hide = true, value_name = "VERSION")]
    pub protocol_max: Option<u16>,
    /// Accept a disk whose content is older than other nodes remember
    ///
    /// Use it only after all nodes were restored from backups.
    #[arg(long, env = "HOLDFAST_TRUST_DISK")]
    pub trust_disk: bool,
    /// Faults to inject into the disks, such as lose-unflushed; given several times, each is for one --device
    #[arg(long)]
    pub device_fault: Vec<String>,
}

/// How a process in a pod gets its certificate.
#[derive(Args)]
pub struct Enrollment {
    /// Enrollment server that issues and renews the certificate, HOST:PORT; the operator runs it
    #[arg(long, value_name = "ADDRESS", requires_all = ["enroll_token", "enroll_ca"])]
    pub enroll: Option<String>,
    /// File with the service account token of the pod
    #[arg(long, value_name = "FILE", requires = "enroll")]
    pub enroll_token: Option<PathBuf>,
    /// File with the CA certificates to trust for the enrollment server
    #[arg(long, value_name = "FILE", requires = "enroll")]
    pub enroll_ca: Option<PathBuf>,
    /// StorageCluster that the certificate is for (default: the one that provides the volumes of pods)
    #[arg(long, value_name = "NAMESPACE/NAME", requires = "enroll")]
    pub enroll_cluster: Option<String>,
}

#[derive(Args)]
pub struct Agent {
    /// Directory for the agent's records and control socket
    #[arg(long)]
    pub dir: PathBuf,
    /// Name of the holder that volumes attached by this agent show, such as the name of this host
    #[arg(long)]
    pub holder: String,
    /// Directory with ca.pem, agent-HOLDER.pem and agent-HOLDER.key
    #[arg(long)]
    pub pki: PathBuf,
    /// Directory with the Unix sockets of the storage nodes on this host
    #[arg(long)]
    pub sockets: Option<PathBuf>,
    /// Unix socket of a keeper that runs separately (default: the agent starts its own keeper)
    #[arg(long, value_name = "PATH")]
    pub keeper_socket: Option<PathBuf>,
    /// Keep unanswered requests of new devices in memory, even if the kernel can send them again
    ///
    /// Kernels before Linux 6.9 cannot, and the agent does this there without the option. The memory belongs to the
    /// keeper too, so requests survive the end of the agent.
    #[arg(long, env = "HOLDFAST_KEEP_REQUESTS")]
    pub keep_requests: bool,
    /// Create new devices with the kernel's nbd driver if it is loaded, even if the host has FUSE
    #[arg(long, env = "HOLDFAST_PREFER_NBD")]
    pub prefer_nbd: bool,
    /// Most threads that serve volumes, 1 to 255 (default: one for each core that the process may use, up to 8)
    #[arg(long, value_name = "NUMBER", env = "HOLDFAST_AGENT_THREADS")]
    pub threads: Option<NonZeroU8>,
    #[command(flatten)]
    pub enrollment: Enrollment,
    /// Plain HTTP for probes and scrapers: /healthz and /metrics
    #[arg(long, value_name = "ADDRESS")]
    pub http: Option<SocketAddr>,
    /// Exit after a minute without an attached volume
    #[arg(long)]
    pub until_idle: bool,
}

#[derive(Args)]
pub struct Keeper {
    /// Unix socket on which agents connect
    #[arg(long)]
    pub socket: PathBuf,
    /// Exit as soon as no device is stored and no agent is connected
    #[arg(long)]
    pub until_idle: bool,
    /// Plain HTTP for probes and scrapers: /healthz, /readyz and /metrics
    #[arg(long, value_name = "ADDRESS")]
    pub http: Option<SocketAddr>,
}

#[derive(Args)]
pub struct Supervise {
    /// Arguments of the holdfast process to run
    #[arg(required = true, trailing_var_arg = true, allow_hyphen_values = true, value_name = "ARGUMENT")]
    pub words: Vec<OsString>,
}

fn device_class(text: &str) -> Result<DeviceClass, String> {
    let (class, rule) =
        text.split_once('=').ok_or(r#"must be a class and a rule, such as fast={"path":"/dev/nvme*"}"#)?;
    let rule = serde_json::from_str(rule).map_err(|error| format!("the rule must be as for --device-rule: {error}"))?;
    Ok(DeviceClass { class: class.trim().to_ascii_lowercase(), rule })
}
