//! [`Standby`]: a server's part in its pool. It sends heartbeats to every storage node, and joins their answers to a
//! [`View`] of who holds which volume. It attaches nothing: the leader of each volume does.

#![forbid(unsafe_code)]

mod identity;
mod spreading;
mod tasks;
mod view;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use holdfast_attach_peers::IdentityPaths;
use holdfast_service_names::server_name;
use holdfast_types::id::VolumeId;
use holdfast_wire_api::v1::pools_client::PoolsClient;
use holdfast_wire_api::{channel, v1};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, watch};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, MissedTickBehavior};

pub use crate::identity::read_tls;
use crate::spreading::{Offer, Spreading};
pub use crate::tasks::{Assignment, Tasks};
use crate::view::Reports;
pub use crate::view::View;

const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(100);

const ANSWER_WITHIN: Duration = Duration::from_secs(2);

/// The pause before a storage node is tried again doubles from the interval of heartbeats to this.
const PAUSE_MAX: Duration = Duration::from_millis(800);

/// How long a failure keeps the volume away from this server.
const FAILURE_KEPT_FOR: Duration = Duration::from_secs(60);

/// An offer is in the heartbeats during this time after it was decided. The service ends its requests before.
pub const OFFER_STANDS: Range<Duration> = Duration::from_millis(100)..Duration::from_secs(1);

pub struct Config {
    pub pool: &'static str,
    /// Where others reach the API of this server.
    pub address: SocketAddr,
    /// Control APIs of some storage nodes, which name the others.
    pub seeds: Vec<String>,
    /// How many heartbeats another server may miss before this one replaces it.
    pub patience: u32,
    /// Otherwise it only follows the view.
    pub takes_volumes: bool,
    pub identity: IdentityPaths,
}

pub struct Standby {
    config: Config,
    holder: String,
    state: Mutex<State>,
    view: watch::Sender<View>,
    /// The last volume that this server has offered to the others, with the time of that.
    offer: watch::Sender<Option<(Offer, Instant)>>,
    has_changed: Notify,
}

#[derive(Default)]
struct State {
    reports: Reports,
    failures: BTreeMap<VolumeId, (Instant, v1::Reason)>,
    held: u32,
    is_leaving: bool,
}

impl Standby {
    /// The heartbeats continue for as long as the runtime does.
    ///
    /// # Errors
    /// The kernel gives no random numbers.
    pub fn start(config: Config) -> Result<Arc<Standby>, getrandom::Error> {
        let holder = server_name(config.pool, config.address, getrandom::u32()?);
        let standby = Arc::new(Standby {
            config,
            holder,
            state: Mutex::default(),
            view: watch::Sender::default(),
            offer: watch::Sender::default(),
            has_changed: Notify::new(),
        });
        tokio::spawn(Arc::clone(&standby).follow_nodes());
        Ok(standby)
    }

    /// The name under which this process holds volumes.
    pub fn holder(&self) -> &str {
        &self.holder
    }

    pub fn view(&self) -> watch::Receiver<View> {
        self.view.subscribe()
    }

    /// Whether a storage node has answered lately.
    pub fn is_heard(&self) -> bool {
        !self.state().reports.is_empty()
    }

    /// A failure moves the volume to another server, unless all have one. People see its reason.
    pub fn set_failure(&self, volume: VolumeId, failure: Option<v1::Reason>) {
        match failure {
            Some(reason) => self.state().failures.insert(volume, (Instant::now(), reason)),
            None => self.state().failures.remove(&volume),
        };
    }

    /// Returns when this server next offers the volume to one with fewer.
    pub async fn wait_for_offer_of(&self, volume: VolumeId) {
        let mut offers = self.offer.subscribe();
        while offers.changed().await.is_ok() && offers.borrow().as_ref().is_none_or(|(offer, _)| offer.volume != volume)
        {
        }
    }

    /// Has the volumes of this server attached to others at once. Returns when the storage nodes have heard that.
    pub async fn leave(&self) {
        self.state().is_leaving = true;
        let mut view = self.view();
        let has_left = view.wait_for(|view| !view.servers.contains(&self.holder));
        let _ = tokio::time::timeout(5 * HEARTBEAT_INTERVAL, has_left).await;
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Publishes the view, and keeps one task for each storage node.
    async fn follow_nodes(self: Arc<Standby>) {
        let mut tasks = JoinSet::new();
        let mut of_nodes = BTreeMap::<String, AbortHandle>::new();
        let mut spreading = Spreading::new(Instant::now());
        loop {
            let view = {
                let mut state = self.state();
                state.failures.retain(|_, (at, _)| at.elapsed() < FAILURE_KEPT_FOR);
                let view = state.reports.view(Instant::now());
                state.held = view.volumes.values().filter(|volume| volume.holder == self.holder).count() as u32;
                view
            };
            if let Some(offer) = spreading.on_view(Instant::now(), &view, &self.holder) {
                tracing::info!(
                    volume = view.volumes[&offer.volume].name,
                    "offering a volume to a server that has fewer"
                );
                self.offer.send_replace(Some((offer, Instant::now())));
            }
            let addresses: BTreeSet<&String> = view.api_addresses.iter().chain(&self.config.seeds).collect();
            of_nodes.extract_if(.., |address, _| !addresses.contains(address)).for_each(|(_, task)| task.abort());
            for address in addresses {
                of_nodes.entry(address.clone()).or_insert_with(|| tasks.spawn(Arc::clone(&self).beat(address.clone())));
            }
            while tasks.try_join_next().is_some() {}
            if *self.view.borrow() != view {
                self.view.send_replace(view);
            }
            let _ = tokio::time::timeout(10 * HEARTBEAT_INTERVAL, self.has_changed.notified()).await;
        }
    }

    async fn beat(self: Arc<Standby>, address: String) {
        let (mut pause, mut was_heard) = (HEARTBEAT_INTERVAL, true);
        loop {
            let mut is_heard = false;
            let Err(error) = self.beat_on_connection(&address, &mut is_heard).await;
            if is_heard || was_heard {
                tracing::warn!(address, error, "a storage node does not hear this server; trying again");
            }
            (pause, was_heard) = (if is_heard { HEARTBEAT_INTERVAL } else { PAUSE_MAX.min(2 * pause) }, false);
            tokio::time::sleep(pause).await;
        }
    }

    async fn beat_on_connection(&self, address: &str, is_heard: &mut bool) -> Result<!, String> {
        let channel = channel::connect(address, &read_tls(&self.config.identity)?, ANSWER_WITHIN).await;
        let mut node =
            PoolsClient::new(channel.map_err(|error| error.to_string())?).max_decoding_message_size(64 << 20);
        let (mut interval, mut revision) = (tokio::time::interval(HEARTBEAT_INTERVAL), 0);
        interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            interval.tick().await;
            let answer = node.stand_by(self.heartbeat(revision)).await.map_err(|status| status.to_string())?;
            let v1::StandByResponse { revision: latest, pool } = answer.into_inner();
            let has_changed = pool.is_some();
            let is_known = self.state().reports.on_answer(address, Instant::now(), pool);
            (revision, *is_heard) = (if is_known { latest } else { 0 }, true);
            if has_changed {
                self.has_changed.notify_one();
            }
        }
    }

    fn heartbeat(&self, revision: u64) -> v1::StandByRequest {
        let state = self.state();
        let offer = self.offer.borrow().clone().filter(|(_, since)| OFFER_STANDS.contains(&since.elapsed()));
        v1::StandByRequest {
            holder: self.holder.clone(),
            patience: self.config.patience,
            held: state.held,
            leaving: state.is_leaving || !self.config.takes_volumes,
            failures: state.failures.iter().map(|(volume, (_, reason))| (volume.to_string(), reason.clone())).collect(),
            revision,
            offered_volume_id: offer.as_ref().map(|(offer, _)| offer.volume.to_string()).unwrap_or_default(),
            offered_to: offer.and_then(|(offer, _)| offer.receiver).unwrap_or_default(),
        }
    }
}
