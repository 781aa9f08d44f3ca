//! The probes and metrics of a server.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use holdfast_s3_gateway::Counts;
use holdfast_service_metrics::{Fill, Sample, add_services};
use holdfast_service_names::Kind;
use holdfast_wire_api::http::{Labels, Page, Source};
use holdfast_wire_api::v1;

use crate::admin::OpenStore;
use crate::{Process, Volume};

const ANSWER_WITHIN: Duration = Duration::from_secs(2);

pub(crate) struct Probes(pub Arc<Process>);

/// A store whose index this server holds. `None`: that has not answered.
type Held = (String, Option<(v1::S3StoreStatus, Vec<v1::Bucket>)>);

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
        let mut indexes = process.volumes();
        indexes.retain(|volume| volume.part == 0);
        let own = indexes.iter().filter(|index| process.holds(index));
        let samples: Vec<_> = own.map(|index| sample(process, Arc::clone(index))).collect();
        let counts: Vec<_> = indexes
            .iter()
            .filter_map(|index| Some((index.store.clone(), index.entrance()?.gateway.inner.counts())))
            .collect();
        let mut page = Page::new();
        let held = join_all(samples).await;
        let services: Vec<_> = indexes.iter().map(|index| service(process, index, &held)).collect();
        add_services(&mut page, Kind::S3Store, &services);
        add_stores(&mut page, &held);
        add_requests(&mut page, &counts);
        let cache =
            process.service.cache.as_ref().map_or((0, [0; 2]), |cache| (cache.used_bytes(), cache.reads_and_misses()));
        add_memory(
            &mut page,
            cache,
            [&process.service.resources.uploads, &process.service.resources.downloads].map(|it| it.used_bytes()),
        );
        page
    }
}

async fn sample(process: &Arc<Process>, index: Arc<Volume>) -> Held {
    let name = index.store.clone();
    let sampling = async {
        let store = OpenStore::of(process, index).await?;
        Some((store.status(process).await.ok()?, store.buckets().await.ok()?))
    };
    (name, tokio::time::timeout(ANSWER_WITHIN, sampling).await.ok().flatten())
}

fn service(process: &Process, index: &Volume, held: &[Held]) -> Sample {
    let name = &index.store;
    let held = held.iter().find(|(store, _)| store == name);
    let fill = held.and_then(|(_, answer)| answer.as_ref()).map(|(status, _)| Fill {
        size_bytes: status.size_bytes,
        used_bytes: status.used_bytes,
        used_percent: status.used_percent(),
        is_refusing: status.lacks_volume(process.volumes_of(name).len()),
    });
    let requests = index.entrance().map(|entrance| entrance.gateway.inner.requests.counts()).unwrap_or_default();
    Sample { name: name.to_owned(), is_held: held.is_some(), fill, requests }
}

fn of_store(name: &str, further: &[(&'static str, &dyn ToString)]) -> Labels {
    [("store", name.to_owned())]
        .into_iter()
        .chain(further.iter().map(|(label, value)| (*label, value.to_string())))
        .collect()
}

fn add_stores(page: &mut Page, stores: &[Held]) {
    let answered = || stores.iter().filter_map(|(name, sample)| Some((name, sample.as_ref()?)));
    let each = |value: fn(&v1::S3StoreStatus) -> u64| {
        answered().map(move |(name, (status, _))| (of_store(name, &[]), value(status) as f64))
    };
    let of_buckets = |value: fn(&v1::Bucket) -> u64| {
        answered().flat_map(move |(name, (_, buckets))| {
            buckets.iter().map(move |it| (of_store(name, &[("bucket", &it.name)]), value(it) as f64))
        })
    };
    let served = stores.iter().map(|(name, sample)| (of_store(name, &[]), f64::from(u8::from(sample.is_some()))));
    page.gauge("holdfast_s3_served", "Whether an index that this server holds has answered within 2 s", served);
    page.gauge("holdfast_s3_size_bytes", "What objects can take in the store", each(|it| it.size_bytes));
    page.gauge(
        "holdfast_s3_used_bytes",
        "The part of that which is taken, without the trash",
        each(|it| it.used_bytes),
    );
    page.gauge(
        "holdfast_s3_index_quota_bytes",
        "From this size of its index on, the store refuses uploads",
        each(|it| it.index_quota_bytes),
    );
    page.gauge("holdfast_s3_index_used_bytes", "Size of the rows of its index", each(|it| it.index_bytes));
    page.gauge(
        "holdfast_s3_bucket_used_bytes",
        "Size of the versions and parts of a bucket",
        of_buckets(|it| it.used_bytes),
    );
    page.gauge(
        "holdfast_s3_bucket_objects",
        "Versions of objects in a bucket, without delete markers",
        of_buckets(|it| it.objects),
    );
    page.gauge("holdfast_s3_bucket_index_bytes", "Size of its rows in the index", of_buckets(|it| it.index_bytes));
    let quotas = of_buckets(|it| it.settings.as_ref().map_or(0, |settings| settings.quota_bytes));
    page.gauge(
        "holdfast_s3_bucket_quota_bytes",
        "The limit of its size, if it has one",
        quotas.filter(|(_, bytes)| *bytes > 0.0),
    );
}

fn add_requests(page: &mut Page, stores: &[(String, Counts)]) {
    let requests = stores.iter().flat_map(|(name, counts)| {
        counts.requests.iter().map(|((operation, status), count)| {
            (of_store(name, &[("operation", operation), ("status", status)]), *count)
        })
    });
    page.counter("holdfast_s3_requests", "Requests that this server has answered", requests);
    let times = stores.iter().flat_map(|(name, counts)| {
        counts.microseconds.iter().map(|(operation, time)| (of_store(name, &[("operation", operation)]), *time))
    });
    page.counter("holdfast_s3_request_microseconds", "Time of requests until the head of their response", times);
    let each =
        |value: fn(&Counts) -> u64| stores.iter().map(move |(name, counts)| (of_store(name, &[]), value(counts)));
    page.counter("holdfast_s3_received_bytes", "Bytes of their bodies", each(|it| it.received_bytes));
    page.counter("holdfast_s3_sent_bytes", "Bytes of the bodies of their responses", each(|it| it.sent_bytes));
    let ignored = stores.iter().flat_map(|(store, counts)| {
        counts.ignored.iter().map(|(name, count)| (of_store(store, &[("name", name)]), *count))
    });
    page.counter("holdfast_s3_ignored", "Headers and parameters of requests that had no effect", ignored);
}

fn add_memory(page: &mut Page, (cache_bytes, [reads, misses]): (u64, [u64; 2]), buffer_bytes: [usize; 2]) {
    page.gauge(
        "holdfast_s3_cache_bytes",
        "Size of the pieces in the cache of this server",
        [(Labels::new(), cache_bytes as f64)],
    );
    page.counter("holdfast_s3_cache_reads", "Pieces that were searched in it", [(Labels::new(), reads)]);
    page.counter("holdfast_s3_cache_misses", "Reads that missed the S3 cache", [(Labels::new(), misses)]);
    let buffers = ["upload", "download"]
        .into_iter()
        .zip(buffer_bytes)
        .map(|(kind, bytes)| (vec![("kind", kind.to_owned())], bytes as f64));
    page.gauge("holdfast_s3_buffer_bytes", "Memory of the pieces that are being received or sent", buffers);
}

#[cfg(test)]
mod tests {
    use holdfast_testkit_released::reference;

    use super::*;

    #[test]
    fn the_reference_describes_every_metric() {
        let settings = Some(v1::BucketSettings { quota_bytes: 1, ..Default::default() });
        let counts = Counts {
            requests: [(("", 200), 0)].into(),
            microseconds: [("", 0)].into(),
            ignored: [(String::new(), 0)].into(),
            ..Counts::default()
        };
        let mut page = Page::new();
        add_stores(
            &mut page,
            &[(String::new(), Some((Default::default(), vec![v1::Bucket { settings, ..Default::default() }])))],
        );
        add_requests(&mut page, &[(String::new(), counts)]);
        add_memory(&mut page, (0, [0; 2]), [0; 2]);
        reference::check("metrics.md", "server of S3", &reference::metrics(&page.text(), include_str!("metrics.rs")));
    }
}
