//! [`Kubernetes`]: the platform of the console in Kubernetes.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use futures::{StreamExt as _, TryStreamExt as _};
use holdfast_console_server::{
    Action, Claim, Connection, Denial, Event, Inventory, Kind, Notes, Platform, Readings, Refusal, Scope, Viewer,
    scrape, shell,
};
use holdfast_crds::ClusterRef;
use holdfast_crds::names::{LABEL_CLUSTER, S3_CACHE};
use holdfast_wire_api::cluster_client::{self, tls_from_pem};
use holdfast_wire_api::v1::{self, DiskLife};
use k8s_openapi::api::core::v1 as core;
use kube::api::ListParams;
use kube::{Api, Client, Config};
use tokio::sync::{Mutex, watch};

use crate::request::Request;
use crate::rights::{self, Resource, Right};
use crate::sessions::{Session, Sessions};
use crate::{inventory, plan};

/// The control API of storage nodes.
const API_PORT: u16 = 7701;
const REVIEWS_PARALLEL_MAX: usize = 16;
/// How long a list of the pods with counters is used.
const PODS_AGE_MAX: Duration = Duration::from_secs(25);
/// The API server has this long to answer an action.
const REQUEST_WITHIN: Duration = Duration::from_secs(60);

pub struct Kubernetes {
    client: Client,
    cluster: ClusterRef,
    sessions: Sessions,
    inventory: watch::Receiver<Inventory>,
    metrics_addresses: Mutex<Option<(Instant, Vec<SocketAddr>)>>,
}

impl Kubernetes {
    pub fn start(config: Config, cluster: ClusterRef) -> Result<Kubernetes, kube::Error> {
        let client = Client::try_from(config.clone())?;
        let (sessions, inventory) = (Sessions::new(client.clone(), config), inventory::watch(&client, &cluster));
        Ok(Kubernetes { client, cluster, sessions, inventory, metrics_addresses: Mutex::default() })
    }

    /// Those of the namespaces in which the user may list the resource.
    async fn scope(
        &self,
        session: &Session,
        resource: Resource,
        namespaces: &BTreeSet<String>,
    ) -> Result<Scope, Denial> {
        if self.sessions.has(session, Right::to_list(resource, None)).await? {
            return Ok(Scope::All);
        }
        let check = |namespace: String| async move {
            Ok(self.sessions.has(session, Right::to_list(resource, Some(&namespace))).await?.then_some(namespace))
        };
        let checks = futures::stream::iter(namespaces.clone()).map(check).buffer_unordered(REVIEWS_PARALLEL_MAX);
        Ok(Scope::Namespaces(checks.try_collect::<Vec<_>>().await?.into_iter().flatten().collect()))
    }

    /// Checks the viewer's right, and returns the request if the action concerns an object.
    async fn plan(&self, viewer: &Viewer, action: &Action) -> Result<(Arc<Session>, Option<Request>), Refusal> {
        let right = Right::to(action.kind(), action.namespace(), &self.cluster);
        let session = match self.sessions.has_now(&viewer.session, right.clone()).await {
            Ok(Some(session)) => session,
            Ok(None) => {
                let field = (action.kind() == Kind::Create).then_some("namespace");
                return Err(Refusal { field, message: format!("you may not {right}") });
            }
            Err(Denial::Unknown(why) | Denial::Unchecked(why)) => return Err(Refusal::new(why)),
        };
        let request = plan::request(&session.client, action).await?;
        Ok((session, request))
    }

    async fn list_metrics_addresses(&self) -> Result<Vec<SocketAddr>, kube::Error> {
        let pools = holdfast_service_names::Kind::ALL.map(|kind| kind.pool()).join(",");
        let selector =
            format!("{LABEL_CLUSTER}={},app.kubernetes.io/component in (agent,{S3_CACHE},{pools})", self.cluster.name);
        let pods: Api<core::Pod> = Api::namespaced(self.client.clone(), &self.cluster.namespace);
        let address = |pod: core::Pod| {
            let mut ports = pod.spec?.containers.into_iter().flat_map(|container| container.ports.unwrap_or_default());
            let port = ports.find(|port| port.name.as_deref() == Some("http"))?.container_port;
            Some(SocketAddr::new(pod.status?.pod_ip?.parse::<IpAddr>().ok()?, port.try_into().ok()?))
        };
        Ok(pods.list(&ListParams::default().labels(&selector)).await?.into_iter().filter_map(address).collect())
    }
}

#[async_trait]
impl Platform for Kubernetes {
    fn is_kubernetes(&self) -> bool {
        true
    }

    async fn connect(&self) -> Result<Connection, String> {
        let ClusterRef { namespace, name } = &self.cluster;
        let secrets: Api<core::Secret> = Api::namespaced(self.client.clone(), namespace);
        let secret = secrets.get_opt(&format!("{name}-csi-controller-tls")).await;
        let secret =
            secret.map_err(|error| format!("the certificate for the storage cluster cannot be read: {error}"))?;
        let missing = format!(
            "the StorageCluster {namespace}/{name} does not exist or has not started; if it has another name, set \
             console.storageCluster in the values of the chart"
        );
        let files = secret.and_then(|secret| secret.data).ok_or(missing)?;
        let file = |name: &str| files.get(name).map(|bytes| String::from_utf8_lossy(&bytes.0)).unwrap_or_default();
        let tls =
            tls_from_pem(&file("tls.pem"), &file("tls.key"), &file("ca.pem")).map_err(|error| error.to_string())?;
        let endpoints = vec![format!("{name}-nodes.{namespace}.svc:{API_PORT}")];
        Ok(Connection { client: cluster_client::Client::new(endpoints.clone(), tls), endpoints, nodes: Vec::new() })
    }

    fn inventory(&self) -> watch::Receiver<Inventory> {
        self.inventory.clone()
    }

    async fn read_counters(&self, _: &BTreeSet<String>) -> Readings {
        let mut known = self.metrics_addresses.lock().await;
        if known.as_ref().is_none_or(|(listed_at, _)| listed_at.elapsed() > PODS_AGE_MAX) {
            match self.list_metrics_addresses().await {
                Ok(addresses) => *known = Some((Instant::now(), addresses)),
                Err(error) => tracing::warn!(%error, "failed to list the pods of agents and servers"),
            }
        }
        scrape::read(known.clone().map(|(_, addresses)| addresses).unwrap_or_default()).await
    }

    async fn log_in(&self, token: &str) -> Result<String, Denial> {
        self.sessions.open(token).await
    }

    fn log_out(&self, session: &str) {
        self.sessions.close(session);
    }

    async fn viewer(&self, cookie: &str, namespaces: BTreeSet<String>) -> Result<Viewer, Denial> {
        let session = self.sessions.get(cookie).await?;
        let (sees_cluster, volumes, buckets, backups, mirrors) = tokio::try_join!(
            self.sessions.has(&session, Right::to_list(rights::NODES, Some(&self.cluster.namespace))),
            self.scope(&session, rights::CLAIMS, &namespaces),
            self.scope(&session, rights::BUCKETS, &namespaces),
            self.scope(&session, rights::BACKUPS, &namespaces),
            self.scope(&session, rights::MIRRORS, &namespaces),
        )?;
        Ok(Viewer {
            user: Some(session.name.clone()),
            session: cookie.to_owned(),
            sees_cluster,
            volumes,
            buckets,
            backups,
            mirrors,
        })
    }

    async fn permits(&self, viewer: &Viewer, kind: Kind, namespace: Option<&str>) -> bool {
        let Ok(session) = self.sessions.get(&viewer.session).await else { return false };
        self.sessions.has(&session, Right::to(kind, namespace, &self.cluster)).await.unwrap_or(false)
    }

    /// What the user may not list is left out.
    async fn notes(&self, viewer: &Viewer, claim: &Claim) -> Notes {
        let Ok(session) = self.sessions.get(&viewer.session).await else { return Notes::default() };
        let events: Api<core::Event> = Api::namespaced(session.client.clone(), &claim.namespace);
        let selector = ListParams::default().fields(&format!("involvedObject.uid={}", claim.uid));
        let (events, snapshots) =
            tokio::join!(events.list(&selector), plan::volume_snapshots(&session.client, &claim.namespace));
        let event = |event: core::Event| {
            let time = inventory::time(&event.last_timestamp.or(event.metadata.creation_timestamp)?);
            Some(Event { time, text: format!("{}: {}", event.reason?, event.message?) })
        };
        Notes {
            events: events.into_iter().flatten().filter_map(event).collect(),
            snapshot_names: snapshots.into_iter().flatten().map(|(stored, (name, _))| (stored, name)).collect(),
        }
    }

    async fn review(&self, viewer: &Viewer, action: &Action) -> Result<String, Refusal> {
        if let (session, Some(request)) = self.plan(viewer, action).await? {
            return request.send(session.client.clone(), true).await.map(|()| request.command());
        }
        let ((verb, _, disks), cluster) =
            (disk_changes(action), format!("{}/{}", self.cluster.namespace, self.cluster.name));
        let line =
            |disk: &String| shell::join(["kubectl", "holdfast", "--storage-cluster", &cluster, "disk", verb, disk]);
        match disks {
            [] => Err(Refusal::new("no disk of the node is in a state that this changes")),
            disks => Ok(disks.iter().map(line).collect::<Vec<_>>().join("\n")),
        }
    }

    async fn execute(
        &self,
        viewer: &Viewer,
        action: &Action,
        _: &(dyn Fn(String) + Send + Sync),
    ) -> Result<String, Refusal> {
        let work = async {
            if let (session, Some(request)) = self.plan(viewer, action).await? {
                request.send(session.client.clone(), false).await?;
                return Ok(format!(
                    "Kubernetes has accepted the request for the {} {}",
                    request.resource.kind, request.name
                ));
            }
            let (client, (_, life, disks)) = (self.connect().await.map_err(Refusal::new)?.client, disk_changes(action));
            for (number, disk) in disks.iter().enumerate() {
                let request = &v1::SetDiskLifeRequest { disk: disk.clone(), life: life.into() };
                client.call(|mut it| async move { it.set_disk_life(request.clone()).await }).await.map_err(
                    |error| match number {
                        0 => Refusal::new(error),
                        _ => Refusal::new(format!(
                            "{number} of the {} disks are changed, and the next is not: {error}",
                            disks.len()
                        )),
                    },
                )?;
            }
            Ok("it has begun, and goes on in the background".to_owned())
        };
        let late = |_| Refusal::new("there was no answer within a minute, so it is not known whether it was done");
        tokio::time::timeout(REQUEST_WITHIN, work).await.map_err(late)?
    }
}

/// The verb of `holdfast disk`, the new state, and the disks. The operator would cancel the removal of a whole node.
fn disk_changes(action: &Action) -> (&'static str, DiskLife, &[String]) {
    match action {
        Action::ReplaceDisk { disk, .. } => ("replace", DiskLife::Lost, std::slice::from_ref(disk)),
        Action::Drain { disks, .. } => ("remove", DiskLife::Removing, disks),
        Action::CancelDrain { disks, .. } => ("add", DiskLife::Active, disks),
        Action::Create { .. } | Action::Volume(..) | Action::Restore { .. } => unreachable!("they concern an object"),
    }
}
