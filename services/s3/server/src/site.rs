//! The gateway of one store on this server: its port, and the settings that it follows.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use holdfast_s3_data::{Client, Holders};
use holdfast_s3_gateway::{Gateway, Site};
use tokio::sync::{Semaphore, mpsc, oneshot, watch};
use tracing::Instrument as _;

use crate::Route;
use crate::connection::{self, Entrance};
use crate::holders::StoreHolders;
use crate::process::Process;
use crate::settings::Stored;

/// For a server that has missed the call after a change.
const SETTINGS_READ_EVERY: Duration = Duration::from_secs(1);
/// For one store on one server.
const CONNECTIONS_MAX: usize = 8192;

pub(crate) async fn serve(
    process: &Arc<Process>,
    store: &str,
    route: &Route,
    mut requested_readings: mpsc::UnboundedReceiver<oneshot::Sender<()>>,
) {
    let (entrance, listener) = (watch::Sender::new(None), process.server.bind(route).await);
    let accepting = async {
        let (listener, connections) = (listener, Arc::new(Semaphore::new(CONNECTIONS_MAX)));
        while let Some((stream, peer)) = process.server.accept(&listener).await {
            let Ok(permit) = Arc::clone(&connections).try_acquire_owned() else { continue };
            let (entrances, is_stopping) = (entrance.subscribe(), process.server.is_stopping.subscribe());
            let counted = (permit, process.connections.subscribe());
            let serving = async move {
                if let Err(error) = connection::serve(stream, entrances, is_stopping).await {
                    tracing::debug!("a connection has failed: {error:#}");
                }
                drop(counted);
            };
            tokio::spawn(serving.instrument(tracing::error_span!("connection", %peer)));
        }
    };
    let following = async {
        let holders =
            StoreHolders { process: Arc::clone(process), store: store.to_owned(), index: route.id, opening: None };
        let (holders, mut waiting) = (Arc::new(holders), Vec::new());
        loop {
            if let Err(error) = update(&holders, &entrance).await {
                tracing::warn!(store, "cannot read the settings of a store; trying again: {error:#}");
            }
            waiting.clear();
            let _ =
                tokio::time::timeout(SETTINGS_READ_EVERY, requested_readings.recv_many(&mut waiting, usize::MAX)).await;
        }
    };
    tokio::join!(accepting, following);
}

async fn update(holders: &Arc<StoreHolders>, entrance: &watch::Sender<Option<Arc<Entrance>>>) -> Result<()> {
    let StoreHolders { process, store, index, .. } = &**holders;
    let status = Client::status(Arc::clone(holders) as Arc<dyn Holders>).await?;
    let stored = Stored::of(&status)?.context("it has none")?;
    let former = entrance.borrow().clone();
    let volumes = process.routes_of(store).into_iter().filter_map(|(_, route)| route.volume());
    let is_encrypted = volumes.into_iter().all(|volume| !volume.wrapped_key.is_empty());
    let site = Site {
        domain: stored.values.domain.to_ascii_lowercase(),
        host_names: stored.values.names.clone(),
        is_encrypted,
        has_format_2: status.extension.is_some(),
    };
    if former.as_ref().is_some_and(|former| former.stored == stored && former.site == site) {
        return Ok(());
    }
    let gateway = former.map_or_else(
        || {
            let cache = process.cache.clone().map(|cache| (cache, index.as_u128()));
            Arc::new(Gateway::new(
                Client::new(Arc::clone(holders) as _, status.state.store_id, cache),
                Arc::clone(&process.resources),
            ))
        },
        |former| Arc::clone(&former.gateway),
    );
    if let Some(volume) = process.volumes().get_mut(&(store.clone(), 0, *index)) {
        volume.gateway = Some(Arc::clone(&gateway));
    }
    let tls = stored.tls(process.server.config.listen.ip())?;
    entrance.send_replace(Some(Arc::new(Entrance { gateway, site, tls, stored })));
    Ok(())
}
