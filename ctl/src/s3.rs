//! `holdfast s3 …`.

mod buckets;
mod keys;
mod printing;
mod snapshots;
mod store;
mod volumes;

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use holdfast_service_names::s3::STORE_BYTES;
use holdfast_wire_api::v1;

use self::store::Store;
pub use self::volumes::check_name;
use crate::args::{ClusterOptions, CreateStore, S3, StoreSettings, StoreTls};
use crate::client::{self, Cluster, block_on};
use crate::output::print_line;
use crate::{service, show, snapshot, volume};

const SIZE_DEFAULT: u64 = 1 << 30;
const FIRST_NAME: &str = "default";
const FIRST_PORT: u16 = 9000;
const FIRST_KEY: &str = "admin";

pub fn run(cluster: ClusterOptions, verb: S3) -> Result<()> {
    let cluster = &client::open(cluster)?;
    let store = |name: &str| Store { cluster, name: name.to_owned() };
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
    let (path, store) = (dir.join("s3.env"), Store { cluster, name: FIRST_NAME.into() });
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
            settings: StoreSettings { plain_http: Some(true), ..StoreSettings::default() },
            encrypt: false,
            keys: Default::default(),
            format: Default::default(),
        };
        create(&store, &options).await?;
        let key = v1::AccessKey { name: FIRST_KEY.into(), may_create_buckets: true, ..Default::default() };
        let exports =
            keys::exports(&store, &keys::put(&store, key, false).await?, Some(&dir.join("s3-ca.crt"))).await?;
        holdfast_wire_transport::pki::write(&path, &keys::for_shell(&exports), 0o600)?;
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
        !description.lacks_data_volume(),
        "the store {name} was created, but its source lacks a data volume, so some objects cannot be read; \
         `holdfast s3 check {name} --data` names them"
    );
    Ok(description)
}

async fn configure(store: &Store<'_>, changes: &StoreSettings) -> Result<store::Description> {
    let former = store.status().await?.settings.unwrap_or_default();
    let settings = v1::S3Settings {
        plain_http: changes
            .tls
            .map(|tls| tls == StoreTls::Optional)
            .or(changes.plain_http)
            .unwrap_or(former.plain_http),
        names: changes.server_name.as_deref().map_or_else(|| former.names.clone(), service::server_names),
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

async fn list(cluster: &Cluster) -> Result<Vec<store::Description>> {
    let volumes = show::all_volumes(cluster).await?;
    let mut names: Vec<_> = volumes.iter().filter_map(|volume| Some(volume.s3_part()?.0)).collect();
    names.sort_unstable();
    names.dedup();
    let descriptions =
        names.into_iter().map(|name| Store { cluster, name: name.to_owned() }.describe_at_once(volumes.clone()));
    Ok(futures::future::join_all(descriptions).await)
}
