//! Opens a volume that this server holds, and keeps it open.

use std::convert::Infallible;
use std::sync::Arc;

use anyhow::{Context, Result};
use holdfast_s3_data::{Client, DataVolume, Holders, keep_up};
use holdfast_service_server::Attached;
use tokio::task::JoinSet;
use tracing::Instrument as _;

use crate::held::Held;
use crate::holders::StoreHolders;
use crate::index::HeldIndex;
use crate::process::Process;
use crate::settings::Stored;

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
            Stored::new(id)?.save(&Client::new(Arc::clone(&holders), store_id, None)).await?;
            store_id = Client::status(Arc::clone(&holders)).await?.state.store_id;
        }
        anyhow::Ok(store_id)
    };
    let store_id = tokio::select! {
        Some(ended) = tasks.join_next() => return ended?,
        store_id = beginning => store_id?,
    };
    attached.publish(held);
    tasks.spawn(async move { Ok(keep_up(holders, store_id, &index.presence).await) }.in_current_span());
    tasks.join_next().await.expect("there are tasks")?
}
