//! `holdfast storage-node`, `agent`, `keeper`, `mover` and `serve`: from their arguments to their configurations.

use std::num::NonZeroU64;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use holdfast_attach_agent::{AgentConfig, KeeperConfig};
use holdfast_attach_peers::{IdentityPaths, PeersConfig};
use holdfast_backup_cluster::mover;
use holdfast_daemon_enrollment::{Bearer, Enrolment};
use holdfast_service_names::Kind;
use holdfast_wire_api::channel;

use crate::args::{Agent, Enrollment, Keeper, Mover, PoolServer, Serve, StorageNode};
use crate::client::Cluster;
use crate::volume::mount_notes;
use crate::{keys, keyspace, s3, tables};

pub fn storage_node(options: StorageNode) -> Result<()> {
    // Pods get an empty string if their Kubernetes node has no zone, or if Kubernetes does not give the zone to pods.
    let zone = options.zone.filter(|zone| !zone.is_empty());
    let enrolls = options.enrollment.enroll.is_some();
    let bearer = Bearer::StorageNode { name: options.name.clone() };
    if let Some(enrolment) = enrolment(options.enrollment, &options.pki, bearer)?
        && holdfast_daemon_enrollment::begin(enrolment)?.is_none()
    {
        return Ok(());
    }
    let has_devices = !options.device.is_empty() || !options.device_rule.is_empty();
    holdfast_storage_node::run(holdfast_storage_node::Config {
        devices: if has_devices { options.device } else { vec![options.dir.join("disk")] },
        device_rules: options.device_rule,
        reserved_devices: options.reserved_devices,
        name: options.name,
        dir: options.dir,
        disk_bytes: options.disk_size,
        grow_to_bytes: options.grow_disk_to,
        replication_subnet: options.replication_subnet,
        device_classes: options.device_class,
        disk_class: options.disk_class.map(|class| class.trim().to_ascii_lowercase()),
        shards: options.shards,
        network_threads: options.network_threads,
        listen: options.listen,
        api: options.api,
        advertise: options.advertise,
        advertise_api: options.advertise_api,
        zone: zone.or_else(|| holdfast_daemon_enrollment::zone(&options.pki).filter(|_| enrolls)),
        http: options.http,
        pki: options.pki,
        join: options.join.map(|cluster| holdfast_storage_node::Join { cluster, seeds: options.seeds }),
        sockets: options.sockets,
        scrub_every: Duration::from_secs(options.scrub_every),
        scan_every: Duration::from_secs(options.scan_every),
        missing_after: Duration::from_secs(options.missing_after),
        stalled_after: Duration::from_secs(options.stalled_after),
        protocol_max: options.protocol_max,
        trust_disk: options.trust_disk,
        device_faults: options.device_fault,
    })
}

pub fn agent(options: Agent) -> Result<()> {
    let enrolment = enrolment(options.enrollment, &options.pki, Bearer::Agent { host: options.holder.clone() })?;
    // In a pod, which has a separate keeper, the CSI plugin mounts and trims.
    if options.keeper_socket.is_none() {
        mount_notes::start_trims(options.dir.clone()).context("start the thread that trims mounted volumes")?;
    }
    let program = options.keeper_socket.is_none().then(std::env::current_exe);
    let keeper = KeeperConfig {
        socket: options.keeper_socket.unwrap_or_else(|| options.dir.join("keeper.sock")),
        program: program.transpose().context("find the path of this program")?,
        keeps_requests: options.keep_requests,
        prefers_nbd: options.prefer_nbd,
    };
    let identity = IdentityPaths::of_agent(&options.pki, &options.holder);
    let config = AgentConfig {
        peers: PeersConfig { holder: options.holder, identity, cluster: None, sockets: options.sockets },
        control_socket: options.dir.join("control.sock"),
        keeper: Some(keeper),
        state_directory: options.dir,
        volumes: Vec::new(),
        until_idle: options.until_idle,
        threads: options.threads,
    };
    holdfast_attach_daemon::run_agent(config, enrolment, options.http)
}

pub fn keeper(options: Keeper) -> Result<()> {
    // It keeps the keys of encrypted volumes for the next agent.
    holdfast_encryption_cipher::forbid_core_files();
    holdfast_attach_daemon::run_keeper(&options.socket, options.until_idle, options.http)
}

pub fn mover(arguments: Mover) -> Result<()> {
    let (location, key, options) = arguments.store.access()?;
    let former_keys = arguments.former_keys.as_deref().map(holdfast_encryption_keyring::Keys::from_directory);
    mover::run(mover::Config {
        former_keys: former_keys.transpose()?.unwrap_or_default().into_former(),
        listen: arguments.listen,
        http: arguments.http,
        pki: arguments.pki,
        location: location.clone(),
        key,
        options,
        read_limit: arguments.max_read_bps.and_then(NonZeroU64::new),
    })
}

pub fn serve(verb: Serve) -> Result<()> {
    match verb {
        Serve::Share(options) => holdfast_share_pool::run(holdfast_share_pool::Config {
            listen: (options.server.address, options.server.port.unwrap_or(Kind::Share.api_port())).into(),
            http: options.server.http,
            api: options.server.api,
            pki: options.server.pki,
            dir: options.dir,
            sockets: options.sockets,
            keys: keys::sources(&options.server.keys),
        }),
        Serve::Etcd(options) => {
            holdfast_keyspace_server::run(pool_server(options.server, Kind::Keyspace), options.memory)
        }
        Serve::S3(options) => {
            let mut config = pool_server(options.server, Kind::S3Store);
            config.takes_volumes = !options.gateway_only;
            holdfast_s3_server::run(config, options.cache)
        }
        Serve::Tables(options) => {
            let mut config = pool_server(options.server, Kind::TableStore);
            config.takes_volumes = !options.gateway_only;
            holdfast_table_server::run(config, options.move_constantly)
        }
        Serve::ShareFiles(options) => holdfast_share_pool::serve_files(&holdfast_share_pool::Files {
            volume: options.volume,
            name: options.name,
            dir: options.dir,
            pki: options.pki,
            repair: options.repair,
            check: options.check,
            bytes_per_inode: options.bytes_per_inode,
        }),
        Serve::DropPages => Ok(holdfast_attach_agent::write_notifications()?),
    }
}

/// For `dev up`: creates a first service for new servers, if the kind gets one. Returns what its clients are, and the file with
/// their exports.
pub async fn provide_first(
    kind: Kind,
    cluster: &Cluster,
    dir: &Path,
    disk_bytes: u64,
) -> Result<Option<(&'static str, PathBuf)>> {
    Ok(match kind {
        Kind::Share => None,
        Kind::Keyspace => Some(("etcdctl", keyspace::provide_first(cluster, dir, disk_bytes).await?)),
        Kind::S3Store => Some(("clients of S3", s3::provide_first(cluster, dir, disk_bytes).await?)),
        Kind::TableStore => Some(("clients of DynamoDB", tables::provide_first(cluster, dir).await?)),
    })
}

fn pool_server(options: PoolServer, kind: Kind) -> holdfast_service_server::Config {
    holdfast_service_server::Config {
        pool: kind.pool(),
        listen: (options.address, options.port.unwrap_or(kind.api_port())).into(),
        http: options.http,
        api: options.api,
        pki: options.pki,
        keys: keys::sources(&options.keys),
        takes_volumes: true,
    }
}

/// Returns `None` if the command line names no enrolment server. The certificates are then provided in another way.
fn enrolment(options: Enrollment, pki: &Path, bearer: Bearer) -> Result<Option<Enrolment>> {
    let (Some(address), Some(token), Some(ca)) = (options.enroll, options.enroll_token, options.enroll_ca) else {
        return Ok(None);
    };
    let cluster = options.enroll_cluster.as_deref().map(|cluster| {
        let parts = cluster.split_once('/').with_context(|| format!("{cluster:?} is not NAMESPACE/NAME"));
        parts.map(|(namespace, name)| channel::enrollment_name(namespace, name))
    });
    Ok(Some(Enrolment { address, cluster: cluster.transpose()?, token, ca, pki: pki.to_owned(), bearer }))
}
