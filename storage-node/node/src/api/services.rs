//! [`Services`]: access to the data thread and to other nodes, for all calls of the control API.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use holdfast_reasons::Reason;
use holdfast_storage_node_metadata::load::Loads;
use holdfast_storage_node_metadata::{Catalogue, Command};
use holdfast_storage_node_shard::{AdminError, AdminReply, AdminRequest};
use holdfast_types::id::{DiskId, NodeId, ReplicaId, VolumeId};
use holdfast_wire_api::channel;
use holdfast_wire_api::refusal::{self, LeaderHint};
use holdfast_wire_transport::TlsConfigs;
use tokio::sync::{Semaphore, watch};
use tonic::transport::Channel;
use tonic::{Code, Status};

use super::convert;
use super::duplicates::Duplicates;
use super::inventory::Inventory;
use super::pool_table::Pools;
use super::silent_peers::SilentPeers;
use super::space::Filling;
use crate::addresses::Address;
use crate::config::Config;
use crate::control::{Answer, Call};
use crate::devices;
use crate::event_loop::Control;
use crate::peers::Link;

/// How long the data thread may take to answer; a longer wait means that the disk hangs or the quorum is lost.
const ANSWER_WITHIN: Duration = Duration::from_secs(10);
/// How long another node may take to report its state.
pub(super) const PEER_WITHIN: Duration = Duration::from_secs(2);
/// How long another node may take for a change, such as a snapshot. It is longer than that node waits itself: for its
/// data thread, and then for [`PEER_WITHIN`].
pub(super) const PEER_CHANGE_WITHIN: Duration = Duration::from_secs(15);
/// How often requests that wait check again.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How many clients can watch a node; each one costs a connection.
pub(super) const WATCHERS_MAX: usize = 32;
/// Each takes a core.
const PLANNERS_MAX: usize = 2;

/// What the services of the control API share.
pub(super) struct Services {
    pub config: Arc<Config>,
    pub control: Control,
    tls: watch::Receiver<TlsConfigs>,
    channels: Mutex<Channels>,
    /// The revision of the catalogue that was last hashed, and its hash.
    pub state_hash: tokio::sync::Mutex<Option<(u64, u64)>>,
    /// One permit for each `watch` that may still begin.
    pub watchers: Arc<Semaphore>,
    /// One permit for each search of [`Services::plan`] that may still begin.
    planners: Arc<Semaphore>,
    /// Held while a part of a policy or of the balancer's settings changes, because a command replaces all parts.
    pub editing: tokio::sync::Mutex<()>,
    /// Held while a member registers, so that the settings of an earlier answer cannot replace those of a later one.
    pub registering: tokio::sync::Mutex<()>,
    pub node: NodeId,
    pub started: Instant,
    /// The class of each device of the configuration.
    pub disk_classes: Vec<devices::DiskClass>,
    /// The result of the last scan of devices.
    pub inventory: watch::Sender<Inventory>,
    /// Disks that the catalogue counts on and that this process has not found, as of the last registration.
    pub missing: watch::Sender<Vec<String>>,
    pub duplicates: Duplicates,
    pub silent_peers: SilentPeers,
    pub pools: Pools,
    /// How fast each disk fills; each registration adds a sample.
    filling: Mutex<BTreeMap<DiskId, Filling>>,
}

/// Open channels to other nodes by address. They are kept because a handshake costs more than many calls.
struct Channels {
    /// The credentials that the channels were opened with. When they change, all channels are opened again.
    tls: watch::Receiver<TlsConfigs>,
    open: BTreeMap<String, Channel>,
}

impl Services {
    pub fn new(config: Arc<Config>, control: Control, node: NodeId, tls: watch::Receiver<TlsConfigs>) -> Services {
        Services {
            disk_classes: devices::classes(&config),
            config,
            control,
            tls: tls.clone(),
            channels: Mutex::new(Channels { tls, open: BTreeMap::new() }),
            state_hash: None.into(),
            watchers: Arc::new(Semaphore::new(WATCHERS_MAX)),
            planners: Arc::new(Semaphore::new(PLANNERS_MAX)),
            editing: ().into(),
            registering: ().into(),
            node,
            started: Instant::now(),
            inventory: watch::Sender::default(),
            missing: watch::Sender::default(),
            duplicates: Duplicates::default(),
            silent_peers: SilentPeers::default(),
            pools: Pools::default(),
            filling: Mutex::default(),
        }
    }

    /// Asks the data thread; a refusal becomes a status. The time in which it formats the disks does not count, except
    /// for requests to a group: other nodes can answer those.
    pub async fn call(&self, call: Call) -> Result<Answer, Status> {
        let not_ready = |message: &str| refusal::refuse(Code::FailedPrecondition, Reason::NotReady, message);
        let is_for_group = matches!(call, Call::Shard(_));
        if is_for_group && self.control.is_formatting() {
            return Err(not_ready("the node is formatting its disk"));
        }
        let was_formatting = || self.control.formatting_until().is_some_and(|until| until.elapsed() < ANSWER_WITHIN);
        let mut answer = pin!(self.control.call(call));
        loop {
            match tokio::time::timeout(ANSWER_WITHIN, &mut answer).await {
                Ok(Answer::Refused(reason)) => return Err(not_ready(&reason)),
                Ok(answer) => return Ok(answer),
                Err(_) if !is_for_group && was_formatting() => {}
                Err(_) => {
                    let message = "no answer within ten seconds: the metadata plane has no quorum, or the disk hangs";
                    return Err(refusal::refuse(Code::DeadlineExceeded, Reason::NoAnswer, message));
                }
            }
        }
    }

    pub async fn admin(&self, request: AdminRequest) -> Result<AdminReply, Status> {
        let what = if request.volume().is_some() { "the volume" } else { "the metadata plane" };
        let mut answer = self.call(Call::Shard(request.clone())).await?;
        // The leader is on another disk of this node, which gets the request now.
        if matches!(&answer, Answer::Shard(AdminReply::Failed(AdminError::NotLeader { leader })) if *leader == Some(self.node))
        {
            answer = self.call(Call::Shard(request)).await?;
        }
        match answer {
            Answer::Shard(AdminReply::Failed(AdminError::NotLeader { leader })) => {
                Err(refusal::not_leader(what, self.hint(leader).await.as_ref()))
            }
            Answer::Shard(AdminReply::Failed(error)) => Err(convert::failed(&error)),
            Answer::Shard(reply) => Ok(reply),
            answer => Err(Status::internal(format!("unexpected answer: {answer:?}"))),
        }
    }

    /// Changes the catalogue. Returns whether the change had an effect.
    pub async fn change(&self, command: Command) -> Result<bool, Status> {
        convert::changed(self.admin(AdminRequest::Change(command)).await?)
    }

    async fn hint(&self, leader: Option<NodeId>) -> Option<LeaderHint> {
        let node = leader?;
        // Members of the metadata group know the addresses from the log they applied, other nodes from their last
        // registration.
        let api_address = self.addresses().await.remove(&node)?.api;
        Some(LeaderHint { node_id: node.to_string(), api_address })
    }

    /// The last known addresses of the nodes; empty while this node belongs to no cluster.
    pub async fn addresses(&self) -> BTreeMap<NodeId, Address> {
        match self.call(Call::Addresses).await {
            Ok(Answer::Addresses(addresses)) => addresses,
            _ => BTreeMap::new(),
        }
    }

    /// The state of the connections to the other nodes; empty while this node belongs to no cluster.
    pub async fn links(&self) -> BTreeMap<NodeId, Link> {
        match self.call(Call::Links).await {
            Ok(Answer::Links(links)) => links,
            _ => BTreeMap::new(),
        }
    }

    /// The hosts whose agents are connected to this node.
    pub async fn holders(&self) -> Result<BTreeSet<String>, Status> {
        match self.call(Call::Holders).await? {
            Answer::Holders(holders) => Ok(holders),
            answer => Err(Status::internal(format!("unexpected answer: {answer:?}"))),
        }
    }

    pub async fn catalogue(&self) -> Result<Arc<Catalogue>, Status> {
        match self.admin(AdminRequest::Catalogue).await? {
            AdminReply::Catalogue(catalogue) => Ok(catalogue),
            reply => Err(Status::internal(format!("unexpected answer: {reply:?}"))),
        }
    }

    /// What the metadata leader has surveyed.
    pub async fn loads(&self) -> Result<Arc<Loads>, Status> {
        match self.admin(AdminRequest::Loads).await? {
            AdminReply::Loads(loads) => Ok(loads),
            reply => Err(Status::internal(format!("unexpected answer: {reply:?}"))),
        }
    }

    /// Runs a search over all volumes on another thread, so that this one goes on answering.
    pub async fn plan<T: Send + 'static>(
        &self,
        search: impl FnOnce(&Catalogue, &Loads) -> T + Send + 'static,
    ) -> Result<T, Status> {
        let turn = Arc::clone(&self.planners).acquire_owned().await.expect("it is never closed");
        let loads = self.loads().await?;
        let catalogue = self.catalogue().await?;
        let searching = tokio::task::spawn_blocking(move || {
            let _turn = turn;
            search(&catalogue, &loads)
        });
        searching.await.map_err(|error| Status::internal(format!("the search has failed: {error}")))
    }

    /// Adds a sample of how much of a disk is in use.
    pub fn note_filling(&self, disk: DiskId, taken: u64, total: u64) {
        let mut filling = self.filling.lock().expect("no holder panics");
        filling.entry(disk).or_default().note(Instant::now(), taken, total);
    }

    /// Time until the disk is full if it continues to fill at the present rate.
    pub fn until_full(&self, disk: DiskId) -> Option<Duration> {
        self.filling.lock().expect("no holder panics").get(&disk)?.until_full()
    }

    /// The credentials for new connections.
    pub fn tls(&self) -> TlsConfigs {
        self.tls.borrow().clone()
    }

    /// A channel to another node's control API. The channel reconnects automatically, and limits each call to
    /// [`PEER_CHANGE_WITHIN`].
    pub async fn peer(&self, address: &str) -> Result<Channel, Status> {
        let tls = {
            let mut channels = self.channels.lock().expect("no holder panics");
            if channels.tls.has_changed().unwrap_or(false) {
                channels.open.clear();
            }
            if let Some(channel) = channels.open.get(address) {
                return Ok(channel.clone());
            }
            channels.tls.borrow_and_update().clone()
        };
        let channel = channel::connect(address, &tls, PEER_CHANGE_WITHIN).await;
        let channel = channel.map_err(|error| Status::unavailable(error.to_string()))?;
        let mut channels = self.channels.lock().expect("no holder panics");
        if !channels.tls.has_changed().unwrap_or(false) {
            channels.open.insert(address.to_owned(), channel.clone());
        }
        Ok(channel)
    }
}

pub(super) fn random_id() -> Result<[u8; 16], Status> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).map_err(|error| Status::internal(format!("failed to get random numbers: {error}")))?;
    Ok(bytes)
}

pub(super) fn new_volume_id() -> Result<VolumeId, Status> {
    VolumeId::from_bytes(random_id()?).ok_or_else(|| Status::internal("the random identifier is all zeroes"))
}

pub(super) fn new_replica_id() -> Result<ReplicaId, Status> {
    ReplicaId::from_bytes(random_id()?).ok_or_else(|| Status::internal("the random identifier is all zeroes"))
}
