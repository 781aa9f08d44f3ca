//! Opens a volume that this server holds, and keeps it open.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use holdfast_s3_data::{Client, DataVolume, Holders, keep_up};
use holdfast_s3_engine::access::Caller;
use holdfast_s3_engine::state::{GetStatus, UpgradeFormat};
use holdfast_service_server::Attached;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tracing::Instrument as _;

use crate::held::Held;
use crate::holders::StoreHolders;
use crate::index::HeldIndex;
use crate::settings::{self, Stored};
use crate::{Process, StoreRoutes};

const PEERS_ANSWER_WITHIN: Duration = Duration::from_secs(2);
const UPGRADE_TRIED_EVERY: Duration = Duration::from_secs(1);
/// With this many updated servers, a store does not depend on an earlier one that returns.
const SUFFICIENT_SERVERS: usize = 3;
/// With fewer, an earlier server that restarts or is paused has this long to return.
const ABSENT_SERVERS_AWAITED_FOR: Duration = Duration::from_secs(300);

pub(crate) async fn hold_data(attached: Attached<'_, Held>) -> Result<!> {
    let volume = DataVolume::open(Arc::clone(&attached.handle) as _).await.map_err(anyhow::Error::msg)?;
    attached.publish(Arc::new(Held::Data(Arc::new(volume))));
    Err(attached.handle.fenced().await.into())
}

pub(crate) async fn hold_index(routes: StoreRoutes, attached: Attached<'_, Held>) -> Result<!> {
    let process = &routes.process;
    let cache = process.service.index_cache.clone();
    let index = Arc::new(HeldIndex::open(&routes.store, &attached, cache).await.context("open its index")?);
    let held = Arc::new(Held::Index(Arc::clone(&index)));
    let id = attached.route.id;
    let opening = Some(Arc::clone(&held));
    let holders: Arc<dyn Holders> = Arc::new(StoreHolders { routes: routes.clone(), opening });
    // Tasks of their own, since a read that blocks would keep the journal from being written.
    let mut tasks = JoinSet::new();
    let of_journal = Arc::clone(&index);
    tasks.spawn(async move { of_journal.run().await }.in_current_span());
    let beginning = async {
        let status = Client::status(Arc::clone(&holders)).await?;
        let mut store_id = status.state.store_id;
        // A new store, a clone or a restore.
        if Stored::of(status.settings.as_deref())?.is_none_or(|stored| !stored.belongs_to(id)) {
            let client = Client::new(Arc::clone(&holders), store_id, None);
            if status.extension.is_none() && updated_servers(process).await.is_some() {
                client.ask(&Caller::Server, UpgradeFormat).await?;
            }
            settings::save(&Stored::new(id)?, &client).await?;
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
    tasks.spawn(async move { keep_up(holders, store_id, &index.presence).await }.in_current_span());
    tasks.join_next().await.expect("there are tasks")?
}

/// The store keeps the former format while a server needs that to take it over.
async fn upgrade_format(process: Arc<Process>, client: Client) -> Result<!> {
    while !client.ask(&Caller::Server, GetStatus).await.is_ok_and(|status| status.extension.is_some()) {
        wait_for_update(|| updated_servers(&process)).await;
        match client.ask(&Caller::Server, UpgradeFormat).await {
            Ok(()) => tracing::info!("the store has the format 2 now, which earlier versions do not open"),
            Err(_) => sleep(UPGRADE_TRIED_EVERY).await,
        }
    }
    std::future::pending().await
}

async fn wait_for_update<F: Future<Output = Option<usize>>>(updated_servers: impl Fn() -> F) {
    let mut updated_since = Instant::now();
    loop {
        match updated_servers().await {
            None => updated_since = Instant::now(),
            Some(SUFFICIENT_SERVERS..) => return,
            Some(_) if updated_since.elapsed() >= ABSENT_SERVERS_AWAITED_FOR => return,
            Some(_) => {}
        }
        sleep(UPGRADE_TRIED_EVERY).await;
    }
}

/// The number of servers that the pool has now. `None`: one of them has an earlier version, or is silent.
async fn updated_servers(process: &Process) -> Option<usize> {
    let servers = process.server.standby.view().borrow().servers.len();
    let are_all_updated = timeout(PEERS_ANSWER_WITHIN, process.are_all_updated()).await;
    (are_all_updated == Ok(true)).then_some(servers)
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn seconds_until_upgrade(servers_at: fn(u64) -> Option<usize>) -> u64 {
        let began = Instant::now();
        wait_for_update(|| async { servers_at(began.elapsed().as_secs()) }).await;
        began.elapsed().as_secs()
    }

    #[tokio::test(start_paused = true)]
    async fn earlier_servers_that_are_absent_for_a_while_keep_the_format() {
        let with_pause = |second| match second {
            10..200 => Some(1),
            900.. => Some(3),
            _ => None,
        };
        assert_eq!(seconds_until_upgrade(with_pause).await, 900);
        assert_eq!(seconds_until_upgrade(|_| Some(2)).await, 300);
    }
}
