//! What the holder of an index does by itself. Each step is one transaction, so a successor continues wherever it has stopped.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use holdfast_s3_engine::access::Caller;
use holdfast_s3_engine::gaps::NextGaps;
use holdfast_s3_engine::lifecycle::ApplyLifecycle;
use holdfast_s3_engine::quotas::CountRows;
use holdfast_s3_engine::segments::{FreeSegments, Grant, ListDead, SegmentId, SetDataVolume};
use holdfast_s3_engine::sessions::{EndSession, ListSessions};
use holdfast_s3_engine::state::{GetStatus, SaveDate};
use holdfast_s3_engine::trash::EmptyTrash;
use holdfast_s3_engine::{Code, Error, Result};
use holdfast_service_names::s3::segments_of;
use parking_lot::Mutex;
use tokio::time::sleep;

use crate::client::Client;
use crate::compaction::compact;
use crate::link::{Holders, Link};
use crate::volume::{DataError, Operation};

const TICK: Duration = Duration::from_millis(500);
/// The pause after a failure doubles up to this.
const PAUSE_MAX: Duration = Duration::from_secs(8);
/// After a takeover, the date of an idle store is behind by at most this.
const DATE_SAVED_EVERY: Duration = Duration::from_secs(60);
const RESETS_AT_ONCE: usize = 32;
/// Short, so that a volume without a holder delays the others little.
const ANSWER_WITHIN: Duration = Duration::from_secs(3);

/// For how many ticks each session has been silent. Time would also pass while the holder itself is paused or cut off.
#[derive(Default)]
pub struct Presence(Mutex<BTreeMap<u64, u64>>);

impl Presence {
    pub fn on_heard(&self, session: u64) {
        self.0.lock().remove(&session);
    }

    fn on_tick(&self, sessions: impl Iterator<Item = u64>) -> BTreeMap<u64, u64> {
        let mut silences = self.0.lock();
        *silences = sessions.map(|session| (session, silences.get(&session).map_or(1, |ticks| ticks + 1))).collect();
        silences.clone()
    }
}

/// Runs for as long as this server holds the index. `holders` reaches only this opening of it.
pub async fn keep_up(holders: Arc<dyn Holders>, store_id: u128, presence: &Presence) -> ! {
    let client = &Client::for_compaction(holders, store_id);
    let link = &client.reader.link;
    let skipped = &Mutex::new(BTreeSet::new());
    let discarded = &Mutex::default();
    tokio::select! {
        biased;
        never = repeat("add data volumes", || adopt_volumes(link)) => never,
        never = repeat("end sessions", || end_sessions(link, presence)) => never,
        never = repeat("empty the trash", || link.ask(&Caller::Server, EmptyTrash)) => never,
        never = repeat("reset segments", || reset_segments(link)) => never,
        never = repeat("apply lifecycle rules", || link.ask(&Caller::Server, ApplyLifecycle)) => never,
        never = repeat("count the rows of buckets", || link.ask(&Caller::Server, CountRows)) => never,
        never = repeat("compact", || compact(client, skipped)) => never,
        never = repeat("discard gaps", || discard_gaps(link, discarded)) => never,
        never = repeat("save the date", || save_date(link)) => never,
    }
}

/// `step` returns whether there is more to do at once.
async fn repeat<F: Future<Output = Result<bool>>>(job: &str, step: impl Fn() -> F) -> ! {
    let mut pause = TICK;
    loop {
        match step().await {
            Ok(true) => {
                pause = TICK;
                tokio::task::yield_now().await;
                continue;
            }
            Ok(false) => pause = TICK,
            Err(error) => {
                if pause < PAUSE_MAX {
                    tracing::warn!("cannot {job}; trying again: {error}");
                }
                pause = PAUSE_MAX.min(2 * pause);
            }
        }
        sleep(pause).await;
    }
}

async fn adopt_volumes(link: &Link) -> Result<bool> {
    let spaces = link.ask(&Caller::Server, GetStatus).await?.state.data_volumes;
    let adopt = async |(part, bytes): (u8, u64)| {
        let known = spaces.get(usize::from(part) - 1).map_or(0, |space| space.segments);
        if segments_of(bytes) > u64::from(known) {
            let (segments, _) =
                link.call_data(part, (Operation::Adopt { is_new: known == 0 }, Bytes::new()), ANSWER_WITHIN).await?;
            link.ask(&Caller::Server, SetDataVolume { part, segments }).await?;
        }
        Ok(())
    };
    join_all(link.holders.data_volumes().into_iter().map(adopt))
        .await
        .into_iter()
        .collect::<Result<()>>()
        .map(|()| false)
}

async fn end_sessions(link: &Link, presence: &Presence) -> Result<bool> {
    let sessions = link.ask(&Caller::Server, ListSessions).await?;
    let silences = presence.on_tick(sessions.iter().map(|(session, _)| *session));
    if !sessions.is_empty() {
        let ticks_max = link.ask(&Caller::Server, GetStatus).await?.state.session_timeout() / TICK.as_millis() as u64;
        for (session, _) in sessions.iter().filter(|(session, has_ended)| *has_ended || silences[session] > ticks_max) {
            while !link.ask(&Caller::Server, EndSession(*session)).await? {}
        }
    }
    Ok(false)
}

/// On full disks a reset discards its segment, and then finds no space for the next generation. Further segments are then
/// discarded, until that has freed enough.
async fn reset_segments(link: &Link) -> Result<bool> {
    let mut discarded = 0;
    loop {
        let dead = link.ask(&Caller::Server, ListDead { limit_of_each: discarded + RESETS_AT_ONCE }).await?;
        let parts = dead.chunk_by(|a, b| a.segment.part == b.segment.part).filter(|grants| grants.len() > discarded);
        let resets: Vec<_> = parts.map(|grants| reset(link, grants[discarded..].to_vec())).collect();
        if resets.is_empty() && discarded > 0 {
            return Err(Error::disks_full());
        }
        let outcomes = join_all(resets).await;
        if outcomes.iter().any(Result::is_ok) {
            return Ok(true);
        }
        if !outcomes.iter().any(|outcome| matches!(outcome, Err(Error { code: Code::InsufficientStorage, .. }))) {
            return outcomes.into_iter().collect::<Result<()>>().map(|()| false);
        }
        discarded += RESETS_AT_ONCE;
    }
}

async fn reset(link: &Link, grants: Vec<Grant>) -> Result<()> {
    link.call_data::<()>(grants[0].segment.part, (Operation::Reset(grants.clone()), Bytes::new()), ANSWER_WITHIN)
        .await?;
    link.ask(&Caller::Server, FreeSegments(grants)).await
}

/// One pass over the sparse segments, if the disks are full. `discarded`: the generation and the weight that each had in
/// the last pass, so that disks which stay full get no further discards.
async fn discard_gaps(link: &Link, discarded: &Mutex<BTreeMap<SegmentId, (u32, u32)>>) -> Result<bool> {
    let mut done = BTreeMap::new();
    let mut failures = BTreeMap::new();
    let mut after = None;
    while let Some(mut gaps) = link.ask(&Caller::Server, NextGaps { after }).await? {
        let Grant { segment, generation } = gaps.grant;
        let state = (generation, gaps.weight);
        let ranges = std::mem::take(&mut gaps.ranges);
        let is_due = !ranges.is_empty() && discarded.lock().get(&segment) != Some(&state);
        let request = (Operation::Discard(gaps.grant, ranges), Bytes::new());
        after = Some(gaps);
        // A data volume that does not answer delays the others only once.
        if failures.contains_key(&segment.part) {
            continue;
        }
        if is_due
            && let Err(DataError::Failed(error)) = link.call_data::<()>(segment.part, request, ANSWER_WITHIN).await
        {
            failures.insert(segment.part, error);
            continue;
        }
        done.insert(segment, state);
    }
    if !done.is_empty() {
        *discarded.lock() = done;
        sleep(PAUSE_MAX).await;
    }
    match failures.into_values().next() {
        Some(error) => Err(error),
        None => Ok(false),
    }
}

async fn save_date(link: &Link) -> Result<bool> {
    sleep(DATE_SAVED_EVERY).await;
    link.ask(&Caller::Server, SaveDate).await.map(|()| true)
}
