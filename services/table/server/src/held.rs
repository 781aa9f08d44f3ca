//! [`Held`]: a part that this server has open, and the tasks that keep it so.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use holdfast_service_index::Config;
use holdfast_service_server::Attached;
use holdfast_service_store::IndexedVolume;
use holdfast_table_engine::{KIND, LIMITS, RING_BYTES};
use holdfast_table_parts::{Client, HeldPart, Options};
use holdfast_types::id::VolumeId;
use prost::Message as _;
use tokio::sync::Mutex;
use tokio::task::JoinSet;
use tracing::Instrument as _;

use crate::holders::{StoreHolders, new_client, new_client_of_first_part};
use crate::storage::PartStorage;
use crate::{StoreRoutes, Stored};

const INDEX: Config = Config { kind: KIND, ring_bytes: RING_BYTES, limits: LIMITS };
const SETTINGS_TRIED_EVERY: Duration = Duration::from_millis(250);

pub(crate) struct Held {
    pub part: Arc<HeldPart<PartStorage>>,
    /// For what the holder of part 0 does for the whole store.
    pub client: Client,
    /// Locked while a key is read and then replaced.
    pub key_change: Mutex<()>,
}

pub(crate) async fn hold(routes: StoreRoutes, number: u8, attached: Attached<'_, Held>) -> Result<!> {
    let service = &routes.process.service;
    let volume =
        Arc::new(IndexedVolume::open(&attached, INDEX, service.index_cache.clone()).await.context("open its index")?);
    let storage = PartStorage(Arc::clone(&volume));
    // Tasks of their own, since a read that blocks would keep the journal from being written.
    let mut tasks = JoinSet::new();
    tasks.spawn(async move { volume.run().await }.in_current_span());
    let options = Options { part: number, volume: routes.volume.as_u128(), moves_constantly: service.moves_constantly };
    let opening = HeldPart::open(storage, Arc::new(StoreHolders(routes.clone())), options);
    let part = tokio::select! {
        Some(ended) = tasks.join_next() => return ended?,
        part = opening => part.map_err(|cause| anyhow!(cause.0))?,
    };
    let held = Arc::new(Held { part: Arc::clone(&part), client: new_client(&routes)?, key_change: Mutex::default() });
    attached.publish(held);
    tasks.spawn(async move { part.run().await }.in_current_span());
    if number == 0 {
        tasks.spawn(provide_settings(routes).in_current_span());
    }
    tasks.join_next().await.expect("there are tasks")?
}

/// `None`: it is a new store, a clone or a restore, which has none of its own yet.
pub(crate) async fn own_settings(client: &Client, first_part: VolumeId) -> Result<Option<Stored>> {
    Ok(Stored::of(client.settings().await?.as_deref())?.filter(|stored| stored.belongs_to(first_part)))
}

async fn provide_settings(routes: StoreRoutes) -> Result<!> {
    // An outdated answer would replace the authority of the store.
    let client = new_client_of_first_part(&routes)?;
    while let Err(error) = maybe_create_settings(&routes, &client).await {
        tracing::debug!("the store has no settings yet: {error:#}");
        tokio::time::sleep(SETTINGS_TRIED_EVERY).await;
    }
    std::future::pending().await
}

async fn maybe_create_settings(routes: &StoreRoutes, client: &Client) -> Result<()> {
    if own_settings(client, routes.volume).await?.is_none() {
        client.configure(Stored::new(routes.volume)?.encode_to_vec()).await?;
        routes.process.announce_settings(routes.volume).await;
    }
    Ok(())
}
