//! Opens a keyspace whenever this server holds it, and keeps it open for as long as it does.

use std::convert::Infallible;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use holdfast_attach_handle::{Handle, Volume};
use holdfast_attach_peers::{AttachMode, NodeAddress};
use holdfast_keyspace_engine::CHANGES_BYTES_MAX;
use holdfast_service_index::{Config, Index};
use holdfast_service_journal::Limits;
use holdfast_wire_api::v1;

use crate::client::Client;
use crate::keyspace::{Keyspace, Phase};
use crate::server::{Route, Server};
use crate::upkeep;

const INDEX: Config = Config {
    kind: *b"keyspac1",
    ring_bytes: 128 << 20,
    limits: Limits { checkpoint_bytes: 8 << 20, checkpoint_rows: 25_000, transaction_bytes_max: CHANGES_BYTES_MAX },
    cache_bytes: 32 << 20,
};
/// The pause after a failure doubles from the first to the second.
const PAUSES: Range<Duration> = Duration::from_millis(125)..Duration::from_secs(8);
/// A holder that was replaced fails before it learns that. So only a failure after this pause is reported.
const REPORTED_FROM: Duration = Duration::from_millis(500);
/// A keyspace that was open for this long has its earlier failures forgotten.
const STABLE_AFTER: Duration = Duration::from_secs(90);

/// Closes the keyspace, however its task ends.
struct Holding<'a> {
    route: &'a Route,
    handle: Arc<Handle>,
    keyspace: Option<Arc<Keyspace>>,
}

pub(crate) async fn follow(server: &Server, route: &Route) {
    let mut pause = PAUSES.start;
    let is_own = |volume: &v1::PoolVolume| volume.holder == server.standby.holder() && !*server.is_stopping.borrow();
    loop {
        route.wait_until(|volume| volume.is_some_and(is_own)).await;
        let (Some(volume), began) = (route.volume().filter(is_own), Instant::now()) else {
            tokio::time::sleep(pause).await;
            continue;
        };
        let attempt = async {
            let Err(error) = hold(server, route, &volume).await;
            pause = if began.elapsed() >= STABLE_AFTER { PAUSES.start } else { PAUSES.end.min(2 * pause) };
            if pause > REPORTED_FROM {
                server.report_failure(route, &format!("{error:#}"));
            } else {
                tracing::warn!(keyspace = volume.name, "closed a keyspace: {error:#}");
            }
            tokio::time::sleep(pause).await;
        };
        let has_moved = tokio::select! {
            () = route.wait_for_end_of(volume.epoch) => true,
            () = attempt => false,
        };
        if has_moved {
            tracing::info!(keyspace = volume.name, epoch = volume.epoch, "stopped serving a keyspace");
            pause = PAUSES.start;
        }
    }
}

async fn hold(server: &Server, route: &Route, volume: &v1::PoolVolume) -> Result<Infallible> {
    let began = Instant::now();
    let key = server.config.keys.unwrap_field(&volume.wrapped_key).await.context("unwrap its key")?;
    let nodes = volume.replicas.iter().map(|replica| NodeAddress::parse(&replica.node_id, &replica.peer_address));
    let replicas = Volume { id: route.id, nodes: nodes.collect::<Result<_, _>>().map_err(anyhow::Error::msg)? };
    let handle = server.volumes.attach(replicas, AttachMode::Resume { epoch: volume.epoch }, key).await;
    let mut holding = Holding { route, handle: Arc::new(handle.context("attach its volume")?), keyspace: None };
    let index = Index::open(Arc::clone(&holding.handle) as _, INDEX).await.context("open its index")?;
    let (handle, own_address) = (Arc::clone(&holding.handle), server.config.listen.ip());
    let keyspace = Arc::new(Keyspace::new(route.id, volume, handle, index, server.standby.view(), own_address));
    holding.keyspace = Some(Arc::clone(&keyspace));
    let serving = async {
        let client = Client::of_server(&keyspace);
        upkeep::begin(&client).await?;
        let needed_repair = keyspace.index.needed_repair();
        tracing::info!(keyspace = volume.name, epoch = volume.epoch, opening = ?began.elapsed(), needed_repair, "serving a keyspace");
        server.standby.set_failure(route.id, None);
        route.open.send_replace(Some(Arc::clone(&keyspace)));
        upkeep::run(&client).await
    };
    // A task of its own, since a read that blocks would keep the journal from being written.
    let mut journal = tokio::task::JoinSet::new();
    let of_journal = Arc::clone(&keyspace);
    journal.spawn(async move { of_journal.index.run().await });
    tokio::select! {
        Some(ended) = journal.join_next() => Ok(ended??),
        cause = keyspace.failure() => Err(anyhow::Error::msg(cause)),
        ended = serving => ended,
    }
}

impl Drop for Holding<'_> {
    fn drop(&mut self) {
        self.route.open.send_replace(None);
        self.keyspace.iter().for_each(|keyspace| _ = keyspace.phase.send_replace(Phase::Closed));
        self.handle.release();
    }
}
