//! Asks storage nodes where volumes are attached and which agents they are connected to, and ends epochs. I/O, except
//! [`judge`].
//!
//! The storage nodes are asked directly at the addresses of their pods, because the names of services, the leader of
//! the metadata plane and its catalogue may be unavailable for some seconds when a Kubernetes node dies.

use std::collections::BTreeMap;
use std::future::Future;
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, SystemTime};

use futures::future::join_all;
use holdfast_crds::StorageCluster;
use holdfast_service_names::{SHARE_POOL, server_address};
use holdfast_wire_api::cluster_client::Client;
use holdfast_wire_api::v1;
use holdfast_wire_transport::TlsConfigs;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt as _;
use kube::api::{Api, ListParams};

use super::error::FailoverError;
use super::plan::{Attachment, Epoch, Granter};
use crate::cluster::certificates;
use crate::cluster::context::layout_of;
use crate::cluster::files;
use crate::cluster::layout::{API_PORT, Layout};
use crate::cluster::storage;
use crate::context::Context;

/// A storage node that runs answers within milliseconds.
const ANSWER_WITHIN: Duration = Duration::from_secs(2);
/// An epoch ends with a flush on most replicas, and possibly after an election.
const FENCED_WITHIN: Duration = Duration::from_secs(5);

/// The storage nodes that do not run on the silent Kubernetes node.
pub struct Storage {
    client: Client,
    /// Name and address of the control API.
    nodes: Vec<(String, String)>,
}

/// What the storage nodes know.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Answer {
    pub agent: Presence,
    /// By the identifier of the volume.
    pub volumes: BTreeMap<String, Attachment>,
}

/// Whether storage nodes are connected to the agent of the Kubernetes node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Presence {
    /// One that is, or the server of a share.
    Connected(String),
    Absent,
    Unknown(String),
}

type Answers = BTreeMap<String, v1::ListReplicasResponse>;

impl Storage {
    /// # Errors
    /// The API server refused a request, or there is no certificate for the operator.
    pub async fn open(context: &Context, cluster: &StorageCluster, kube_node: &str) -> Result<Storage, FailoverError> {
        let layout = layout_of(cluster);
        let client = match context.running(&layout.cluster_ref()) {
            Some(running) => running.client,
            // This operator is on standby, or has just started.
            None => client(context, cluster, &layout).await?,
        };
        let pods: Api<Pod> = Api::namespaced(context.client.clone(), &layout.namespace);
        let of_cluster = ListParams::default().labels(&layout.node_selector()).match_any();
        let pods = pods.list(&of_cluster).await?.items;
        let runs_there = |pod: &Pod| pod.spec.as_ref().and_then(|spec| spec.node_name.as_deref()) == Some(kube_node);
        let pods = pods.iter().filter(|pod| !runs_there(pod));
        let nodes = pods.map(|pod| (pod.name_any(), address(&layout, pod))).collect();
        Ok(Storage { client, nodes })
    }

    /// Asks all storage nodes at the same time. Those that do not answer are left out.
    pub async fn ask(&self, kube_node: &str, volume_ids: &[String]) -> Answer {
        let request =
            v1::ListReplicasRequest { volume_ids: volume_ids.to_vec(), with_snapshots: false, with_holders: true };
        let answers = self.nodes.iter().map(|(name, address)| {
            let client = self.client.clone();
            let request = request.clone();
            async move {
                let answer = async {
                    let mut node = client.node(address).await.map_err(|error| error.to_string())?;
                    let answer = node.list_replicas(request).await.map_err(|status| status.message().to_owned())?;
                    Ok::<_, String>(answer.into_inner())
                };
                match within(ANSWER_WITHIN, answer).await {
                    Ok(answer) => Some((name.clone(), answer)),
                    Err(error) => {
                        tracing::debug!(storage_node = name, error, "a storage node did not report its attachments");
                        None
                    }
                }
            }
        });
        let answers: Answers = join_all(answers).await.into_iter().flatten().collect();
        let mut answer = judge(kube_node, volume_ids, &self.nodes, &answers);
        let shares = volume_ids.iter().filter_map(|id| Some((id, share_server(leader_of(&answers, id)?.1)?)));
        let shares =
            join_all(shares.map(async |(id, server)| (id, self.ask_server(id, server, kube_node).await))).await;
        for (id, outcome) in shares {
            let (attachment, is_connected) = outcome.unwrap_or_else(|why| (Attachment::Unknown(why), false));
            if is_connected {
                answer.agent = Presence::Connected(format!("the server of the share {id}"));
            }
            answer.volumes.insert(id.clone(), attachment);
        }
        answer
    }

    /// The admission of the node to a share, and whether its agent is connected.
    async fn ask_server(
        &self,
        id: &str,
        server: Result<String, String>,
        kube_node: &str,
    ) -> Result<(Attachment, bool), String> {
        let server = server?;
        let status = async { self.client.share(&server, id).await.map_err(|error| error.to_string()) };
        let status = within(ANSWER_WITHIN, status).await?;
        let admission = status.admissions.iter().find(|admission| admission.holder == kube_node);
        let epoch = admission.map(|it| Epoch {
            volume_id: id.to_owned(),
            number: it.epoch,
            granter: Granter::ShareServer(server),
        });
        Ok((
            epoch.map_or(Attachment::Over, Attachment::Here),
            status.connected_hosts.iter().any(|host| host == kube_node),
        ))
    }

    /// Ends the epoch. Afterwards no write of it takes effect, whichever queue it is in.
    ///
    /// # Errors
    /// Why it is unknown whether the epoch has ended.
    pub async fn fence(&self, epoch: &Epoch) -> Result<(), String> {
        let request = v1::DetachVolumeRequest { volume_id: epoch.volume_id.clone(), epoch: epoch.number };
        let ended = async {
            match &epoch.granter {
                Granter::Leader(address) => {
                    let mut leader = self.client.node(address).await.map_err(|error| error.to_string())?;
                    leader.detach_volume(request).await.map(drop).map_err(|status| status.message().to_owned())
                }
                Granter::ShareServer(address) => {
                    self.client.revoke(address, &epoch.volume_id, epoch.number).await.map_err(|error| error.to_string())
                }
            }
        };
        within(FENCED_WITHIN, ended).await
    }
}

async fn within<T>(limit: Duration, answer: impl Future<Output = Result<T, String>>) -> Result<T, String> {
    tokio::time::timeout(limit, answer).await.unwrap_or_else(|_| Err(format!("no answer within {} s", limit.as_secs())))
}

/// A client with a certificate of its own. It changes nothing, neither the certificate authority nor Secrets.
async fn client(context: &Context, cluster: &StorageCluster, layout: &Layout) -> Result<Client, FailoverError> {
    let authority = files::read_secret(context, &layout.namespace, &layout.authority()).await?.unwrap_or_default();
    let days = u32::try_from(cluster.spec.security.certificate_days).unwrap_or(1);
    let own = certificates::access(&authority, None, days, SystemTime::now())?;
    let tls = TlsConfigs::new(&own.admin, &own.roots).map_err(|error| FailoverError::Tls(error.to_string()))?;
    Ok(storage::client(Vec::new(), tls))
}

fn address(layout: &Layout, pod: &Pod) -> String {
    let ip = pod.status.as_ref().and_then(|status| status.pod_ip.as_deref()).and_then(|ip| ip.parse::<IpAddr>().ok());
    ip.map_or_else(|| layout.api_address(&pod.name_any()), |ip| SocketAddr::new(ip, API_PORT).to_string())
}

/// The storage node that leads the volume, and its replica.
fn leader_of<'a>(answers: &'a Answers, id: &str) -> Option<(&'a String, &'a v1::LocalReplica)> {
    let replicas = answers.iter().flat_map(|(name, answer)| answer.replicas.iter().map(move |replica| (name, replica)));
    replicas.filter(|(_, replica)| replica.serving && replica.volume_id == id).max_by_key(|(_, replica)| replica.term)
}

/// The server of a share, or why it has none. `None`: the volume is no share.
fn share_server(leader: &v1::LocalReplica) -> Option<Result<String, String>> {
    let unserved = leader.unserved.as_ref().map(|reason| Err(reason.message.clone()));
    unserved.or_else(|| Some(Ok(server_address(SHARE_POOL, &leader.attached_to)?.to_string())))
}

/// Combines the answers. Only the leader of a volume knows for certain where it is attached.
fn judge(kube_node: &str, volume_ids: &[String], nodes: &[(String, String)], answers: &Answers) -> Answer {
    let knows = |answer: &v1::ListReplicasResponse| {
        answer.holders.as_ref().map(|holders| holders.names.iter().any(|name| name == kube_node))
    };
    let agent = if let Some((name, _)) = answers.iter().find(|(_, answer)| knows(answer) == Some(true)) {
        Presence::Connected(format!("the storage node {name}"))
    } else if let Some((name, _)) = answers.iter().find(|(_, answer)| knows(answer).is_none()) {
        Presence::Unknown(format!(
            "the storage node {name} does not report the agents that it is connected to: update it"
        ))
    } else if answers.is_empty() {
        Presence::Unknown("no storage node answers".to_owned())
    } else {
        Presence::Absent
    };
    let attachment = |id: &String| {
        let Some((name, replica)) = leader_of(answers, id) else {
            return Attachment::Unknown("it has no leader, and only a leader can fence it".to_owned());
        };
        let Some(held) = replica.holders().into_iter().find(|attachment| attachment.holder == kube_node) else {
            return Attachment::Over;
        };
        let leader = nodes.iter().find(|(node, _)| node == name).map(|(_, address)| address.clone());
        Attachment::Here(Epoch {
            volume_id: id.clone(),
            number: held.epoch,
            granter: Granter::Leader(leader.unwrap_or_default()),
        })
    };
    Answer { agent, volumes: volume_ids.iter().map(|id| (id.clone(), attachment(id))).collect() }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    fn replica(serving: bool, term: u64, attached_to: &str, epoch: u64) -> v1::LocalReplica {
        let attached_to = attached_to.to_owned();
        v1::LocalReplica { volume_id: "v".into(), serving, term, attached_to, epoch, ..v1::LocalReplica::default() }
    }

    fn answer(replica: v1::LocalReplica, holders: Option<&[&str]>) -> v1::ListReplicasResponse {
        let names = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
        let holders = holders.map(|holders| v1::ConnectedHolders { names: names(holders) });
        v1::ListReplicasResponse { replicas: vec![replica], holders }
    }

    fn judged(answers: Vec<v1::ListReplicasResponse>) -> (Presence, Attachment) {
        let name = |number: usize| format!("main-{number}");
        let nodes: Vec<_> = (0..3).map(|number| (name(number), format!("10.0.0.{number}:7701"))).collect();
        let answers = answers.into_iter().enumerate().map(|(number, answer)| (name(number), answer)).collect();
        let mut judged = judge("worker-1", &["v".to_owned()], &nodes, &answers);
        (judged.agent, judged.volumes.remove("v").unwrap())
    }

    #[test]
    fn the_leader_of_the_last_term_knows_the_attachment() {
        let old = answer(replica(true, 2, "worker-1", 4), Some(&[]));
        let leader = answer(replica(true, 3, "worker-1", 5), Some(&["worker-2"]));
        let epoch = Epoch { volume_id: "v".into(), number: 5, granter: Granter::Leader("10.0.0.1:7701".into()) };
        assert_eq!(judged(vec![old.clone(), leader]), (Presence::Absent, Attachment::Here(epoch)));
        let elsewhere = answer(replica(true, 3, "worker-2", 6), Some(&[]));
        assert_eq!(judged(vec![old.clone(), elsewhere]).1, Attachment::Over);
        let detached = answer(replica(true, 3, "", 6), Some(&[]));
        assert_eq!(judged(vec![old, detached]).1, Attachment::Over);
        let follower = answer(replica(false, 3, "worker-1", 5), Some(&[]));
        assert_matches!(judged(vec![follower]).1, Attachment::Unknown(_));
    }

    #[test]
    fn an_agent_is_absent_only_if_every_storage_node_that_answers_reports_it() {
        let with = |holders| answer(replica(true, 3, "", 0), holders);
        assert_eq!(judged(vec![with(Some(&["worker-2"])), with(Some(&[]))]).0, Presence::Absent);
        let connected = judged(vec![with(Some(&[])), with(None), with(Some(&["worker-1"]))]).0;
        assert_eq!(connected, Presence::Connected("the storage node main-2".into()));
        assert_matches!(judged(vec![with(Some(&[])), with(None)]).0, Presence::Unknown(why) if why.contains("main-1"));
        assert_matches!(judged(vec![]).0, Presence::Unknown(_));
    }

    #[test]
    fn a_silent_node_that_shares_a_volume_is_fenced_by_its_own_epoch() {
        let writer =
            |holder: &str, epoch| v1::Attachment { holder: holder.into(), epoch, access: v1::Access::Writer.into() };
        let attachments = vec![writer("worker-1", 4), writer("worker-2", 5)];
        let shared = answer(v1::LocalReplica { attachments, ..replica(true, 3, "worker-2", 5) }, Some(&[]));
        let epoch = Epoch { volume_id: "v".into(), number: 4, granter: Granter::Leader("10.0.0.0:7701".into()) };
        assert_eq!(judged(vec![shared]).1, Attachment::Here(epoch));
    }
}
