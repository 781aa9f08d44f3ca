//! Opens a keyspace that this server holds, and keeps it open.

use std::sync::Arc;

use anyhow::{Context, Result};
use holdfast_keyspace_engine::CHANGES_BYTES_MAX;
use holdfast_service_index::{Config, Index};
use holdfast_service_journal::Limits;
use holdfast_service_server::Attached;
use tracing::Instrument as _;

use crate::client::Client;
use crate::endpoint::Endpoint;
use crate::keyspace::{Keyspace, Phase};
use crate::{DRAINED_WITHIN, upkeep};

const INDEX: Config = Config {
    kind: *b"keyspac1",
    ring_bytes: 128 << 20,
    limits: Limits { checkpoint_bytes: 8 << 20, checkpoint_rows: 25_000, transaction_bytes_max: CHANGES_BYTES_MAX },
};

/// Ends the calls of the keyspace, however its task ends.
struct Closing(Arc<Keyspace>);

pub(crate) async fn hold(attached: Attached<'_, Keyspace>, endpoint: &Endpoint) -> Result<!> {
    let cache = endpoint.resources.cache.clone();
    let index = Index::open(Arc::clone(&attached.handle) as _, INDEX, cache).await.context("open its index")?;
    let keyspace = Arc::new(Keyspace::new(&attached, index, &endpoint.resources, Arc::clone(&endpoint.connections)));
    let _closing = Closing(Arc::clone(&keyspace));
    let serving = async {
        let client = Client::of_server(&keyspace);
        upkeep::begin(&client).await?;
        attached.publish(Arc::clone(&keyspace));
        tokio::select! {
            ended = upkeep::run(&client) => ended,
            ended = attached.drain_when_offered(keyspace.drain(DRAINED_WITHIN)) => ended,
        }
    };
    // A task of its own, since a read that blocks would keep the journal from being written.
    let mut journal = tokio::task::JoinSet::new();
    let of_journal = Arc::clone(&keyspace);
    journal.spawn(async move { of_journal.index.run(|| of_journal.are_disks_full()).await }.in_current_span());
    tokio::select! {
        Some(ended) = journal.join_next() => ended?.map_err(anyhow::Error::from),
        cause = keyspace.failure() => Err(anyhow::Error::msg(cause)),
        ended = serving => ended,
    }
}

impl Drop for Closing {
    fn drop(&mut self) {
        self.0.phase.send_replace(Phase::Closed);
    }
}
