//! The probes and metrics of a server.

use std::sync::Arc;
use std::time::Duration;

use futures::future::{join, join_all};
use holdfast_service_metrics::{Fill, Sample, add_services};
use holdfast_service_names::Kind;
use holdfast_wire_api::http::{Labels, Page, Source};
use holdfast_wire_api::v1;
use tokio::time::timeout;

use crate::{Process, Volume, status};

const ANSWER_WITHIN: Duration = Duration::from_secs(2);

pub(crate) struct Probes(pub Arc<Process>);

/// A store whose part 0 this server holds.
#[derive(Default)]
struct StoreSample {
    name: String,
    /// `None`: it has not answered.
    status: Option<v1::TableStoreStatus>,
}

/// A part that this server holds.
#[derive(Default)]
struct PartSample {
    store: String,
    part: v1::TablePart,
}

impl Source for Probes {
    /// A restart would repair neither a store nor the storage nodes.
    async fn health(&self) -> Result<(), String> {
        Ok(())
    }

    async fn readiness(&self) -> Result<(), String> {
        self.0.server.readiness()
    }

    async fn metrics(&self) -> Page {
        let process = &self.0;
        let volumes = process.volumes();
        let own_volumes = || volumes.iter().filter(|volume| process.holds(volume));
        let stores =
            join_all(own_volumes().filter(|volume| volume.part == 0).map(|volume| sample_store(process, volume)));
        let parts = join_all(own_volumes().map(|volume| sample_part(volume)));
        let (stores, parts) = join(stores, parts).await;
        let services: Vec<_> =
            volumes.iter().filter(|volume| volume.part == 0).map(|volume| service(volume, &stores)).collect();
        let mut page = Page::new();
        add_services(&mut page, Kind::TableStore, &services);
        add_stores(&mut page, &stores);
        add_parts(&mut page, &parts);
        page
    }
}

async fn sample_store(process: &Process, first_part: &Volume) -> StoreSample {
    let sampling = async { status::of_store(process, first_part, &first_part.route.opened().await?.client).await.ok() };
    StoreSample { name: first_part.store.clone(), status: timeout(ANSWER_WITHIN, sampling).await.ok().flatten() }
}

async fn sample_part(volume: &Volume) -> PartSample {
    let sampling = async { volume.route.opened().await?.part.report().await.ok() };
    let report = timeout(ANSWER_WITHIN, sampling).await.ok().flatten();
    PartSample { store: volume.store.clone(), part: status::of_part(volume.part, Some(volume), report.as_ref()) }
}

fn service(first_part: &Volume, own_stores: &[StoreSample]) -> Sample {
    let own_store = own_stores.iter().find(|store| store.name == first_part.store);
    let fill = own_store.and_then(|store| store.status.as_ref()).map(|status| Fill {
        size_bytes: status.size_bytes,
        used_bytes: status.used_bytes,
        used_percent: status.used_percent(),
        is_refusing: !is_wholly_served(status),
    });
    let requests = first_part.entrance().map(|entrance| entrance.gateway.inner.requests().counts()).unwrap_or_default();
    Sample { name: first_part.store.clone(), is_held: own_store.is_some(), fill, requests }
}

fn is_wholly_served(status: &v1::TableStoreStatus) -> bool {
    status.served && status.parts.iter().all(|part| part.answered)
}

fn add_stores(page: &mut Page, stores: &[StoreSample]) {
    let labels = |store: &StoreSample| -> Labels { vec![("store", store.name.clone())] };
    let served =
        stores.iter().map(|store| (labels(store), f64::from(store.status.as_ref().is_some_and(is_wholly_served))));
    page.gauge(
        "holdfast_tables_served",
        "Whether a store takes requests, and all its parts have answered within 2 s",
        served,
    );
    let tables = stores.iter().filter_map(|store| Some((labels(store), store.status.as_ref()?.table_count as f64)));
    page.gauge("holdfast_tables_tables", "Number of its tables", tables);
}

fn add_parts(page: &mut Page, samples: &[PartSample]) {
    let labels = |sample: &PartSample| -> Labels {
        vec![("store", sample.store.clone()), ("part", sample.part.number.to_string())]
    };
    let counts = |value: fn(&v1::TablePart) -> u64| {
        samples.iter().filter(|sample| sample.part.answered).map(move |sample| (labels(sample), value(&sample.part)))
    };
    let levels = |value: fn(&v1::TablePart) -> u64| counts(value).map(|(labels, count)| (labels, count as f64));
    let served = samples.iter().map(|sample| (labels(sample), f64::from(sample.part.answered)));
    page.gauge("holdfast_tables_part_served", "Whether a part that this server holds has answered within 2 s", served);
    page.gauge("holdfast_tables_part_quota_bytes", "What the rows of a part may take", levels(|part| part.quota_bytes));
    page.gauge("holdfast_tables_part_used_bytes", "What the rows of a part take", levels(|part| part.used_bytes));
    page.gauge("holdfast_tables_part_full", "Whether a part refuses what needs space", levels(|part| part.full.into()));
    page.gauge(
        "holdfast_tables_part_outbox_bytes",
        "Size of the messages of a part that the others have not acknowledged yet",
        levels(|part| part.outbox_bytes),
    );
    page.gauge(
        "holdfast_tables_part_locks",
        "Items of a part that transactions have locked",
        levels(|part| part.locks),
    );
    page.counter(
        "holdfast_tables_part_moved_bytes",
        "Size of the items that a part has given to others",
        counts(|part| part.moved_bytes),
    );
    page.counter(
        "holdfast_tables_part_expired_items",
        "Items that a part has deleted because their time was over",
        counts(|part| part.expired_items),
    );
}

#[cfg(test)]
mod tests {
    use holdfast_testkit_released::reference;

    use super::*;

    #[test]
    fn the_reference_describes_every_metric() {
        let part = v1::TablePart { answered: true, ..Default::default() };
        let mut page = Page::new();
        add_stores(&mut page, &[StoreSample { status: Some(Default::default()), ..Default::default() }]);
        add_parts(&mut page, &[PartSample { part, ..Default::default() }]);
        reference::check(
            "metrics.md",
            "server of tables",
            &reference::metrics(&page.text(), include_str!("metrics.rs")),
        );
    }
}
