//! `holdfast backup …`.

mod claims;
mod create;
mod delete;
mod keys;
mod list;
mod restore;
mod set;
mod upkeep;

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use holdfast_backup_cluster::yield_to_volumes;
use holdfast_backup_mover::{BackupStore, Depth};
use serde_json::json;

use crate::args::{Backup, BackupKey, BackupOptions, BackupStoreVerb, BackupVerb, ClusterOptions, Format};
use crate::client::{self, block_on_two_threads};
use crate::output::print_result;

pub fn run(cluster: ClusterOptions, Backup { options, verb }: Backup) -> Result<()> {
    if matches!(verb, BackupVerb::Create(_) | BackupVerb::Verify { .. }) {
        yield_to_volumes();
    }
    block_on_two_threads(async {
        match verb {
            BackupVerb::Key(BackupKey::New { output }) => keys::new(output.as_deref()),
            BackupVerb::Key(BackupKey::Add { file, format }) => keys::add(&*open(&options).await?, &file, format).await,
            BackupVerb::Key(BackupKey::List(format)) => keys::list(&*open(&options).await?, format).await,
            BackupVerb::Key(BackupKey::Remove { name, format }) => {
                open(&options).await?.remove_key(&name).await?;
                print_result(format, "removed", &json!({ "removed": name }))
            }
            BackupVerb::Store(BackupStoreVerb::Create(format)) => create_store(&options, format).await,
            BackupVerb::Store(BackupStoreVerb::Rewind { to, format }) => rewind(&options, to, format).await,
            BackupVerb::Create(create) => create::run(&client::open(cluster)?, &open(&options).await?, &create).await,
            BackupVerb::List { volume, format } => list::run(&*open(&options).await?, volume.as_deref(), format).await,
            BackupVerb::Restore(restore) if restore.claims.all => {
                claims::run(&*open(&options).await?, &restore.claims).await
            }
            BackupVerb::Restore(restore) => restore::run(cluster, &open(&options).await?, &restore).await,
            BackupVerb::Verify { quick, format } => {
                upkeep::verify(&open(&options).await?, if quick { Depth::Lengths } else { Depth::Data }, format).await
            }
            BackupVerb::Delete { backup, format } => delete::run(&*open(&options).await?, backup, format).await,
            BackupVerb::Sweep { grace_hours, format } => {
                upkeep::sweep(&*open(&options).await?, Duration::from_hours(grace_hours.into()), format).await
            }
        }
    })
}

async fn open(options: &BackupOptions) -> Result<Arc<BackupStore>> {
    let (location, key, options) = options.access()?;
    Ok(Arc::new(BackupStore::open(location, &key, options).await?))
}

async fn create_store(options: &BackupOptions, format: Format) -> Result<()> {
    let (location, key, options) = options.access()?;
    let (store, existed) = BackupStore::create(location, &key, options).await?;
    let message = match existed {
        true => format!("the backup store at {location} exists already, and the key opens it"),
        false => format!("created the backup store at {location}"),
    };
    print_result(format, &message, &json!({ "store": store.id().to_string(), "already": existed }))
}

async fn rewind(options: &BackupOptions, unix_ms: u64, format: Format) -> Result<()> {
    let (location, options) = options.access_without_key()?;
    let changed = holdfast_backup_mover::rewind(location, options, unix_ms).await?;
    let message = format!(
        "brought {changed} objects back; check the store with: holdfast backup verify\n\
         keys that were removed since then open it again; see: holdfast backup key list"
    );
    print_result(format, &message, &json!({ "changedObjects": changed }))
}
