//! Opens a volume that this server holds, and keeps it open.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use holdfast_s3_data::{Client, DataVolume, Holders, keep_up};
use holdfast_s3_engine::access::Caller;
use holdfast_s3_engine::state::{GetStatus, UpgradeFormat};
use holdfast_service_server::Attached;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tracing::Instrument as _;

use crate::held::Held;
use crate::holders::StoreHolders;
use crate::index::HeldIndex;
use crate::process::Process;
use crate::settings::Stored;

const PEERS_ANSWER_WITHIN: Duration = Duration::from_secs(2);
const UPGRADE_TRIED_EVERY: Duration = Duration::from_secs(1);

pub(crate) async fn hold_data(attached: Attached<'_, Held>) -> Result<Infallible> {
    let volume = DataVolume::open(Arc::clone(&attached.handle) as _).await.map_err(anyhow::Error::msg)?;
    attached.publish(Arc::new(Held::Data(Arc::new(volume))));
    Err(attached.handle.fenced().await.into())
}

pub(crate) async fn hold_index(
    process: &Arc<Process>,
    store: &str,
    attached: Attached<'_, Held>,
) -> Result<Infallible> {
    let index =
        Arc::new(HeldIndex::open(store, &attached, process.index_cache.clone()).await.context("open its index")?);
    let held = Arc::new(Held::Index(Arc::clone(&index)));
    let id = attached.route.id;
    let opening = Some(Arc::clone(&held));
    let holders: Arc<dyn Holders> =
        Arc::new(StoreHolders { process: Arc::clone(process), store: store.to_owned(), index: id, opening });
    // Tasks of their own, since a read that blocks would keep the journal from being written.
    let mut tasks = JoinSet::new();
    let of_journal = Arc::clone(&index);
    tasks.spawn(async move { of_journal.run().await }.in_current_span());
    let beginning = async {
        let status = Client::status(Arc::clone(&holders)).await?;
        let mut store_id = status.state.store_id;
        // A new store, a clone or a restore.
        if Stored::of(&status)?.is_none_or(|stored| stored.volume_id != id.to_string()) {
            let client = Client::new(Arc::clone(&holders), store_id, None);
            maybe_upgrade_format(process, &client).await?;
            Stored::new(id)?.save(&client).await?;
            store_id = Client::status(Arc::clone(&holders)).await?.state.store_id;
        }
        anyhow::Ok(store_id)
    };
    let store_id = tokio::select! {
        Some(ended) = tasks.join_next() => return ended?,
        store_id = beginning => store_id?,
    };
    attached.publish(held);
    tasks.spawn(
        upgrade_format(Arc::clone(process), Client::new(Arc::clone(&holders), store_id, None)).in_current_span(),
    );
    tasks.spawn(async move { Ok(keep_up(holders, store_id, &index.presence).await) }.in_current_span());
    tasks.join_next().await.expect("there are tasks")?
}

async fn upgrade_format(process: Arc<Process>, client: Client) -> Result<Infallible> {
    while !maybe_upgrade_format(&process, &client).await.unwrap_or(false) {
        sleep(UPGRADE_TRIED_EVERY).await;
    }
    std::future::pending().await
}

/// Returns whether the store has the latest format. It keeps the former one while a server needs that to take it over.
async fn maybe_upgrade_format(process: &Process, client: &Client) -> Result<bool> {
    if client.ask(&Caller::Server, GetStatus).await?.extension.is_some() {
        return Ok(true);
    }
    if timeout(PEERS_ANSWER_WITHIN, process.peers.are_all_updated(&process.server)).await != Ok(true) {
        return Ok(false);
    }
    client.ask(&Caller::Server, UpgradeFormat).await?;
    tracing::info!("the store has the format 2 now, which earlier versions do not open");
    Ok(true)
}
