//! `holdfast s3 …`.

mod buckets;
mod keys;
mod printing;
mod snapshots;
mod store;
mod volumes;

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use holdfast_service_names::Kind;
use holdfast_service_names::s3::STORE_BYTES;
use holdfast_wire_api::v1;

use self::store::Store;
use crate::args::{ClusterOptions, CreateStore, S3, StoreConnections, StoreSettings};
use crate::client::{self, Cluster, block_on};
use crate::output::print_line;
use crate::store::exports::{Credentials, first_exports_path};
use crate::store::{FIRST_KEY, FIRST_NAME, list};
use crate::{service, snapshot, volume};

const FIRST_PORT: u16 = 9000;

pub fn run(cluster: ClusterOptions, verb: S3) -> Result<()> {
    let cluster = &client::open(cluster)?;
    let store = |name: &str| Store::new(cluster, name);
    match verb {
        S3::Create(options) => {
            printing::print_store(&block_on(create(&store(&options.name), &options))?, options.format)
        }
        S3::List(format) => printing::print_stores(&block_on(list(cluster))?, format),
        S3::Get { store: name, format } => printing::print_store(&block_on(store(&name).describe())?, format),
        S3::Set { store: name, size, index_size, settings, keys, format } => {
            if size.is_some() || index_size.is_some() {
                block_on(volumes::grow(&store(&name), size, index_size, &keys))?;
            }
            printing::print_store(&block_on(configure(&store(&name), &settings))?, format)
        }
        S3::Check { store: name, data, format } => {
            let check =
                block_on(store(&name).served(async |index| cluster.client().check_s3_store(index, data).await))?;
            printing::print_check(&check, format)?;
            ensure!(
                check.problems.is_empty(),
                "the store {name} is damaged: restore what is named above from a backup"
            );
            Ok(())
        }
        S3::Snapshot { store, name, delete: false, format } => snapshots::create(cluster, &store, &name, format),
        S3::Snapshot { store, name, delete: true, format } => {
            snapshot::delete(cluster, &block_on(snapshots::find(cluster, &store))?, &name, format)
        }
        S3::Delete { store: name, force, format } => {
            volume::print_deletion(block_on(volumes::delete(&store(&name), force))?, format)
        }
        S3::Bucket(verb) => buckets::run(cluster, verb),
        S3::Key(verb) => keys::run(cluster, verb),
        S3::Presign { store: name, object, key, put, expires, endpoint } => {
            let method = if put { "PUT" } else { "GET" };
            print_line!("{}", block_on(keys::presign(&store(&name), &key, (method, &object), expires, endpoint))?);
            Ok(())
        }
    }
}

/// For `dev up`: creates a first store once, and returns the file with its exports. It takes about a third of a disk.
pub async fn provide_first(cluster: &Cluster, dir: &Path, disk_bytes: u64) -> Result<PathBuf> {
    let path = first_exports_path(dir, Kind::S3Store);
    let store = Store::new(cluster, FIRST_NAME);
    if !path.exists() {
        let options = CreateStore {
            name: FIRST_NAME.into(),
            size: Some((disk_bytes / 4).clamp(*STORE_BYTES.start(), *STORE_BYTES.end())),
            index_size: None,
            from_snapshot: None,
            from_volumes: Vec::new(),
            replicas: cluster.api().len().min(3) as u32,
            index_replicas: None,
            port: Some(FIRST_PORT),
            // Its servers listen only on loopback.
            settings: StoreSettings { connections: StoreConnections::plain(), ..StoreSettings::default() },
            encrypt: false,
            keys: Default::default(),
            format: Default::default(),
        };
        create(&store, &options).await?;
        let shared = Credentials::of_first_store(dir, Kind::TableStore);
        let is_imported = shared.is_some();
        let Credentials { id, secret } = shared.unwrap_or_default();
        let key = v1::AccessKey { name: FIRST_KEY.into(), id, secret, may_create_buckets: true, ..Default::default() };
        let key = keys::put(&store, key, is_imported).await?;
        keys::exports(&store, &key, Some(&dir.join("s3-ca.crt"))).await?.write(&path)?;
    }
    Ok(path)
}

/// It can be repeated, like the creation of a volume.
async fn create(store: &Store<'_>, options: &CreateStore) -> Result<store::Description> {
    volumes::create(store, options).await?;
    let configured = configure(store, &options.settings).await;
    let name = &store.name;
    let description = configured.with_context(|| {
        format!("the store {name} exists, but its settings are not confirmed; give them with `holdfast s3 set {name}`")
    })?;
    ensure!(
        !description.lacks_volume(),
        "the store {name} was created, but its source lacks a data volume, so some objects cannot be read; \
         `holdfast s3 check {name} --data` names them"
    );
    Ok(description)
}

async fn configure(store: &Store<'_>, changes: &StoreSettings) -> Result<store::Description> {
    let former = store.status().await?.settings.unwrap_or_default();
    let settings = v1::S3Settings {
        plain_http: changes.connections.is_tls_optional().unwrap_or(former.plain_http),
        names: changes.connections.server_name.as_deref().map_or_else(|| former.names.clone(), service::server_names),
        domain: changes.domain.as_deref().unwrap_or(&former.domain).trim().to_owned(),
        day_seconds: changes.day_seconds.unwrap_or(former.day_seconds),
        limits: changed_limits(former.limits, changes)?,
        ..former.clone()
    };
    if settings != former {
        let settings = &Some(settings);
        store
            .call(|mut server, volume_id| async move {
                server.configure_s3_store(v1::ConfigureS3StoreRequest { volume_id, settings: settings.clone() }).await
            })
            .await?;
    }
    store.wait_for_volumes().await?;
    store.describe().await
}

fn changed_limits(former: Option<v1::S3Limits>, changes: &StoreSettings) -> Result<Option<v1::S3Limits>> {
    if changes.allow_public.is_none() && changes.max_retention.is_none() && changes.namespace_quota.is_none() {
        return Ok(former);
    }
    let former = former.context(store::NOT_UPDATED)?;
    Ok(Some(v1::S3Limits {
        allow_public: changes.allow_public.map_or(former.allow_public, |access| access as i32),
        max_retention_days: changes.max_retention.map_or(former.max_retention_days, |limit| limit.days),
        namespace_quota_bytes: changes.namespace_quota.unwrap_or(former.namespace_quota_bytes),
    }))
}
