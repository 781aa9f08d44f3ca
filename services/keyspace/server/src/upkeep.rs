//! What a holder does by itself: it notifies watchers, ends leases, and frees the space of compacted history.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use futures::future::try_join_all;
use holdfast_attach_peers::clock;
use holdfast_daemon_standby::View;
use holdfast_keyspace_engine::{ChangedKeys, State, Watchers};
use holdfast_types::id::VolumeId;
use holdfast_types::time::Timestamp;
use holdfast_wire_api::v1::KeyspaceSettings;
use holdfast_wire_etcd::Error;
use prost::Message as _;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tracing::Instrument as _;

use crate::client::Client;
use crate::keyspace::Keyspace;
use crate::settings::{Settings, Stored};
use crate::token::wall_clock;

/// Less than the shortest lease, so that a new one needs no wake-up.
const LEASES_CHECKED_EVERY: Duration = Duration::from_secs(1);
/// A check that is later than this has found a stall.
const STALL_FROM: Duration = Duration::from_millis(500);
/// Revocations that share a record of the journal.
const REVOCATIONS_AT_ONCE: usize = 32;
/// How long a sweep waits for watchers that are behind. Those that still are then get `compact_revision`.
const WATCHERS_CATCH_UP_WITHIN: Duration = Duration::from_secs(1);
const AGE_CHECKED_EVERY: Duration = Duration::from_secs(5);
/// Watchers catch up much sooner, so a keyspace keeps that memory only while it needs it.
const READ_CACHE_CLEARED_EVERY: Duration = Duration::from_secs(30);
const MEMORY_COUNTED_EVERY: Duration = Duration::from_millis(100);

/// Prepares a keyspace that was just opened for its clients.
pub(crate) async fn begin(client: &Client) -> Result<()> {
    let keyspace = &client.keyspace;
    let term = mirror_term(&keyspace.pool.borrow(), keyspace.id);
    let stored = client.read_unconfirmed(|store| store.settings()).await?.map(Stored::decode).transpose();
    let stored = match stored.context("read its settings")? {
        Some(stored) if stored.volume_id == keyspace.id.to_string() => stored,
        of_origin => {
            // The other settings say who may connect, which a copy decides by itself.
            let KeyspaceSettings { history_seconds, progress_interval_ms, .. } =
                of_origin.clone().unwrap_or_default().values;
            let stored = Stored::new(
                keyspace.id,
                KeyspaceSettings { history_seconds, progress_interval_ms, ..Default::default() },
            )?;
            let adoption = client.write(|store, _| {
                if of_origin.is_some() {
                    store.continue_as_copy(now_micros());
                    store.expect_mirror_term_after(term.unwrap_or(0));
                }
                store.set_settings(stored.encode_to_vec());
                Ok(())
            });
            adoption.await.map(|()| stored.clone())?
        }
    };
    keyspace.settings.send_replace(Some(Arc::new(Settings::new(stored)?)));
    let state = client.write(|store, _| {
        if let Some(term) = term {
            store.follow_mirror(term, now_micros());
        }
        if store.state().is_importing { Ok(store.state()) } else { store.renew_all().map(|()| store.state()) }
    });
    keyspace.hub().watchers = Watchers::new(state.await?.revision);
    Ok(())
}

/// Each job is a task, so that one that reads for long delays no other.
pub(crate) async fn run(client: &Client) -> Result<!> {
    let mut jobs = JoinSet::new();
    jobs.spawn(repeat(client.clone(), notify_watchers).in_current_span());
    jobs.spawn(repeat(client.clone(), end_leases).in_current_span());
    jobs.spawn(repeat(client.clone(), sweep).in_current_span());
    jobs.spawn(repeat(client.clone(), compact_by_age).in_current_span());
    jobs.spawn(repeat(client.clone(), clear_read_cache).in_current_span());
    jobs.spawn(repeat(client.clone(), count_memory).in_current_span());
    jobs.spawn(repeat(client.clone(), follow_mirror).in_current_span());
    Err(jobs.join_next().await.expect("there are jobs")?.into())
}

/// A job that has timed out begins again: the handle decides when the volume counts as lost.
async fn repeat<F: Future<Output = Result<!, Error>>>(client: Client, job: impl Fn(Client) -> F) -> Error {
    loop {
        match job(client.clone()).await {
            Err(Error::Timeout) => {}
            Err(error) => return error,
        }
    }
}

async fn notify_watchers(client: Client) -> Result<!, Error> {
    let keyspace = &client.keyspace;
    loop {
        let sequence = keyspace.index.durable_sequence();
        let (after, has_watchers) = {
            let hub = keyspace.hub();
            (hub.watchers.revision(), hub.watchers.count() > 0)
        };
        let read = client.read_unconfirmed(|store| {
            let unread = ChangedKeys { through: store.state().revision, keys: None };
            Ok((store.state(), if has_watchers { store.changed_keys(after)? } else { unread }))
        });
        let (state, changed) = read.await?;
        if changed.through > after {
            let mut hub = keyspace.hub();
            hub.watchers.on_changes(&changed).iter().for_each(|stream| hub.wakers[stream].notify_one());
        }
        let progress = |state: &State| (state.compacted, state.swept, state.is_sweeping());
        keyspace.compaction.send_if_modified(|known| progress(&std::mem::replace(known, state)) != progress(&state));
        if changed.through >= state.revision {
            keyspace.index.wait_for_change(sequence).await;
        }
    }
}

/// The time of the leases passes only while clients could renew them.
async fn end_leases(client: Client) -> Result<!, Error> {
    let keyspace = &client.keyspace;
    let mut checked_at = start_lease_clock(keyspace).await;
    loop {
        let remaining = keyspace.memory.lock().await.first_remaining(checked_at);
        let Some(pause) = remaining.map(|remaining| remaining.min(LEASES_CHECKED_EVERY)) else {
            keyspace.has_leases.notified().await;
            checked_at = start_lease_clock(keyspace).await;
            continue;
        };
        sleep(pause.saturating_sub(clock::now().since(checked_at))).await;
        // It waits for all that a renewal may wait for.
        drop(keyspace.renewals.acquire().await);
        while client.write(|_, _| Ok(())).await == Err(Error::Timeout) {}
        let mut memory = keyspace.memory.lock().await;
        let now = clock::now();
        let elapsed = now.since(std::mem::replace(&mut checked_at, now));
        if elapsed > pause + STALL_FROM {
            memory.on_stall(elapsed - counted_despite_stall(pause), now);
        }
        let workers = if memory.first_expired(now).is_some() { REVOCATIONS_AT_ONCE } else { 0 };
        drop(memory);
        let revoke_expired = || async {
            // The next check must not take a long row of revocations for a stall.
            while clock::now().since(now) < STALL_FROM / 2
                && client
                    .write(|store, memory| memory.first_expired(now).map(|lease| store.revoke(lease)).transpose())
                    .await?
                    .is_some()
            {}
            Ok(())
        };
        match try_join_all((0..workers).map(|_| revoke_expired())).await {
            // The next check counts this time as a stall.
            Ok(_) | Err(Error::Timeout) => {}
            Err(error) => return Err(error),
        }
    }
}

/// Returns the time from which the checks find every stall.
async fn start_lease_clock(keyspace: &Keyspace) -> Timestamp {
    let mut memory = keyspace.memory.lock().await;
    let now = clock::now();
    memory.start_clock(now);
    now
}

/// It is unknown when in a pause the stall began. Some time passes all the same, so that leases also end under overload.
fn counted_despite_stall(pause: Duration) -> Duration {
    (pause / 2).max(pause.min(STALL_FROM / 2))
}

async fn sweep(client: Client) -> Result<!, Error> {
    let keyspace = &client.keyspace;
    let mut swept = 0;
    // An earlier version may have left the keyspace full of its last deletions.
    if !keyspace.are_disks_full() {
        client.write(|store, _| store.sweep(0)).await?;
    }
    loop {
        let is_due = |state: &State| state.compacted > swept && !state.has_swept(state.compacted);
        let up_to = keyspace.compaction.subscribe().wait_for(is_due).await.map_or(0, |state| state.compacted);
        let caught_up = async {
            while keyspace.hub().watchers.needs_history_up_to(up_to) {
                sleep(WATCHERS_CATCH_UP_WITHIN / 50).await;
            }
        };
        let _ = timeout(WATCHERS_CATCH_UP_WITHIN, caught_up).await;
        while !client.write(|store, _| store.sweep(up_to).map(|()| store.state().has_swept(up_to))).await? {}
        swept = up_to;
    }
}

async fn compact_by_age(client: Client) -> Result<!, Error> {
    loop {
        let seconds = client.keyspace.settings().values.history_seconds;
        if seconds > 0 {
            let compaction = client.write(|store, _| {
                store.compact_by_age(wall_clock().as_secs(), seconds);
                Ok(())
            });
            compaction.await?;
        }
        sleep(AGE_CHECKED_EVERY).await;
    }
}

async fn clear_read_cache(client: Client) -> Result<!, Error> {
    loop {
        sleep(READ_CACHE_CLEARED_EVERY).await;
        client.keyspace.read_cache.clear();
    }
}

/// Checkpoints free memory without a call, and watchers fill the read cache.
async fn count_memory(client: Client) -> Result<!, Error> {
    let keyspace = &client.keyspace;
    loop {
        let sequence = keyspace.index.durable_sequence();
        if !keyspace.count_memory() {
            let _ = timeout(AGE_CHECKED_EVERY, keyspace.index.wait_for_change(sequence)).await;
        }
        sleep(MEMORY_COUNTED_EVERY).await;
    }
}

async fn follow_mirror(client: Client) -> Result<!, Error> {
    let keyspace = &client.keyspace;
    let mut pool = keyspace.pool.clone();
    loop {
        let known = mirror_term(&pool.borrow(), keyspace.id);
        if let Some(term) = known {
            // The next opening raises the revision instead. Its watchers then resume, and learn that theirs is compacted.
            let new_term = || Error::Storage("its mirror has begun a new term, so it is opened again".into());
            client
                .write(|store, _| if store.follow_mirror(term, now_micros()) { Err(new_term()) } else { Ok(()) })
                .await?;
        }
        if pool.wait_for(|pool| mirror_term(pool, keyspace.id) != known).await.is_err() {
            return Err(Error::Storage("the server ends".into()));
        }
    }
}

/// `None` also while the disks are full: a write might wait, and reads would wait for it.
fn mirror_term(pool: &View, id: VolumeId) -> Option<u64> {
    pool.volumes.get(&id).filter(|volume| !volume.disks_full)?.mirror_term
}

fn now_micros() -> i64 {
    wall_clock().as_micros() as i64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lease_ends_even_if_every_check_finds_a_stall() {
        let after_check =
            |remaining: &Duration| Some(*remaining - counted_despite_stall(LEASES_CHECKED_EVERY.min(*remaining)));
        let checks = std::iter::successors(Some(Duration::from_secs(2)), after_check)
            .take(100)
            .position(|remaining| remaining.is_zero());
        assert_eq!(checks, Some(5));
    }
}
