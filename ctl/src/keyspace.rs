//! `holdfast keyspace …`.

mod credentials;
mod import;
mod printing;
mod server;

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use futures::StreamExt as _;
use holdfast_encryption_cipher::VolumeKey;
use holdfast_service_names::{KEYSPACE_POOL, PORT_LABEL, keyspace_quota_bytes, keyspace_volume_bytes, service_label};
use holdfast_types::units::format_size;
use holdfast_wire_api::v1;

use self::server::{get, served};
use crate::args::{ClusterOptions, Keyspace, KeyspaceSettings, Tls};
use crate::client::{self, Cluster, block_on};
use crate::output::print_result;
use crate::{keys, service, show, volume};

const SIZE_DEFAULT: u64 = 256 << 20;
const SIZE_MIN: u64 = 16 << 10;
const FIRST_NAME: &str = "default";
/// That of etcd.
const FIRST_PORT: u16 = 2379;

pub fn run(cluster: ClusterOptions, verb: Keyspace) -> Result<()> {
    let cluster = &client::open(cluster)?;
    match verb {
        Keyspace::Create {
            name,
            size,
            from_snapshot,
            from_volume,
            replicas,
            port,
            settings,
            encrypt,
            keys,
            format,
        } => {
            let wrapped = encrypt.then(|| block_on(keys::wrap(&keys, &VolumeKey::generate()))).transpose()?;
            let size = size.or((from_snapshot.is_none() && from_volume.is_none()).then_some(SIZE_DEFAULT));
            let request = v1::CreateVolumeRequest {
                name,
                size_bytes: size.map(volume_bytes).transpose()?.unwrap_or(0),
                replicas,
                from_snapshot: from_snapshot.unwrap_or_default(),
                from_volume: from_volume.unwrap_or_default(),
                wrapped_key: wrapped.map(|key| key.to_string()).unwrap_or_default(),
                ..v1::CreateVolumeRequest::default()
            };
            printing::print_one(&block_on(create(cluster, request, port, &settings))?, format)
        }
        Keyspace::List(format) => printing::print_all(&block_on(list(cluster))?, format),
        Keyspace::Get { name, format } => printing::print_one(&block_on(server::status(cluster, &name))?, format),
        Keyspace::Set { name, size, settings, revoke_credentials, format } => {
            if let Some(size) = size {
                block_on(grow(cluster, &name, size))?;
            }
            printing::print_one(&block_on(configure(cluster, &name, &settings, revoke_credentials))?, format)
        }
        Keyspace::Credentials { name, dir, user, format } => {
            let exports = block_on(credentials::write(cluster, &name, &dir, &user))?;
            print_result(format, exports.for_shell().trim_end(), &exports.json())
        }
        Keyspace::Import { name, file, format } => {
            printing::print_one(&block_on(import::run(cluster, &name, &file))?, format)
        }
        Keyspace::Check { name, format } => {
            let (volume, _) = block_on(server::status(cluster, &name))?;
            let check = block_on(cluster.explained(cluster.client().check_keyspace(&volume)))?;
            printing::print_check(&check, format)?;
            ensure!(
                check.problems.is_empty(),
                "keyspace {name} is damaged: create another one from a snapshot or a backup"
            );
            Ok(())
        }
        Keyspace::Delete { name, force, format } => {
            volume::print_deletion(block_on(delete(cluster, &name, force))?, format)
        }
    }
}

/// For `dev up`: creates a first keyspace once, and returns the file with its exports. It takes at most half of a disk.
pub async fn provide_first(cluster: &Cluster, dir: &Path, disk_bytes: u64) -> Result<PathBuf> {
    let path = dir.join("etcd.env");
    if !path.exists() {
        let size_bytes = volume_bytes(keyspace_quota_bytes(disk_bytes / 2).clamp(SIZE_MIN, SIZE_DEFAULT))?;
        let replicas = cluster.api().len().min(3) as u32;
        let request = v1::CreateVolumeRequest { name: FIRST_NAME.into(), size_bytes, replicas, ..Default::default() };
        create(cluster, request, Some(FIRST_PORT), &KeyspaceSettings::default()).await?;
        // The exports name all servers.
        served(cluster, FIRST_NAME, async |volume| server::with_servers(cluster, volume, replicas as usize).await)
            .await?;
        let exports = credentials::write(cluster, FIRST_NAME, &dir.join("etcd"), "root").await?;
        holdfast_wire_transport::pki::write(&path, &exports.for_shell(), 0o644)?;
    }
    Ok(path)
}

/// It can be repeated, like the creation of a volume.
async fn create(
    cluster: &Cluster,
    mut request: v1::CreateVolumeRequest,
    port: Option<u16>,
    settings: &KeyspaceSettings,
) -> Result<server::Served> {
    let name = request.name.clone();
    let volumes = show::volumes(cluster, false).await?;
    let is_free = volumes.iter().all(|volume| volume.name != name || volume.is_keyspace());
    ensure!(is_free, "a volume {name} exists already: choose another name");
    let port = service::choose_port(&volumes, &name, port)?;
    request.labels = [service_label(KEYSPACE_POOL, &name), (PORT_LABEL.to_owned(), port.to_string())].into();
    let is_empty = request.from_snapshot.is_empty() && request.from_volume.is_empty();
    let volume = volume::create(
        cluster,
        v1::CreateVolumeRequest { logical_block_bytes: if is_empty { 4096 } else { 0 }, ..request },
    )
    .await;
    volume.context("create its volume, which is thin and has four times the size and 192MiB")?;
    let configured = configure(cluster, &name, settings, false).await;
    configured.with_context(|| {
        format!(
            "keyspace {name} exists, but its settings are not confirmed; give them with `holdfast keyspace set {name}`"
        )
    })
}

async fn configure(cluster: &Cluster, name: &str, changes: &KeyspaceSettings, revokes: bool) -> Result<server::Served> {
    let (volume, status) = server::status(cluster, name).await?;
    let former = status.settings.clone().unwrap_or_default();
    let tls = changes.tls.map_or(former.tls(), |tls| match tls {
        Tls::Mutual => v1::KeyspaceTls::Mutual,
        Tls::Server => v1::KeyspaceTls::Server,
        Tls::None => v1::KeyspaceTls::None,
    });
    let names = changes.server_name.as_deref().map(service::server_names);
    let settings = v1::KeyspaceSettings {
        tls: tls.into(),
        names: names.unwrap_or_else(|| former.names.clone()),
        history_seconds: changes.history.unwrap_or(former.history_seconds),
        progress_interval_ms: changes.progress_interval_ms.unwrap_or(former.progress_interval_ms),
        authority_generation: former.authority_generation.wrapping_add(revokes.into()),
        url: former.url.clone(),
    };
    if settings == former {
        return Ok((volume, status));
    }
    served(cluster, name, async |volume| cluster.client().configure_keyspace(volume, settings.clone()).await).await
}

async fn grow(cluster: &Cluster, name: &str, size: u64) -> Result<()> {
    let (volume, size_bytes) = (get(cluster, name).await?, volume_bytes(size)?);
    let present = format_size(keyspace_quota_bytes(volume.size_bytes));
    ensure!(
        size_bytes >= volume.size_bytes,
        "keyspace {name} has {present}, and cannot shrink: import a snapshot into a smaller one"
    );
    volume::resize(cluster, volume.volume_id, size_bytes).await.map(drop)
}

async fn list(cluster: &Cluster) -> Result<Vec<printing::Listed>> {
    let volumes = show::all_volumes(cluster).await?.into_iter().filter(v1::Volume::is_keyspace);
    let listed = futures::stream::iter(volumes).map(async |volume| {
        let status = cluster.client().keyspace(&volume).await.map_err(|error| error.to_string());
        (volume, status)
    });
    Ok(listed.buffered(service::ASKED_AT_ONCE).collect().await)
}

async fn delete(cluster: &Cluster, name: &str, force: bool) -> Result<bool> {
    let volume = get(cluster, name).await?;
    // No client can have used a keyspace that never had a server.
    if !force && volume.epoch > 0 {
        let status = cluster.client().keyspace(&volume).await;
        let connections = status
            .with_context(|| format!("cannot check who uses keyspace {name}; --force does not check"))?
            .connections;
        ensure!(connections == 0, "keyspace {name} has {connections} connections of clients: end them, or add --force");
    }
    volume::delete(cluster, &volume.volume_id, false).await
}

fn volume_bytes(size: u64) -> Result<u64> {
    ensure!(size >= SIZE_MIN, "a keyspace needs at least {}: give a larger --size, with a unit", format_size(SIZE_MIN));
    Ok(keyspace_volume_bytes(size))
}
