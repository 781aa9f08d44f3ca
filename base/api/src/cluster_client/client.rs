//! [`Client`]: a client of the control API of one cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::v1::balancer_client::BalancerClient;
use crate::v1::cluster_client::ClusterClient;
use crate::v1::node_client::NodeClient;
use crate::{channel, refusal, v1};
use holdfast_reasons::Reason;
use holdfast_wire_transport::{PeerRole, TlsConfigs};
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tonic::transport::Channel;
use tonic::{Response, Status};

use super::error::{CallError, explain_unknown_method, is_worth_another_try, message, unreachable};

/// The next node is tried beside one that has not accepted a connection within this time.
const CONNECT_NEXT_AFTER: Duration = Duration::from_millis(500);
/// Pause between two rounds over all nodes if none of them is the leader. An election takes several hundred
/// milliseconds.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Timeouts of calls.
#[derive(Clone, Copy, Debug)]
pub struct Times {
    /// Timeout of one call at one node, including the handshake.
    pub call: Duration,
    /// Timeout for finding the leader. The first attempt at each node does not count, so that a node that is busy does
    /// not use up the time of the others. A call that the leader has begun to answer may take longer.
    pub leader: Duration,
}

impl Default for Times {
    /// Creating a volume waits for its replicas, for up to thirty seconds. Elections take a few seconds at most.
    fn default() -> Times {
        Times { call: Duration::from_secs(40), leader: Duration::from_secs(10) }
    }
}

/// A client of one cluster. It is cheap to clone, and clones share the last known leader. After certificates are
/// replaced, create a new client.
#[derive(Clone)]
pub struct Client {
    endpoints: Arc<[String]>,
    connections: Connections,
    times: Times,
    /// Connection to the last known leader of the metadata plane, which is tried first.
    last_leader: Arc<Mutex<Option<Channel>>>,
}

/// How the client connects to nodes.
#[derive(Clone)]
enum Connections {
    /// To each node at its own address.
    Tls(TlsConfigs),
    /// All nodes over one connection.
    Shared(Channel),
}

/// The result of one attempt at one node.
enum Attempt<T> {
    Done(T),
    /// The node cannot answer, so another one must be tried. `hint` is the address of the leader, if this node named
    /// it.
    Elsewhere {
        hint: Option<String>,
        status: Status,
    },
    Failed(CallError),
}

/// The time of one search for a leader.
struct Search {
    until: Instant,
    /// How long the last attempt at each address took.
    durations: BTreeMap<String, Duration>,
}

impl Client {
    /// `endpoints` are control API addresses, `host:port`, of some nodes of the cluster. With several, the client works
    /// even if the first one is down.
    pub fn new(endpoints: Vec<String>, tls: TlsConfigs) -> Client {
        Client {
            endpoints: endpoints.into(),
            connections: Connections::Tls(tls),
            times: Times::default(),
            last_leader: Arc::default(),
        }
    }

    /// Creates a client that sends all calls over one connection, whatever the address of a node: that of a proxy or of
    /// a simulation.
    pub fn over(connection: Channel) -> Client {
        Client {
            endpoints: vec!["127.0.0.1:1".to_owned()].into(),
            connections: Connections::Shared(connection),
            times: Times::default(),
            last_leader: Arc::default(),
        }
    }

    #[must_use]
    pub fn with_times(mut self, times: Times) -> Client {
        self.times = times;
        self
    }

    pub fn times(&self) -> Times {
        self.times
    }

    /// Connects to the service `Node` of the node at this address.
    ///
    /// # Errors
    /// The node is unreachable, or one end rejects the certificate of the other.
    pub async fn node(&self, address: &str) -> Result<NodeClient<Channel>, CallError> {
        match self.connect(address).await {
            Ok(channel) => Ok(NodeClient::new(channel)),
            Err(error) if channel::is_certificate_refused(&error) => Err(CallError::CertificateRefused {
                what: address.to_owned(),
                last: unreachable(address, &error).to_string(),
            }),
            Err(error) => Err(unreachable(address, &error)),
        }
    }

    /// Connects to a process of this cluster that is no storage node; see [`channel::connect_to_role`].
    ///
    /// # Errors
    /// The process is unreachable, or one end rejects the certificate of the other.
    pub async fn process(&self, address: &str, role: PeerRole, deadline: Duration) -> Result<Channel, CallError> {
        match &self.connections {
            Connections::Tls(tls) => channel::connect_to_role(address, role, tls, deadline)
                .await
                .map_err(|error| unreachable(address, &error)),
            Connections::Shared(channel) => Ok(channel.clone()),
        }
    }

    /// Calls the leader of the metadata plane, after searching for it.
    ///
    /// # Errors
    /// The leader refuses, or no leader is found within the client's timeouts.
    pub async fn call<T, F, R>(&self, call: F) -> Result<T, CallError>
    where
        F: Fn(ClusterClient<Channel>) -> R,
        R: Future<Output = Result<Response<T>, Status>>,
    {
        self.call_metadata_leader(|channel| call(ClusterClient::new(channel))).await
    }

    /// The same as [`Client::call`], for the service `Balancer`.
    ///
    /// # Errors
    /// As there; `NodeOutdated` if the node that was reached lacks the service.
    pub async fn call_balancer<T, F, R>(&self, call: F) -> Result<T, CallError>
    where
        F: Fn(BalancerClient<Channel>) -> R,
        R: Future<Output = Result<Response<T>, Status>>,
    {
        self.call_metadata_leader(|channel| call(BalancerClient::new(channel))).await.map_err(explain_unknown_method)
    }

    async fn call_metadata_leader<T, F, R>(&self, call: F) -> Result<T, CallError>
    where
        F: Fn(Channel) -> R,
        R: Future<Output = Result<Response<T>, Status>>,
    {
        let known = self.last_leader.lock().clone();
        if let Some(channel) = known {
            match attempt(call(channel).await) {
                Attempt::Done(answer) => return Ok(answer),
                Attempt::Failed(error) => return Err(error),
                Attempt::Elsewhere { .. } => self.remember(None),
            }
        }
        let endpoints = self.endpoints.to_vec();
        self.call_leader("the metadata plane", endpoints, |channel| {
            let call = &call;
            async move {
                let result = attempt(call(channel.clone()).await);
                if let Attempt::Done(_) | Attempt::Failed(_) = result {
                    self.remember(Some(channel));
                }
                result
            }
        })
        .await
    }

    /// The nodes with replicas of the volume, in the order for reading its snapshots: followers first, so that the leader
    /// serves only the volume's user.
    ///
    /// # Errors
    /// As [`Client::call`].
    pub async fn nodes_of(&self, volume: &v1::Volume) -> Result<Vec<v1::ClusterNode>, CallError> {
        let listed = self.call(|mut client| async move { client.list_nodes(v1::ListNodesRequest {}).await });
        let mut nodes = listed.await?.nodes;
        nodes.retain(|node| volume.replicas.iter().any(|replica| replica.node_id == node.node_id));
        nodes.sort_by_key(|node| (!node.connected, node.node_id == volume.leader_node_id));
        Ok(nodes)
    }

    /// Calls the leader of the volume, after searching for it.
    ///
    /// # Errors
    /// The leader refuses, no leader is found within the client's timeouts, or the volume does not exist.
    pub async fn call_volume<T, F, R>(&self, volume_id: &str, call: F) -> Result<T, CallError>
    where
        F: Fn(NodeClient<Channel>) -> R,
        R: Future<Output = Result<Response<T>, Status>>,
    {
        let request = v1::GetVolumeRequest { volume: volume_id.to_owned() };
        let volume = self.call(|mut client| {
            let request = request.clone();
            async move { client.get_volume(request).await }
        });
        let volume = volume.await?.volume.unwrap_or_default();
        let mut holders = self.nodes_of(&volume).await?;
        holders.sort_by_key(|node| node.node_id != volume.leader_node_id);
        let addresses = holders.into_iter().map(|node| node.api_address).collect();
        self.call_leader(&format!("volume {volume_id}"), addresses, |channel| {
            let (client, call) = (NodeClient::new(channel), &call);
            async move { attempt(call(client).await) }
        })
        .await
    }

    async fn connect(&self, address: &str) -> Result<Channel, channel::ConnectError> {
        match &self.connections {
            Connections::Tls(tls) => channel::connect(address, tls, self.times.call).await,
            Connections::Shared(channel) => Ok(channel.clone()),
        }
    }

    fn remember(&self, last_leader: Option<Channel>) {
        *self.last_leader.lock() = last_leader;
    }

    /// Tries one node after the other until the leader answers or the time is over. If a node names the leader, that
    /// one is tried next.
    async fn call_leader<T, F, R>(&self, what: &str, addresses: Vec<String>, call_node: F) -> Result<T, CallError>
    where
        F: Fn(Channel) -> R,
        R: Future<Output = Attempt<T>>,
    {
        let mut search = Search { until: Instant::now() + self.times.leader, durations: BTreeMap::new() };
        let mut hint: Option<String> = None;
        let mut last_error = "no node is known".to_owned();
        // A node has reported that it waits for its disk or for a quorum. That is the cause of the failure, unless a
        // later node knows no leader.
        let mut no_answer: Option<CallError> = None;
        // The leader was found, and the volume that the request needs has none.
        let mut volume_unavailable: Option<CallError> = None;
        loop {
            // True while every attempt failed because one end rejected the certificate of the other.
            let mut refused = !addresses.is_empty();
            let mut candidates = Vec::new();
            for address in &addresses {
                candidates.extend(resolve(address).await);
            }
            let tried = hint.clone();
            let round: Vec<String> = hint.take().into_iter().chain(search.without_slow_nodes(candidates)).collect();
            let mut connecting = Connecting { client: self, waiting: round.into_iter(), begun: JoinSet::new() };
            while let Some((address, began, connected)) = connecting.next().await {
                let address = &address;
                let channel = match connected {
                    Ok(channel) => channel,
                    Err(error) => {
                        search.note_attempt(address, began);
                        refused &= channel::is_certificate_refused(&error);
                        last_error = unreachable(address, &error).to_string();
                        continue;
                    }
                };
                match call_node(channel).await {
                    Attempt::Done(answer) => return Ok(answer),
                    Attempt::Failed(error) => return Err(error),
                    Attempt::Elsewhere { hint: leader, status } => {
                        search.note_attempt(address, began);
                        refused &= channel::is_certificate_refused(&status);
                        last_error = message(&status);
                        if refusal::reason(&status) == Some(Reason::VolumeUnavailable.into()) {
                            volume_unavailable = Some(CallError::refused(&status));
                        }
                        if refusal::reason(&status) == Some(Reason::NoAnswer.into()) {
                            no_answer = Some(CallError::refused(&status));
                        } else if leader.is_none() {
                            no_answer = None;
                        }
                        // A leader that is slow to accept must not be dropped for a follower that names it.
                        hint = leader;
                        if hint.is_some() && (hint != tried || connecting.begun.is_empty()) || search.is_over() {
                            break;
                        }
                    }
                }
            }
            if refused {
                return Err(CallError::CertificateRefused { what: what.to_owned(), last: last_error });
            }
            if search.is_over() {
                let cause = volume_unavailable.or(no_answer);
                return Err(cause.unwrap_or(CallError::NoLeader { what: what.to_owned(), last: last_error }));
            }
            if hint.is_none() {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
    }
}

/// Connects to nodes in their order, without waiting for one that is dead.
struct Connecting<'a> {
    client: &'a Client,
    waiting: std::vec::IntoIter<String>,
    begun: JoinSet<Connected>,
}

/// An address, when the attempt began, and its result.
type Connected = (String, Instant, Result<Channel, channel::ConnectError>);

impl Connecting<'_> {
    async fn next(&mut self) -> Option<Connected> {
        for address in self.waiting.by_ref() {
            let (client, began) = (self.client.clone(), Instant::now());
            self.begun.spawn(async move {
                let connected = client.connect(&address).await;
                (address, began, connected)
            });
            if let Ok(ended) = tokio::time::timeout(CONNECT_NEXT_AFTER, self.begun.join_next()).await {
                return ended?.ok();
            }
        }
        self.begun.join_next().await?.ok()
    }
}

impl Search {
    fn is_over(&self) -> bool {
        Instant::now() >= self.until
    }

    /// Leaves out the nodes that would take all the time that is left, except the fastest of all.
    fn without_slow_nodes(&self, mut addresses: Vec<String>) -> Vec<String> {
        let duration_of = |address: &String| self.durations.get(address).copied().unwrap_or_default();
        let shortest = addresses.iter().map(duration_of).min().unwrap_or_default();
        let time_left = self.until.saturating_duration_since(Instant::now());
        addresses.retain(|address| duration_of(address) <= time_left.max(shortest));
        addresses
    }

    fn note_attempt(&mut self, address: &str, began: Instant) {
        let duration = began.elapsed();
        if self.durations.insert(address.to_owned(), duration).is_none() {
            self.until += duration;
        }
    }
}

/// Returns all addresses of a host name. Behind the name of a cluster, perhaps only some nodes know the leader.
async fn resolve(address: &str) -> Vec<String> {
    let resolved: BTreeSet<SocketAddr> = channel::resolve(address).await.into_iter().flatten().collect();
    match resolved.len() {
        // Keep the address as it was given, so that connecting to it reports what is wrong with it.
        0 | 1 => vec![address.to_owned()],
        _ => resolved.into_iter().map(|address| address.to_string()).collect(),
    }
}

fn attempt<T>(result: Result<Response<T>, Status>) -> Attempt<T> {
    match result {
        Ok(response) => Attempt::Done(response.into_inner()),
        Err(status) if is_worth_another_try(&status) => {
            Attempt::Elsewhere { hint: refusal::leader(&status).map(|leader| leader.api_address), status }
        }
        Err(status) => Attempt::Failed(CallError::refused(&status)),
    }
}
