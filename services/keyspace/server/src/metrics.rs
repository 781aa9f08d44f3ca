//! The probes and metrics of a server.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::join_all;
use holdfast_service_metrics::{Counts, Fill, add_services};
use holdfast_service_names::Kind;
use holdfast_wire_api::http::{Labels, Page, Source};
use holdfast_wire_api::v1;

use crate::Server;
use crate::admin::keyspace_status;
use crate::budget::Budget;
use crate::client::Client;

const ANSWER_WITHIN: Duration = Duration::from_secs(2);

pub(crate) struct Probes {
    pub server: Arc<Server>,
    pub memory: Budget,
}

struct Sample {
    status: v1::KeyspaceStatus,
    calls: u64,
    refused_connections: u64,
    memory_bytes: u64,
}

impl Source for Probes {
    /// A restart would repair neither a keyspace nor the storage nodes.
    async fn health(&self) -> Result<(), String> {
        Ok(())
    }

    async fn readiness(&self) -> Result<(), String> {
        self.server.readiness()
    }

    async fn metrics(&self) -> Page {
        let routes: Vec<_> = self.server.routes().values().cloned().collect();
        let own = routes
            .iter()
            .filter_map(|route| Some((route, route.volume().filter(|it| it.holder == self.server.standby.holder())?)));
        let samples = join_all(own.map(async |(route, volume)| {
            let mut requests = Counts::default();
            let sample = async {
                let keyspace = route.opened().await?;
                requests = keyspace.requests.counts();
                let state = Client::of_server(&keyspace).read(|store| Ok(store.state())).await.ok()?;
                Some(Sample {
                    status: keyspace_status(&keyspace, state),
                    memory_bytes: keyspace.resources.memory.used() as u64,
                    calls: keyspace.calls_total.load(Ordering::Relaxed),
                    refused_connections: keyspace.connections.refused_total.load(Ordering::Relaxed),
                })
            };
            let sample = tokio::time::timeout(ANSWER_WITHIN, sample).await.ok().flatten();
            let labels = vec![("volume", route.id.to_string()), ("name", volume.name.clone())];
            let fill = sample.as_ref().map(|sample| fill_of(&sample.status));
            ((labels, sample), holdfast_service_metrics::Sample { name: volume.name, is_held: true, fill, requests })
        }));
        let (keyspaces, services): (Vec<_>, Vec<_>) = samples.await.into_iter().unzip();
        let mut page = page(&keyspaces, &self.memory);
        add_services(&mut page, Kind::Keyspace, &services);
        page
    }
}

fn fill_of(status: &v1::KeyspaceStatus) -> Fill {
    Fill {
        size_bytes: status.quota_bytes,
        used_bytes: status.used_bytes,
        used_percent: status.used_percent(),
        is_refusing: status.is_importing,
    }
}

/// `None`: the keyspace has not answered.
fn page(keyspaces: &[(Labels, Option<Sample>)], memory: &Budget) -> Page {
    let counts = |value: fn(&Sample) -> u64| {
        keyspaces.iter().filter_map(move |(labels, sample)| Some((labels.clone(), value(sample.as_ref()?))))
    };
    let each = |value| counts(value).map(|(labels, count)| (labels, count as f64));
    let mut page = Page::new();
    let served = keyspaces.iter().map(|(labels, sample)| (labels.clone(), f64::from(u8::from(sample.is_some()))));
    page.gauge("holdfast_keyspace_served", "Whether a keyspace that this server holds has answered within 2 s", served);
    page.gauge(
        "holdfast_keyspace_quota_bytes",
        "From this size on, the keyspace refuses puts",
        each(|it| it.status.quota_bytes),
    );
    page.gauge("holdfast_keyspace_used_bytes", "Size of its keys, values and history", each(|it| it.status.used_bytes));
    page.gauge("holdfast_keyspace_revision", "Latest revision of a keyspace", each(|it| it.status.revision as u64));
    page.gauge("holdfast_keyspace_leases", "Leases of a keyspace", each(|it| it.status.leases));
    page.gauge("holdfast_keyspace_watchers", "Watchers of a keyspace", each(|it| it.status.watchers));
    page.gauge("holdfast_keyspace_connections", "Connections of its clients", each(|it| it.status.connections));
    page.counter("holdfast_keyspace_calls", "Calls since this server has opened it", counts(|it| it.calls));
    let refused = counts(|it| it.refused_connections);
    page.counter(
        "holdfast_keyspace_refused_connections",
        "Connections beyond its limit, or whose TLS handshake has failed",
        refused,
    );
    page.gauge(
        "holdfast_keyspace_memory_bytes",
        "Memory of this server that a keyspace uses",
        each(|it| it.memory_bytes),
    );
    page.gauge(
        "holdfast_keyspace_server_memory_limit_bytes",
        "Memory that this server has for clients, without its cache",
        [(Vec::new(), memory.limit() as f64)],
    );
    page.gauge(
        "holdfast_keyspace_server_memory_used_bytes",
        "How much of that is used",
        [(Vec::new(), memory.used() as f64)],
    );
    page.counter(
        "holdfast_keyspace_server_memory_shortages",
        "Checks for memory that have failed, so that something had to wait or was refused",
        [(Vec::new(), memory.shortages())],
    );
    page
}

#[cfg(test)]
mod tests {
    use holdfast_testkit_released::reference;

    use super::*;

    #[test]
    fn the_reference_describes_every_metric() {
        let labels = vec![("volume", String::new()), ("name", String::new())];
        let text = page(
            &[(labels, Some(Sample { status: Default::default(), calls: 0, refused_connections: 0, memory_bytes: 0 }))],
            &Budget::new(0),
        )
        .text();
        reference::check("metrics.md", "server of keyspaces", &reference::metrics(&text, include_str!("metrics.rs")));
    }
}
