//! `holdfast tables …`.

mod keys;
mod printing;
mod store;
mod volumes;

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use holdfast_service_names::Kind;
use holdfast_wire_api::v1;

use self::store::{Description, Store};
use crate::args::{ClusterOptions, CreateTableStore, StoreConnections, TableAccess, Tables};
use crate::client::{self, Cluster, block_on};
use crate::store::exports::{Credentials, first_exports_path};
use crate::store::{FIRST_KEY, FIRST_NAME, list};
use crate::{service, volume};

/// That of DynamoDB Local.
const FIRST_PORT: u16 = 8000;

pub fn run(cluster: ClusterOptions, verb: Tables) -> Result<()> {
    let cluster = &client::open(cluster)?;
    let store = |name: &str| Store::new(cluster, name);
    match verb {
        Tables::Create(options) => {
            printing::print_store(&block_on(create(&store(&options.name), &options))?, options.format)
        }
        Tables::List(format) => printing::print_stores(&block_on(list(cluster))?, format),
        Tables::Get { store: name, format } => printing::print_store(&block_on(store(&name).describe())?, format),
        Tables::Set { store: name, size, parts, connections, keys, format } => {
            if size.is_some() || parts.is_some() {
                block_on(volumes::grow(&store(&name), size, parts, &keys))?;
            }
            printing::print_store(&block_on(configure(&store(&name), &connections))?, format)
        }
        Tables::Check { store: name, format } => {
            let check = block_on(store(&name).check())?;
            printing::print_check(&check, format)?;
            ensure!(
                check.problems.is_empty(),
                "the store {name} has the problems above: if a second check finds them too, restore it from a backup"
            );
            Ok(())
        }
        Tables::Delete { store: name, force, format } => {
            volume::print_deletion(block_on(volumes::delete(&store(&name), force))?, format)
        }
        Tables::Key(verb) => block_on(keys::run(cluster, verb)),
    }
}

/// For `dev up`: creates a first store once, and returns the file with its exports.
pub async fn provide_first(cluster: &Cluster, dir: &Path) -> Result<PathBuf> {
    let path = first_exports_path(dir, Kind::TableStore);
    if path.exists() {
        return Ok(path);
    }
    let store = Store::new(cluster, FIRST_NAME);
    volumes::create_first(&store, FIRST_PORT).await?;
    store.wait_for_volumes().await?;
    // Its servers listen only on loopback.
    configure(&store, &StoreConnections::plain()).await?;
    let key = keys::put(&store, FIRST_KEY, TableAccess::Owner, Credentials::of_first_store(dir, Kind::S3Store)).await?;
    keys::exports(&store, &key, None).await?.write(&path)?;
    Ok(path)
}

/// It can be repeated, like the creation of a volume.
async fn create(store: &Store<'_>, options: &CreateTableStore) -> Result<Description> {
    let name = &store.name;
    volumes::create(store, options).await?;
    store
        .wait_for_volumes()
        .await
        .with_context(|| format!("the store {name} exists, but is not served; repeat this command once it is"))?;
    configure(store, &options.connections).await.with_context(|| {
        format!(
            "the store {name} exists, but its settings are not confirmed; give them with `holdfast tables set {name}`"
        )
    })
}

async fn configure(store: &Store<'_>, changes: &StoreConnections) -> Result<Description> {
    let former = store.wait_until_served().await?.settings.unwrap_or_default();
    let settings = v1::TableSettings {
        plain_http: changes.is_tls_optional().unwrap_or(former.plain_http),
        names: changes.server_name.as_deref().map_or_else(|| former.names.clone(), service::server_names),
        ..former.clone()
    };
    if settings != former {
        let request = &|volume_id| v1::ConfigureTableStoreRequest { volume_id, settings: Some(settings.clone()) };
        store
            .call(|mut server, volume_id| async move { server.configure_table_store(request(volume_id)).await })
            .await?;
    }
    store.describe().await
}
