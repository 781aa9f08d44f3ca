//! Work whose cost could grow with the number of keys or of watchers. Each row has new clusters.

use std::path::Path;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use futures::{Stream, StreamExt as _, TryStreamExt as _, stream};
use holdfast_testkit_etcd::{Client, Method, Target, pb, prefix_end};

use super::{Bench, VALUE_BYTES, fill, fill_with, key, rate, start_keyspace};
use crate::processes::{seconds, wait_until_quiet};
use crate::report::{Must, print_row};
use crate::turns::Options;

const STREAMS: usize = 10;
const RESUMING_WATCHERS: usize = 10_000;
const MISSED_CHANGES: usize = 50_000;
const WATCHED_PREFIXES: usize = 20_000;
const DELETED_KEYS: usize = 200_000;
const PAGED_KEYS: usize = 1_000_000;
/// Ten times that of kubectl. etcd counts the remaining keys for each page, and would take ten times as long with those.
const KEYS_PER_PAGE: i64 = 5000;
/// The cache has 32 MiB then.
const LEAST_MEMORY: (&str, &str) = ("HOLDFAST_KEYSPACE_MEMORY", "256Mi");
/// They have 272 bytes, and each is in two rows. So the index has eight times that cache before the timed ones are put.
const LONG_KEYS: usize = 450_000;
const TIMED_LONG_KEYS: usize = 100_000;

pub(super) fn run(options: &Options<'_>) -> Result<()> {
    let row = |work: &str, measure: &dyn Fn(&Bench<'_>) -> Result<[f64; 2]>, judge: fn([f64; 2]) -> String| {
        if work.contains(options.only) {
            let figures = measure(&Bench::new(options, &start_keyspace(options, &[])?)?)?;
            print_row(work, figures, &judge(figures));
        }
        anyhow::Ok(())
    };
    let turns = options.turns;
    let at_most_twice = |[own, etcd]: [f64; 2]| Must::AtMost(2.0).judge(own / etcd);
    row(
        "s for 10,000 watchers to resume 50,000 changes back",
        &|bench| bench.figures(turns, resuming_seconds),
        at_most_twice,
    )?;
    row(
        "time of a put beside 20,000 prefixes, to without",
        &|bench| bench.figures(turns, async |target, _, _| slowdown_by_prefixes(target, options).await),
        |[own, _]| format!("the keyspace: {}", Must::AtMost(1.3).judge(own)),
    )?;
    row(
        "ms of the next put after deleting 200,000 keys",
        &|bench| bench.figures(turns, put_after_deletion_ms),
        |[own, _]| format!("the keyspace: {}", Must::AtMost(1000.0).judge(own)),
    )?;
    // One turn takes minutes.
    row(
        "processor s for paging through 1,000,000 keys",
        &|bench| bench.figures(1, paging_processor_seconds),
        at_most_twice,
    )?;
    if "hashed".contains(options.only) {
        let hashed = long_keys_per_second(options, key)?;
        let rising = long_keys_per_second(options, |number| format!("key/{number:08x}"))?;
        let judgement = Must::AtLeast(0.3).judge(hashed / rising);
        println!(
            "Puts/s into an index of 8 times its cache: {hashed:.0} hashed, {rising:.0} rising, {:.2}; {judgement}",
            hashed / rising
        );
    }
    Ok(())
}

/// Until each has its only event, which is among the last changes.
async fn resuming_seconds(target: &Target, _: u32, _: &[u32]) -> Result<f64> {
    let revision = target.client(0)?.put("start", "").await?;
    fill(target, 0..MISSED_CHANGES - RESUMING_WATCHERS).await?;
    fill_with(target, 0..RESUMING_WATCHERS, watched_prefix, VALUE_BYTES).await?;
    let started = Instant::now();
    watch_until(target, RESUMING_WATCHERS, revision, |response| !response.events.is_empty()).await?;
    Ok(started.elapsed().as_secs_f64())
}

async fn slowdown_by_prefixes(target: &Target, options: &Options<'_>) -> Result<f64> {
    let put = async |client: &Client, key: &str| client.put(key, [1; VALUE_BYTES]).await.map(drop);
    let quiet_rate = async || {
        tokio::task::spawn_blocking(wait_until_quiet).await??;
        rate(target, 1, options.length, put).await
    };
    let without = quiet_rate().await?;
    let _streams = watch_until(target, WATCHED_PREFIXES, 0, |response| response.created).await?;
    Ok(without / quiet_rate().await?)
}

async fn put_after_deletion_ms(target: &Target, _: u32, _: &[u32]) -> Result<f64> {
    fill_with(target, 0..DELETED_KEYS, key, 1).await?;
    let client = target.client(0)?;
    let deletion = pb::DeleteRangeRequest { key: "key/".into(), range_end: prefix_end("key/").into(), prev_kv: false };
    let response: pb::DeleteRangeResponse = client.call(Method::DeleteRange, deletion).await?;
    ensure!(response.deleted as usize == DELETED_KEYS, "{} keys were deleted", response.deleted);
    let started = Instant::now();
    client.put("next", "").await?;
    Ok(started.elapsed().as_secs_f64() * 1000.0)
}

/// Of all processes. The keys were not written in their order, and their values do not fit into the cache of a keyspace.
async fn paging_processor_seconds(target: &Target, _: u32, pids: &[u32]) -> Result<f64> {
    fill(target, 0..PAGED_KEYS).await?;
    wait_until_quiet()?;
    let used_seconds = || pids.iter().filter_map(|pid| seconds(&Path::new("/proc").join(pid.to_string()))).sum::<f64>();
    let client = target.client(0)?;
    let mut request = pb::RangeRequest {
        key: "key/".into(),
        range_end: prefix_end("key/").into(),
        limit: KEYS_PER_PAGE,
        revision: client.get("any").await?.0,
        ..Default::default()
    };
    let before = used_seconds();
    let mut keys_left = PAGED_KEYS;
    while keys_left > 0 {
        let page: pb::RangeResponse = client.call(Method::Range, request.clone()).await?;
        ensure!(page.count as usize == keys_left, "a page reports {} keys instead of {keys_left}", page.count);
        keys_left -= page.kvs.len();
        request.key = [&page.kvs.last().context("a page is empty")?.key[..], &[0]].concat().into();
    }
    Ok(used_seconds() - before)
}

fn long_keys_per_second(options: &Options<'_>, beginning: fn(usize) -> String) -> Result<f64> {
    let cluster = start_keyspace(options, &[LEAST_MEMORY])?;
    let target = Target::without_tls(cluster.keyspace(super::NAME)?.0);
    let long_key = |number| format!("{:x<272}", beginning(number));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(fill_with(&target, 0..LONG_KEYS, long_key, 0))?;
    let started = Instant::now();
    runtime.block_on(fill_with(&target, LONG_KEYS..LONG_KEYS + TIMED_LONG_KEYS, long_key, 0))?;
    Ok(TIMED_LONG_KEYS as f64 / started.elapsed().as_secs_f64())
}

/// Watches this many prefixes through all endpoints. Returns the streams when each watcher has had an awaited response.
async fn watch_until(
    target: &Target,
    watchers: usize,
    start_revision: i64,
    is_awaited: fn(&pb::WatchResponse) -> bool,
) -> Result<Vec<impl Stream>> {
    let creation = move |number| {
        let prefix = watched_prefix(number);
        let range_end = prefix_end(&prefix).into();
        let request = pb::WatchCreateRequest { key: prefix.into(), range_end, start_revision, ..Default::default() };
        pb::WatchRequest { request_union: Some(pb::watch_request::RequestUnion::CreateRequest(request)) }
    };
    let watch = async |first| {
        let requests = stream::iter((first..watchers).step_by(STREAMS).map(creation)).chain(stream::pending());
        let mut responses = target.client(first)?.stream::<pb::WatchResponse>(Method::Watch, requests).await?;
        let mut waiting = watchers / STREAMS;
        while waiting > 0 {
            let response = responses.try_next().await?.context("a watch has ended")?;
            ensure!(!response.canceled, "a watcher was cancelled: {}", response.cancel_reason);
            waiting -= usize::from(is_awaited(&response));
        }
        Ok(responses)
    };
    try_join_all((0..STREAMS).map(watch)).await
}

fn watched_prefix(number: usize) -> String {
    format!("watched/{number}/")
}
