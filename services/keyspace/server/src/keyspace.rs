//! [`Keyspace`]: one keyspace while this server has it open. Its limits keep its clients from starving those of others.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::{Duration, Instant};

use holdfast_attach_handle::Handle;
use holdfast_daemon_standby::View;
use holdfast_keyspace_engine::{Memory, ReadCache, State, StreamId, Watchers};
use holdfast_service_index::Index;
use holdfast_service_metrics::Requests;
use holdfast_service_names::{KEYSPACE_POOL, keyspace_quota_bytes, server_address};
use holdfast_types::id::VolumeId;
use holdfast_wire_api::v1;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, Semaphore, watch};

use crate::budget::Budget;
use crate::resources::{KEYSPACE_BYTES_MIN, Resources};
use crate::settings::Settings;

/// Reads that run at once. Each blocks a thread while it waits for a page.
const SHORT_READS_MAX: usize = 8;
const LONG_READS_MAX: usize = 2;
/// Time for a client to learn that its connection takes no further calls.
const NOTICED_WITHIN: Duration = Duration::from_millis(50);

pub(crate) struct Keyspace {
    pub id: VolumeId,
    pub port: u16,
    pub own_address: IpAddr,
    pub pool: watch::Receiver<View>,
    pub phase: watch::Sender<Phase>,
    /// There before any client is.
    pub settings: watch::Sender<Option<Arc<Settings>>>,
    pub handle: Arc<Handle>,
    pub index: Index,
    pub read_cache: Arc<ReadCache>,
    /// Locked by the one transaction that runs.
    pub memory: tokio::sync::Mutex<Memory>,
    pub has_leases: Notify,
    /// The durable state, as of the last change of the compaction.
    pub compaction: watch::Sender<State>,
    pub short_reads: Semaphore,
    pub long_reads: Semaphore,
    /// So that the long reads of clients delay no watcher.
    pub long_event_reads: Semaphore,
    /// One permit each.
    pub parsing: Arc<Semaphore>,
    pub hashing: Arc<Semaphore>,
    pub exporting: Arc<Semaphore>,
    pub administration: Semaphore,
    pub connections: Budget,
    pub calls: Budget,
    /// The calls that are no streams and do not wait for a lock.
    pub short_calls: Budget,
    pub request_bytes: Budget,
    pub response_bytes: Budget,
    pub requests: Requests,
    pub calls_total: AtomicU64,
    pub refused_connections_total: AtomicU64,
    pub alarm: Mutex<Alarm>,
    hub: Mutex<Hub>,
    failure: watch::Sender<Option<String>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    Open,
    Draining,
    Closed,
}

/// What clients have done with etcd's alarm NOSPACE.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Alarm {
    #[default]
    Armed,
    /// A client has found it in the list of alarms at this time.
    Listed(Instant),
    /// Until the next request is refused for lack of space, as in etcd.
    Disarmed,
}

pub(crate) struct Hub {
    pub watchers: Watchers,
    pub wakers: BTreeMap<StreamId, Arc<Notify>>,
}

impl Keyspace {
    pub fn new(
        id: VolumeId,
        volume: &v1::PoolVolume,
        handle: Arc<Handle>,
        index: Index,
        pool: watch::Receiver<View>,
        own_address: IpAddr,
        resources: &Resources,
    ) -> Keyspace {
        Keyspace {
            id,
            port: volume.port as u16,
            own_address,
            pool,
            phase: watch::Sender::new(Phase::Open),
            settings: watch::Sender::new(None),
            handle,
            index,
            read_cache: Arc::default(),
            memory: Default::default(),
            has_leases: Notify::new(),
            compaction: Default::default(),
            short_reads: Semaphore::new(SHORT_READS_MAX),
            long_reads: Semaphore::new(LONG_READS_MAX),
            long_event_reads: Semaphore::new(LONG_READS_MAX),
            parsing: Arc::new(Semaphore::new(1)),
            hashing: Arc::new(Semaphore::new(1)),
            exporting: Arc::new(Semaphore::new(1)),
            administration: Semaphore::new(1),
            connections: Budget::new(8192),
            calls: Budget::new(65_536),
            short_calls: Budget::new(65_536),
            request_bytes: resources.request_bytes.part(KEYSPACE_BYTES_MIN),
            response_bytes: resources.response_bytes.part(KEYSPACE_BYTES_MIN),
            requests: Requests::default(),
            calls_total: AtomicU64::new(0),
            refused_connections_total: AtomicU64::new(0),
            alarm: Mutex::default(),
            hub: Mutex::new(Hub { watchers: Watchers::new(0), wakers: BTreeMap::new() }),
            failure: watch::Sender::new(None),
        }
    }

    pub fn quota_bytes(&self) -> u64 {
        // An idle handle learns of a new size only with its next request.
        let reported = self.pool.borrow().volumes.get(&self.id).map_or(0, |volume| volume.size_bytes);
        keyspace_quota_bytes(self.handle.size().max(reported))
    }

    pub fn are_disks_full(&self) -> bool {
        self.pool.borrow().volumes.get(&self.id).is_some_and(|volume| volume.disks_full)
    }

    pub fn settings(&self) -> Arc<Settings> {
        self.settings.borrow().clone().expect("the settings are loaded before the keyspace is served")
    }

    pub fn hub(&self) -> MutexGuard<'_, Hub> {
        self.hub.lock()
    }

    /// The addresses of the servers of the pool.
    pub fn members(&self) -> BTreeSet<IpAddr> {
        members_in(&self.pool.borrow()).chain([self.own_address]).collect()
    }

    /// Where this member accepts the clients.
    pub fn url_of(&self, member: IpAddr) -> String {
        let scheme = if self.settings().values.tls() == v1::KeyspaceTls::None { "http" } else { "https" };
        format!("{scheme}://{}", std::net::SocketAddr::new(member, self.port))
    }

    /// Has the keyspace opened again.
    pub fn fail(&self, cause: &str) {
        self.failure.send_replace(Some(cause.to_owned()));
    }

    pub async fn failure(&self) -> String {
        self.failure
            .subscribe()
            .wait_for(Option::is_some)
            .await
            .ok()
            .and_then(|cause| cause.clone())
            .unwrap_or_default()
    }

    /// Closes the connections once their short calls have ended, so that no write has an unknown fate.
    pub async fn drain(&self, within: Duration) {
        self.phase.send_if_modified(|phase| {
            *phase == Phase::Open && std::mem::replace(phase, Phase::Draining) == Phase::Open
        });
        let drained = async {
            tokio::time::sleep(NOTICED_WITHIN).await;
            while self.short_calls.used() > 0 {
                tokio::time::sleep(NOTICED_WITHIN / 10).await;
            }
        };
        let _ = tokio::time::timeout(within, drained).await;
        self.phase.send_replace(Phase::Closed);
    }
}

pub(crate) fn members_in(pool: &View) -> impl Iterator<Item = IpAddr> {
    pool.servers.iter().filter_map(|holder| Some(server_address(KEYSPACE_POOL, holder)?.ip()))
}

/// The identifier of a member follows from its address, so it outlasts a restart.
pub(crate) fn member_id(address: IpAddr) -> u64 {
    folded(match address {
        IpAddr::V4(address) => address.to_ipv6_mapped().to_bits(),
        IpAddr::V6(address) => address.to_bits(),
    })
}

/// Never zero, which means "none" to clients.
pub(crate) fn folded(id: u128) -> u64 {
    ((id >> 64) as u64 ^ id as u64).max(1)
}
