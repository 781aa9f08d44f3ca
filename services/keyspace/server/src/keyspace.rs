//! [`Keyspace`]: one keyspace while this server has it open. Its limits keep its clients from starving those of others.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::{Duration, Instant};

use holdfast_attach_handle::Handle;
use holdfast_daemon_standby::View;
use holdfast_keyspace_engine::{Deadlines, Memory, ReadCache, State, StreamId, Watchers};
use holdfast_service_index::Index;
use holdfast_service_metrics::Requests;
use holdfast_service_names::{KEYSPACE_POOL, keyspace_quota_bytes, server_address};
use holdfast_service_server::Attached;
use holdfast_types::id::VolumeId;
use holdfast_wire_api::v1;
use holdfast_wire_etcd::Error;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, Semaphore, watch};

use crate::budget::{Charge, Priority};
use crate::connections::Connections;
use crate::gauge::Gauge;
use crate::greeting::address_bytes;
use crate::last_events::LastEvents;
use crate::resources::Resources;
use crate::settings::Settings;

/// Reads that run at once. Each blocks a thread while it waits for a page.
const SHORT_READS_MAX: usize = 8;
const LONG_READS_MAX: usize = 2;
/// When memory is short, a longer journal gets its checkpoint at once.
const SHORT_JOURNAL_BYTES_MAX: usize = 1 << 20;
/// Time for clients and other servers to learn that they must send no further calls.
pub(crate) const NOTICED_WITHIN: Duration = Duration::from_millis(50);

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
    pub last_events: LastEvents,
    /// Locked by the one transaction that runs.
    pub memory: tokio::sync::Mutex<Memory>,
    pub deadlines: Deadlines,
    pub has_leases: Notify,
    /// The durable state, as of the last change of the compaction.
    pub compaction: watch::Sender<State>,
    pub short_reads: Arc<Semaphore>,
    pub long_reads: Semaphore,
    /// So that the long reads of clients delay no watcher, and no renewal.
    pub long_event_reads: Semaphore,
    pub renewals: Semaphore,
    /// One permit each.
    pub hashing: Arc<Semaphore>,
    pub exporting: Arc<Semaphore>,
    pub administration: Semaphore,
    pub connections: Arc<Connections>,
    pub calls: Gauge,
    /// The calls that are no streams and do not wait for a lock.
    pub short_calls: Gauge,
    pub resources: Resources,
    pub leases_charge: Mutex<Charge>,
    /// For the journal and the read cache.
    index_charge: Mutex<Charge>,
    pub requests: Requests,
    pub calls_total: AtomicU64,
    pub alarm: Mutex<Alarm>,
    hub: Mutex<Hub>,
    failure: watch::Sender<Option<String>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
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
    charge: Charge,
}

impl Keyspace {
    pub fn new(
        attached: &Attached<'_, Keyspace>,
        index: Index,
        resources: &Resources,
        connections: Arc<Connections>,
    ) -> Keyspace {
        let memory = Memory::default();
        Keyspace {
            id: attached.route.id,
            port: attached.volume.port as u16,
            own_address: attached.server.config.listen.ip(),
            pool: attached.server.standby.view(),
            phase: watch::Sender::new(Phase::Open),
            settings: watch::Sender::new(None),
            handle: Arc::clone(&attached.handle),
            index,
            read_cache: Arc::default(),
            last_events: LastEvents::default(),
            deadlines: memory.deadlines.clone(),
            memory: memory.into(),
            has_leases: Notify::new(),
            compaction: Default::default(),
            short_reads: Arc::new(Semaphore::new(SHORT_READS_MAX)),
            long_reads: Semaphore::new(LONG_READS_MAX),
            long_event_reads: Semaphore::new(LONG_READS_MAX),
            renewals: Semaphore::new(SHORT_READS_MAX),
            hashing: Arc::new(Semaphore::new(1)),
            exporting: Arc::new(Semaphore::new(1)),
            administration: Semaphore::new(1),
            connections,
            calls: Gauge::default(),
            short_calls: Gauge::default(),
            resources: resources.clone(),
            leases_charge: Mutex::new(resources.memory.charge(0)),
            index_charge: Mutex::new(resources.memory.charge(0)),
            requests: Requests::default(),
            calls_total: AtomicU64::new(0),
            alarm: Mutex::default(),
            hub: Mutex::new(Hub {
                watchers: Watchers::new(0),
                wakers: BTreeMap::new(),
                charge: resources.memory.charge(0),
            }),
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

    /// Charges what the journal and the read cache have now. Returns whether that is much.
    pub fn count_memory(&self) -> bool {
        let journal_bytes = self.index.memory_bytes();
        let bytes = journal_bytes + self.read_cache.memory_bytes();
        self.index_charge.lock().set(bytes);
        if journal_bytes > SHORT_JOURNAL_BYTES_MAX && !self.resources.memory.has_room(0, Priority::LongRequest) {
            self.index.request_checkpoint();
        }
        bytes > SHORT_JOURNAL_BYTES_MAX
    }

    /// Fails while even a short change has to wait for a checkpoint.
    pub fn check_journal_memory(&self) -> Result<(), Error> {
        if self.resources.memory.has_room(0, Priority::High) || self.index.memory_bytes() <= SHORT_JOURNAL_BYTES_MAX {
            return Ok(());
        }
        Err(Error::NoMemory)
    }

    pub async fn wait_for_phase(&self, phase: Phase) {
        let _ = self.phase.subscribe().wait_for(|present| *present >= phase).await;
    }

    /// Waits until the connections have to end that began under these settings.
    pub async fn wait_for_revocation_of(&self, settings: &Settings) {
        let mut later = self.settings.subscribe();
        let _ = later.wait_for(|later| later.as_ref().is_some_and(|later| !later.admits_like(settings))).await;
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

    /// Closes it once its short calls have ended, so that no write has an unknown fate.
    pub async fn drain(&self, within: Duration) {
        self.phase.send_if_modified(|phase| {
            *phase == Phase::Open && std::mem::replace(phase, Phase::Draining) == Phase::Open
        });
        let drained = async {
            tokio::time::sleep(NOTICED_WITHIN).await;
            while self.short_calls.get() > 0 {
                tokio::time::sleep(NOTICED_WITHIN / 10).await;
            }
        };
        let _ = tokio::time::timeout(within, drained).await;
        self.phase.send_replace(Phase::Closed);
    }
}

impl Hub {
    /// After watchers were added or removed.
    pub fn count_memory(&mut self) {
        self.charge.set(self.watchers.memory_bytes());
    }
}

pub(crate) fn members_in(pool: &View) -> impl Iterator<Item = IpAddr> {
    pool.servers.iter().filter_map(|holder| Some(server_address(KEYSPACE_POOL, holder)?.ip()))
}

/// The identifier of a member follows from its address, so it outlasts a restart.
pub(crate) fn member_id(address: IpAddr) -> u64 {
    folded(u128::from_be_bytes(address_bytes(address)))
}

/// Never zero, which means "none" to clients.
pub(crate) fn folded(id: u128) -> u64 {
    ((id >> 64) as u64 ^ id as u64).max(1)
}
