//! Reads the counters of requests from `/metrics` of agents and servers.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use axum::BoxError;
use futures::StreamExt as _;
use holdfast_service_names::{Kind, TABLES_POOL, service_label};
use http_body_util::{BodyExt as _, Empty, Limited};
use hyper::body::Bytes;
use hyper_util::client::legacy::Client;
use hyper_util::rt::TokioExecutor;

use crate::load::{Counters, Readings};

const ANSWER_WITHIN: Duration = Duration::from_secs(3);
/// An agent with the most volumes writes about 5 MiB.
const PAGE_BYTES_MAX: usize = 16 << 20;
const PARALLEL_MAX: usize = 32;

/// Reads the pages at these addresses.
pub async fn read(addresses: Vec<SocketAddr>) -> Readings {
    let read = |address| async move { (address, tokio::time::timeout(ANSWER_WITHIN, read_page(address)).await) };
    let mut pages = futures::stream::iter(addresses).map(read).buffer_unordered(PARALLEL_MAX);
    let mut readings = Readings::default();
    while let Some((address, page)) = pages.next().await {
        match page {
            Ok(Ok(counters)) => drop(readings.counters.insert(address.to_string(), counters)),
            Ok(Err(_)) | Err(_) => readings.silent += 1,
        }
    }
    readings
}

async fn read_page(address: SocketAddr) -> Result<BTreeMap<String, Counters>, BoxError> {
    let client = Client::builder(TokioExecutor::new()).build_http::<Empty<Bytes>>();
    let mut body = Limited::new(client.get(format!("http://{address}/metrics").parse()?).await?, PAGE_BYTES_MAX);
    let mut counters = BTreeMap::new();
    // Only the last, incomplete line is kept.
    let mut line = String::new();
    while let Some(frame) = body.frame().await {
        for part in String::from_utf8_lossy(&frame?.into_data().unwrap_or_default()).split_inclusive('\n') {
            line.push_str(part);
            match line.strip_suffix('\n') {
                Some("# EOF") => return Ok(counters),
                Some(whole) => _ = add_line(&mut counters, whole),
                None => continue,
            }
            line.clear();
        }
    }
    Err("the page has no end".into())
}

fn add_line(counters: &mut BTreeMap<String, Counters>, line: &str) -> Option<()> {
    let (metric, rest) = line.strip_prefix("holdfast_")?.split_once('{')?;
    let (figure, factor): (fn(&mut Counters) -> &mut u64, f64) = match metric {
        "agent_requests_total" | "share_device_requests_total" | "keyspace_calls_total" | "s3_requests_total" => {
            (|counters| &mut counters.requests, 1.0)
        }
        "agent_read_bytes_total" | "share_device_read_bytes_total" | "s3_sent_bytes_total" => {
            (|counters| &mut counters.read_bytes, 1.0)
        }
        "agent_written_bytes_total" | "share_device_written_bytes_total" | "s3_received_bytes_total" => {
            (|counters| &mut counters.written_bytes, 1.0)
        }
        "agent_request_duration_seconds_sum" => (|counters| &mut counters.latency_us, 1e6),
        "s3_request_microseconds_total" => (|counters| &mut counters.latency_us, 1.0),
        "service_requests_total" => (|counters| &mut counters.requests, 1.0),
        "service_request_duration_seconds_sum" => (|counters| &mut counters.latency_us, 1e6),
        _ => return None,
    };
    let (labels, value) = rest.rsplit_once("} ")?;
    let sum = figure(counters.entry(load_key(labels)?).or_default());
    *sum = sum.saturating_add((value.parse::<f64>().ok()? * factor) as u64);
    Some(())
}

/// Of the metrics that all services have, only those of table stores count. The other kinds have their own.
fn load_key(labels: &str) -> Option<String> {
    let value_of = |name| {
        let mut pairs = labels.split(',').filter_map(|label| label.split_once('='));
        pairs.find(|(key, _)| *key == name).map(|(_, value)| value.trim_matches('"'))
    };
    if value_of("kind") == Some(Kind::TableStore.command()) {
        let (_, label) = service_label(TABLES_POOL, value_of("name")?);
        return Some(label);
    }
    value_of("volume").or(value_of("store")).map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use holdfast_wire_api::http::{Distribution, Page, Source};

    use super::*;

    struct Process;

    impl Source for Process {
        async fn health(&self) -> Result<(), String> {
            Ok(())
        }

        async fn metrics(&self) -> Page {
            let (mut page, volume) = (Page::new(), vec![("volume", "v".to_owned())]);
            let store = |status: &str| vec![("store", "s".to_owned()), ("status", status.to_owned())];
            page.counter("holdfast_agent_requests", "", [(volume.clone(), 7)]);
            let took = Distribution { sum: 0.5, buckets: vec![(f64::INFINITY, 7)] };
            page.histogram("holdfast_agent_request_duration_seconds", "", [(volume, took)]);
            page.counter("holdfast_s3_requests", "", [(store("200"), 2), (store("404"), 3)]);
            let service = |kind: &str| vec![("kind", kind.to_owned()), ("name", "s".to_owned())];
            page.counter("holdfast_service_requests", "", [(service("s3"), 5), (service("tables"), 9)]);
            page
        }
    }

    #[tokio::test]
    async fn the_counters_of_a_process_are_read_and_a_closed_port_counts_as_silent() {
        let listen = || holdfast_wire_api::http::listen(([127, 0, 0, 1], 0).into()).unwrap();
        let listener = listen();
        let (address, closed) = (listener.local_addr().unwrap(), listen().local_addr().unwrap());
        tokio::spawn(holdfast_wire_api::http::serve(listener, Arc::new(Process)));
        let readings = read(vec![address, closed]).await;
        let counters = &readings.counters[&address.to_string()];
        assert_eq!(counters["v"], Counters { requests: 7, latency_us: 500_000, ..Counters::default() });
        assert_eq!((counters["s"].requests, readings.silent), (5, 1));
        assert_eq!(counters["tables/s/0"].requests, 9);
    }
}
