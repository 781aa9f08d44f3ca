//! Keeps the state current. Every node reports which of its volumes have changed, and those are read at once. The rest is
//! read again and again: often while a page is open, and seldom otherwise.
//!
//! A pause is several times as long as the reading before it, so a large or a busy cluster is not asked more than it can
//! answer.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::StreamExt as _;
use futures::future::join_all;
use holdfast_reasons::Reason;
use holdfast_service_names::Kind;
use holdfast_views::outage::{self, KnownNode};
use holdfast_views::service::in_time;
use holdfast_views::{Node, NodeState};
use holdfast_wire_api::cluster_client::{CallError, Client, Times};
use holdfast_wire_api::v1::node_client::NodeClient;
use holdfast_wire_api::{calls, v1};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{sleep, timeout};
use tonic::transport::Channel;

use crate::console::{Console, PLATFORM_WITHIN};
use crate::platform::Connection;
use crate::{activity, services};

/// An election takes less than a second, so a longer search is reported.
const TIMES: Times = Times { call: Duration::from_secs(10), leader: Duration::from_millis(1500) };
const RECONNECT_INTERVAL: Duration = Duration::from_secs(60);
const RETRY_AFTER: Duration = Duration::from_secs(1);
/// A node sends an empty change after fifteen seconds.
const SILENCE_MAX: Duration = Duration::from_secs(40);
/// With more changed volumes than this, all are listed.
const HINTS_MAX: usize = 32;
/// Volumes are listed after the nodes if those were read longer ago than the first time, but wait only for the second.
const NODES_FIRST_AFTER: Duration = Duration::from_secs(4);
const NODES_FIRST_WITHIN: Duration = Duration::from_secs(1);
/// Keeps the answer below a megabyte.
const PAGE_VOLUMES: u32 = 500;
/// The planned moves that are shown.
const MOVES_MAX: u32 = 50;
const SERVICES_PARALLEL_MAX: usize = 16;
/// For the counters of all agents, and for the list of a backup store.
const PLATFORM_READ_WITHIN: Duration = Duration::from_secs(60);

const NODES: Pace = Pace { viewed: (0.4, 3.0), idle: 30.0, hinted: 10.0 };
const VOLUMES: Pace = Pace { viewed: (0.4, 15.0), idle: 60.0, hinted: 20.0 };
const SINGLE_VOLUMES: Pace = Pace { viewed: (1.0, 1.0), idle: 60.0, hinted: 2.0 };
const SERVICES: Pace = Pace { viewed: (0.8, 15.0), idle: 300.0, hinted: 0.0 };
const LOADS: Pace = Pace { viewed: (2.0, 30.0), idle: 28.0, hinted: 0.0 };
const SPACE: Pace = Pace { viewed: (3.0, 30.0), idle: 57.0, hinted: 0.0 };
const BALANCE: Pace = Pace { viewed: (1.0, 60.0), idle: 3600.0, hinted: 0.0 };
const INVENTORY: Pace = Pace { viewed: (0.8, 60.0), idle: 3600.0, hinted: 0.0 };

/// The pause between two readings, in seconds.
struct Pace {
    /// The shortest and the longest while a page is open.
    viewed: (f64, f64),
    /// What is added while none is.
    idle: f64,
    /// The shortest while none is, if a node reports a change.
    hinted: f64,
}

struct Collector {
    console: Arc<Console>,
    nodes_changed: Notify,
    all_changed: Notify,
    some_changed: Notify,
    changed_volumes: Mutex<BTreeSet<String>>,
}

pub async fn run(console: Arc<Console>) -> ! {
    let [nodes_changed, all_changed, some_changed] = Default::default();
    let it =
        Arc::new(Collector { console, nodes_changed, all_changed, some_changed, changed_volumes: Mutex::default() });
    let never = &Notify::new();
    tokio::select! {
        never = it.connect() => never,
        never = it.watch_nodes() => never,
        never = it.repeat(NODES, &it.nodes_changed, || it.read_nodes()) => never,
        never = it.repeat(VOLUMES, &it.all_changed, || it.read_volumes()) => never,
        never = it.repeat(SINGLE_VOLUMES, &it.some_changed, || it.read_changed_volumes()) => never,
        never = it.repeat(SERVICES, never, || it.read_services()) => never,
        never = it.repeat(BALANCE, never, || it.read_balance()) => never,
        never = it.repeat(LOADS, never, || it.read_loads()) => never,
        never = it.repeat(INVENTORY, never, || it.read_inventory()) => never,
    }
}

impl Collector {
    async fn repeat<F: Future<Output = ()>>(&self, pace: Pace, hint: &Notify, read: impl Fn() -> F) -> ! {
        loop {
            let began = Instant::now();
            read().await;
            let took = began.elapsed();
            let due = async {
                sleep(Duration::from_secs_f64((5.0 * took.as_secs_f64()).clamp(pace.viewed.0, pace.viewed.1))).await;
                _ = timeout(Duration::from_secs_f64(pace.idle), self.console.until_viewed()).await;
            };
            let hinted = async {
                _ = timeout(Duration::from_secs_f64(pace.hinted), self.console.until_viewed()).await;
                sleep(took.clamp(Duration::from_millis(50), Duration::from_millis(500))).await;
                hint.notified().await;
            };
            tokio::select! {
                () = due => {}
                () = hinted => {}
            }
        }
    }

    async fn connect(&self) -> ! {
        loop {
            let connected = timeout(PLATFORM_WITHIN, self.console.platform.connect()).await;
            match connected.unwrap_or_else(|_| Err("the credentials of the cluster could not be read in time".into())) {
                Ok(connection) => {
                    let client = connection.client.with_times(TIMES);
                    self.console.connection.send_replace(Some(Arc::new(Connection { client, ..connection })));
                    sleep(RECONNECT_INTERVAL).await;
                }
                Err(error) => {
                    // The former connection is used for as long as it works.
                    if self.console.connection.borrow().is_none() {
                        self.console.state.send_modify(|state| state.nodes_read.on_error(error));
                    }
                    sleep(RETRY_AFTER).await;
                }
            }
        }
    }

    async fn read_nodes(&self) {
        let connection = self.console.connection().await;
        let client = &connection.client;
        self.console.state.send_modify(|state| state.nodes_read.waiting_since = Some(Instant::now()));
        let listed = client.call(|mut it| async move { it.list_nodes(v1::ListNodesRequest {}).await });
        let request = &v1::ExplainRequest { kind: v1::SubjectKind::Cluster.into(), name: String::new() };
        let explained = client.call(|mut it| async move { it.explain(request.clone()).await });
        let (listed, explained) = match tokio::try_join!(listed, explained) {
            Ok(answers) => answers,
            Err(error) => {
                self.console.state.send_modify(|state| _ = state.nodes_read.error.get_or_insert(error.to_string()));
                let error = self.explain(&connection, &error).await;
                return self.console.state.send_modify(|state| state.nodes_read.on_error(error));
            }
        };
        let nodes: Vec<Node> = listed.nodes.iter().map(Into::into).collect();
        let outages = timeout(RETRY_AFTER, outages(client, &nodes)).await.ok().flatten().unwrap_or_default();
        self.console.state.send_modify(|state| {
            let reasons = explained.reasons.iter().map(Into::into).collect();
            if state.on_nodes(Instant::now(), nodes, reasons, &outages) || state.volumes_read.error.is_some() {
                self.all_changed.notify_one();
            }
            activity::note_progress(state, &self.console.inventory.borrow(), Instant::now());
        });
    }

    async fn explain(&self, connection: &Connection, error: &CallError) -> String {
        if !matches!(error, CallError::NoLeader { .. }) {
            return error.to_string();
        }
        let known = |node: &Node| KnownNode { id: node.id.clone(), name: node.name.clone(), api: node.api.clone() };
        let nodes: Vec<KnownNode> = self.console.state.borrow().nodes.iter().filter(is_member).map(known).collect();
        if nodes.is_empty() {
            return outage::explain(&connection.client, &connection.endpoints, &connection.nodes, error).await;
        }
        let api: Vec<String> = nodes.iter().map(|node| node.api.clone()).collect();
        outage::explain(&connection.client, &api, &nodes, error).await
    }

    async fn read_volumes(&self) {
        // The first page after a quiet time waits for the nodes, whose reading would queue behind this one at the leader.
        let mut state = self.console.state.subscribe();
        let has_nodes = state.wait_for(|state| state.nodes_read.is_recent(Instant::now(), NODES_FIRST_AFTER));
        drop(timeout(NODES_FIRST_WITHIN, has_nodes).await);
        let (client, began) = (self.console.client().await, Instant::now());
        let mut request = v1::ListVolumesRequest { after: String::new(), limit: PAGE_VOLUMES, with_replicas: true };
        loop {
            let (requested_at, asked) = (Instant::now(), &request);
            let page = match client.call(|mut it| async move { it.list_volumes(asked.clone()).await }).await {
                Ok(page) => page,
                Err(error) => return self.console.state.send_modify(|it| it.volumes_read.on_error(error.to_string())),
            };
            self.console.state.send_modify(|state| {
                page.volumes.iter().for_each(|volume| state.on_volume(requested_at, volume.into()));
                if page.next.is_empty() {
                    state.on_volumes_listed(began, Instant::now());
                }
            });
            if page.next.is_empty() {
                return;
            }
            request.after = page.next;
        }
    }

    async fn read_changed_volumes(&self) {
        let client = &self.console.client().await;
        let ids = std::mem::take(&mut *self.changed_volumes.lock());
        let read = |id: String| async move {
            let (requested_at, request) = (Instant::now(), &v1::GetVolumeRequest { volume: id });
            match client.call(|mut it| async move { it.get_volume(request.clone()).await }).await {
                Ok(v1::GetVolumeResponse { volume: Some(volume) }) => {
                    self.console.state.send_modify(|state| state.on_volume(requested_at, (&volume).into()));
                }
                Err(error) if error.reason() == Some(Reason::UnknownVolume) => {
                    self.console.state.send_modify(|state| drop(state.volumes.remove(&request.volume)));
                }
                Ok(_) | Err(_) => self.all_changed.notify_one(),
            }
        };
        join_all(ids.into_iter().map(read)).await;
    }

    async fn read_services(&self) {
        let client = &self.console.client().await;
        let volumes: Vec<(Kind, v1::Volume)> = {
            let state = self.console.state.borrow();
            let volumes = state.volumes.values().map(|entry| &entry.volume);
            volumes.filter_map(|volume| Some((services::served_kind(volume)?, services::held(volume)))).collect()
        };
        let read = |(kind, volume): (Kind, v1::Volume)| async move {
            let service = in_time(services::read(client, kind, &volume)).await;
            (volume.volume_id, service)
        };
        let read = futures::stream::iter(volumes).map(read).buffer_unordered(SERVICES_PARALLEL_MAX).collect().await;
        self.console.state.send_modify(|state| {
            state.services = read;
            state.services_read.on_answer(Instant::now());
        });
    }

    async fn read_balance(&self) {
        // The reading of the nodes reports a cluster that does not answer.
        let plan = calls::balance_plan(&self.console.client().await, MOVES_MAX).await.ok();
        self.console.state.send_modify(|state| state.balance = plan.map(Into::into));
    }

    async fn read_inventory(&self) {
        if timeout(PLATFORM_READ_WITHIN, self.console.platform.refresh_inventory()).await.is_ok() {
            self.console.state.send_modify(|state| state.inventory_read.on_answer(Instant::now()));
        }
    }

    async fn read_loads(&self) {
        let servers =
            self.console.state.borrow().volumes.values().filter_map(|it| services::server_of(&it.volume)).collect();
        let readings = timeout(PLATFORM_READ_WITHIN, self.console.platform.read_counters(&servers)).await;
        self.console.state.send_modify(|state| state.loads.note(Instant::now(), readings.unwrap_or_default()));
    }

    /// Keeps one watch for each node.
    async fn watch_nodes(self: &Arc<Self>) -> ! {
        let (mut tasks, mut watches) = (JoinSet::new(), BTreeMap::<String, AbortHandle>::new());
        let mut changes = self.console.state.subscribe();
        loop {
            let addresses: BTreeSet<String> =
                changes.borrow_and_update().nodes.iter().filter(is_member).map(|it| it.api.clone()).collect();
            watches.extract_if(.., |address, _| !addresses.contains(address)).for_each(|(_, watch)| watch.abort());
            while tasks.try_join_next().is_some() {}
            for address in addresses {
                watches.entry(address.clone()).or_insert_with(|| tasks.spawn(Arc::clone(self).watch(address)));
            }
            sleep(RETRY_AFTER).await;
            changes.changed().await.expect("the console has the sender");
        }
    }

    async fn watch(self: Arc<Self>, address: String) {
        let mut heard = v1::WatchRequest::default();
        loop {
            if let Ok(mut node) = self.console.client().await.node(&address).await
                && let Ok(stream) = node.watch(heard).await
            {
                let mut stream = stream.into_inner();
                let changes = async {
                    while let Ok(Ok(Some(change))) = timeout(SILENCE_MAX, stream.message()).await {
                        heard = v1::WatchRequest { life: change.life, revision: change.revision };
                        self.on_change(change);
                    }
                };
                let no_hint = Notify::new();
                tokio::select! {
                    () = changes => {}
                    never = self.repeat(SPACE, &no_hint, || self.read_space(&address, node.clone())) => never,
                }
                // The node may have ended.
                self.nodes_changed.notify_one();
            }
            sleep(if self.console.is_viewed() { RETRY_AFTER } else { 10 * RETRY_AFTER }).await;
        }
    }

    /// The next reading of the nodes shows it.
    async fn read_space(&self, address: &str, mut node: NodeClient<Channel>) {
        let Ok(status) = node.status(v1::StatusRequest {}).await else { return };
        let free = |disk: v1::DiskStatus| {
            (disk.disk_id, disk.capacity_bytes.saturating_sub(disk.used_bytes).saturating_sub(disk.reserved_bytes))
        };
        let disks = status.into_inner().disks.into_iter().filter(|disk| disk.state() == v1::DiskState::Formatted);
        self.console.state.send_if_modified(|state| {
            state.free_bytes.insert(address.to_owned(), disks.map(free).collect());
            false
        });
    }

    fn on_change(&self, change: v1::WatchResponse) {
        if change.cluster {
            self.nodes_changed.notify_one();
        }
        let mut changed = self.changed_volumes.lock();
        changed.extend(change.volume_ids);
        if change.all || changed.len() > HINTS_MAX {
            changed.clear();
            self.all_changed.notify_one();
        } else if !changed.is_empty() {
            self.some_changed.notify_one();
        }
    }
}

fn is_member(node: &&Node) -> bool {
    node.state != NodeState::Removed
}

/// For how long the leader of the metadata plane has not been connected to nodes, by their names.
async fn outages(client: &Client, nodes: &[Node]) -> Option<BTreeMap<String, Duration>> {
    nodes.iter().filter(is_member).find(|node| !node.connected)?;
    let mut leader = client.node(&nodes.iter().find(|node| node.metadata_leader)?.api).await.ok()?;
    let peers = leader.status(v1::StatusRequest {}).await.ok()?.into_inner().peers;
    let name = |id: &str| nodes.iter().find(|node| node.id == id).map(|node| node.name.clone());
    let lost = peers.iter().filter(|peer| !peer.connected);
    Some(lost.filter_map(|peer| Some((name(&peer.node_id)?, Duration::from_nanos(peer.lasts_ns)))).collect())
}
