//! The Kubernetes cluster with Holdfast installed, and the operations on both that lanes share.

mod claims;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use holdfast_crds::{StorageCluster, StorageNode, Volume};
use holdfast_e2e::command::{kubectl, on_node, run};
use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::api::core::v1::{Namespace, Node, PersistentVolume, PersistentVolumeClaim, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::api::{DeleteParams, ListParams, Patch, PatchParams, PostParams};
use kube::{Api, Client, Resource, ResourceExt as _};

use crate::arguments::{Lane, Run};
use crate::leftovers;
use crate::objects::{self, CLUSTER, SYSTEM, WORK};
use crate::wait::{Seen, until};

/// Time limit of operations that take seconds on an idle host. Limits are not expectations: they only end tests that
/// hang.
pub const STEP_TIMEOUT: Duration = Duration::from_secs(300);
/// Time limit of operations that start many containers one after the other.
pub const ROLLOUT_TIMEOUT: Duration = Duration::from_secs(900);
pub const RELEASE: &str = "holdfast";

#[derive(Clone)]
pub struct Environment<'a> {
    pub run: &'a Run,
    pub client: Client,
    /// The namespace of claims and writers.
    pub namespace: &'static str,
    /// Whether other cases have volumes at the same time.
    is_beside_others: bool,
    /// Volumes of other clusters on this host; see [`leftovers::foreign_volumes`].
    foreign_volumes: BTreeSet<String>,
}

impl<'a> Environment<'a> {
    pub async fn new(run: &'a Run) -> Result<Environment<'a>> {
        let client = Client::try_default().await.context("no cluster: set KUBECONFIG")?;
        let mut environment =
            Environment { run, client, namespace: WORK, is_beside_others: false, foreign_volumes: BTreeSet::new() };
        if let Some(node) = environment.workers().await?.first() {
            environment.foreign_volumes = leftovers::foreign_volumes(node).await?;
        }
        Ok(environment)
    }

    /// Returns the environment for cases that run beside others. When they delete claims, the volumes of the others remain,
    /// so [`Environment::no_volume_is_left`] has to follow the last of them.
    pub fn beside_others(&self, namespace: &'static str) -> Environment<'a> {
        Environment { namespace, is_beside_others: true, ..self.clone() }
    }

    pub fn system<K>(&self) -> Api<K>
    where
        K: Resource<Scope = NamespaceResourceScope, DynamicType = ()>,
    {
        Api::namespaced(self.client.clone(), SYSTEM)
    }

    pub fn work<K>(&self) -> Api<K>
    where
        K: Resource<Scope = NamespaceResourceScope, DynamicType = ()>,
    {
        Api::namespaced(self.client.clone(), self.namespace)
    }

    pub fn volumes(&self) -> Api<Volume> {
        Api::all(self.client.clone())
    }

    /// Installs an image or upgrades to it, creates the StorageCluster if there is none, and waits until everything is
    /// ready.
    pub async fn install(&self, image: &str) -> Result<()> {
        self.install_chart(&self.run.chart, image).await
    }

    pub async fn is_installed(&self) -> Result<bool> {
        let releases = run("helm", &["list", "--namespace", SYSTEM, "--short"], STEP_TIMEOUT).await?;
        Ok(releases.lines().any(|release| release == RELEASE))
    }

    /// As [`Environment::install`], with the chart of any version.
    pub async fn install_chart(&self, chart: &Path, image: &str) -> Result<()> {
        self.helm(chart, image, &[]).await?;
        let clusters: Api<StorageCluster> = self.system();
        if clusters.get_opt(CLUSTER).await?.is_none() {
            let started = Instant::now();
            clusters.create(&PostParams::default(), &objects::storage_cluster(3, self.disk_size())?).await?;
            self.cluster_ready().await?;
            println!("StorageCluster ready after {:.1} s", started.elapsed().as_secs_f64());
        }
        self.runs(image).await?;
        self.cluster_ready().await?;
        let namespaces: Api<Namespace> = Api::all(self.client.clone());
        if namespaces.get_opt(WORK).await?.is_none() {
            kubectl(&["create", "namespace", WORK]).await?;
        }
        Ok(())
    }

    /// Installs the chart with the image, or upgrades to both, and waits for the operator. `more`: further arguments.
    pub async fn helm(&self, chart: &Path, image: &str, more: &[&str]) -> Result<()> {
        let (repository, tag) = image.rsplit_once(':').with_context(|| format!("the image {image} has no tag"))?;
        let chart = chart.to_str().context("the path of the chart is not UTF-8")?;
        let started = Instant::now();
        let verb = if self.is_installed().await? { "upgrade" } else { "install" };
        let (repository, tag) = (format!("image.repository={repository}"), format!("image.tag={tag}"));
        let values = self.run.values.to_str().context("--values is not UTF-8")?;
        let arguments = [
            verb,
            RELEASE,
            chart,
            "--namespace",
            SYSTEM,
            "--create-namespace",
            "--values",
            values,
            "--set-string",
            &repository,
            "--set-string",
            &tag,
            "--wait",
            "--timeout",
            "10m",
        ];
        run("helm", &[&arguments[..], more].concat(), ROLLOUT_TIMEOUT).await?;
        println!("helm {verb}: {:.1} s", started.elapsed().as_secs_f64());
        Ok(())
    }

    /// Conformance specs run in parallel, with several volumes each, whose sizes Kubernetes chooses.
    fn disk_size(&self) -> &'static str {
        if self.run.lane.contains(&Lane::Conformance) { "12Gi" } else { "4Gi" }
    }

    /// Waits until every pod has this image. After an upgrade, the operator replaces pods one by one.
    pub async fn runs(&self, image: &str) -> Result<()> {
        let (repository, _) = image.rsplit_once(':').context("--image has no tag")?;
        let pods: Api<Pod> = self.system();
        until("every pod has the image", ROLLOUT_TIMEOUT, async || {
            for pod in pods.list(&ListParams::default()).await? {
                let ours = |image: &&str| image.starts_with(&format!("{repository}:"));
                let containers = pod.spec.iter().flat_map(|spec| &spec.containers);
                if let Some(other) =
                    containers.filter_map(|c| c.image.as_deref()).filter(ours).find(|had| *had != image)
                {
                    return Ok(Seen::Not(format!("{} has {other}", pod.name_any())));
                }
            }
            Ok(Seen::Done(()))
        })
        .await
    }

    /// Deletes the StorageCluster with its data.
    pub async fn delete_cluster(&self) -> Result<()> {
        let clusters: Api<StorageCluster> = self.system();
        let _ = clusters.delete(CLUSTER, &DeleteParams::default()).await;
        until("the StorageCluster is deleted", ROLLOUT_TIMEOUT, async || {
            Ok(match clusters.get_opt(CLUSTER).await? {
                None => Seen::Done(()),
                Some(cluster) => Seen::Not(conditions(cluster.status.map(|status| status.conditions))),
            })
        })
        .await?;
        let claims: Api<PersistentVolumeClaim> = self.system();
        until("deletionPolicy Delete leaves no claim", ROLLOUT_TIMEOUT, async || {
            let left: Vec<String> = claims.list(&ListParams::default()).await?.iter().map(|c| c.name_any()).collect();
            Ok(if left.is_empty() { Seen::Done(()) } else { Seen::Not(format!("{left:?}")) })
        })
        .await
    }

    /// Removes everything including the data as docs/operations/uninstall.md says, and checks that nothing is left.
    pub async fn uninstall(&self) -> Result<()> {
        self.delete_cluster().await?;
        run("helm", &["uninstall", RELEASE, "--namespace", SYSTEM, "--wait"], ROLLOUT_TIMEOUT).await?;
        kubectl(&["delete", "clusterrole", "holdfast-csi-controller", "holdfast-csi-controller-namespaced"]).await?;
        kubectl(&["delete", "validatingadmissionpolicy,validatingadmissionpolicybinding", "holdfast-local-disks"])
            .await?;
        kubectl(&[
            "delete",
            "crd",
            "--ignore-not-found",
            "storageclusters.holdfast.dev",
            "volumes.holdfast.dev",
            "storagenodes.holdfast.dev",
            "storagedisks.holdfast.dev",
            "keyspaces.holdfast.dev",
            "s3stores.holdfast.dev",
            "bucketclaims.holdfast.dev",
            "tablestores.holdfast.dev",
            "backupstores.holdfast.dev",
            "volumebackups.holdfast.dev",
            "volumebackupschedules.holdfast.dev",
            "volumemirrors.holdfast.dev",
            "volumereverts.holdfast.dev",
            "volumesnapshotschedules.holdfast.dev",
            "volumesnapshots.snapshot.storage.k8s.io",
            "volumesnapshotcontents.snapshot.storage.k8s.io",
            "volumesnapshotclasses.snapshot.storage.k8s.io",
            "volumegroupsnapshots.groupsnapshot.storage.k8s.io",
            "volumegroupsnapshotcontents.groupsnapshot.storage.k8s.io",
            "volumegroupsnapshotclasses.groupsnapshot.storage.k8s.io",
        ])
        .await?;
        run("kubectl", &["delete", "namespace", WORK, SYSTEM, "--ignore-not-found"], ROLLOUT_TIMEOUT).await?;
        let kinds = "clusterroles,clusterrolebindings,crds,csidrivers,storageclasses,volumeattachments";
        let objects = kubectl(&["get", kinds, "--output=name"]).await?;
        let left: Vec<&str> = objects.lines().filter(|object| object.contains("holdfast")).collect();
        ensure!(left.is_empty(), "objects are left: {left:?}");
        self.no_leftovers().await
    }

    /// Waits until there are no Volumes, and no worker has a mount or loop device of one.
    pub async fn no_leftovers(&self) -> Result<()> {
        let workers = self.workers().await?;
        until("nodes are clean", STEP_TIMEOUT, async || {
            if let Ok(volumes) = self.volumes().list(&ListParams::default()).await
                && let Some(volume) = volumes.items.first()
            {
                return Ok(Seen::Not(format!("the Volume {}", volume.name_any())));
            }
            for node in &workers {
                let left = leftovers::of_volumes(node, &self.foreign_volumes).await?;
                if !left.is_empty() {
                    return Ok(Seen::Not(format!("{node}: {}", left.join(", "))));
                }
            }
            Ok(Seen::Done(()))
        })
        .await
    }

    pub async fn cluster_ready(&self) -> Result<()> {
        let clusters: Api<StorageCluster> = self.system();
        until("the StorageCluster is Ready", ROLLOUT_TIMEOUT, async || {
            let cluster = clusters.get(CLUSTER).await?;
            let generation = cluster.metadata.generation;
            let status = cluster.status.unwrap_or_default();
            let current = status.observed_generation == generation;
            if current && is_true(&status.conditions, "Ready") {
                return Ok(Seen::Done(()));
            }
            Ok(Seen::Not(conditions(Some(status.conditions))))
        })
        .await
    }

    /// Returns the Kubernetes nodes that pods can run on.
    pub async fn workers(&self) -> Result<Vec<String>> {
        self.nodes("!node-role.kubernetes.io/control-plane").await
    }

    /// Changes fields of the StorageCluster's spec.
    pub async fn patch_cluster(&self, spec: serde_json::Value) -> Result<()> {
        let patch = Patch::Merge(serde_json::json!({ "spec": spec }));
        self.system::<StorageCluster>().patch(CLUSTER, &PatchParams::default(), &patch).await?;
        Ok(())
    }

    /// Runs a shell script on every worker.
    pub async fn on_workers(&self, script: &str) -> Result<()> {
        for worker in self.workers().await? {
            on_node(&worker, script).await?;
        }
        Ok(())
    }

    /// Returns the Kubernetes nodes with these labels.
    pub async fn nodes(&self, selector: &str) -> Result<Vec<String>> {
        let nodes: Api<Node> = Api::all(self.client.clone());
        Ok(nodes.list(&ListParams::default().labels(selector)).await?.iter().map(|node| node.name_any()).collect())
    }

    /// Returns the Volume of a bound claim.
    pub async fn volume_of(&self, claim: &str) -> Result<Volume> {
        let claims: Api<PersistentVolumeClaim> = self.work();
        let volume =
            claims.get(claim).await?.spec.and_then(|spec| spec.volume_name).context("the claim is not bound")?;
        let volumes: Api<PersistentVolume> = Api::all(self.client.clone());
        let source = volumes.get(&volume).await?.spec.and_then(|spec| spec.csi).context("no CSI volume")?;
        Ok(self.volumes().get(&source.volume_handle).await?)
    }

    /// Returns the Kubernetes node of each replica of a volume, and the leader.
    pub async fn replica_locations(&self, claim: &str) -> Result<ReplicaLocations> {
        let nodes: Api<StorageNode> = self.system();
        let nodes = nodes.list(&ListParams::default()).await?;
        let hosts: BTreeMap<String, String> =
            nodes.iter().filter_map(|node| Some((node.name_any(), node.status.as_ref()?.node.clone()?))).collect();
        let status = self.volume_of(claim).await?.status.unwrap_or_default();
        let mut replicas = ReplicaLocations::default();
        for replica in status.replicas {
            let host = hosts.get(&replica.node).with_context(|| format!("{} has no Kubernetes node", replica.node))?;
            if replica.role == "Leader" {
                replicas.leader = Some(replica.node.clone());
            }
            replicas.hosts.insert(replica.node, host.clone());
        }
        Ok(replicas)
    }

    /// Runs the command line in a pod of the CSI controller, which has the certificates.
    pub async fn holdfast(&self, words: &[&str]) -> Result<String> {
        let controller = format!("deploy/{CLUSTER}-csi-controller");
        let exec = ["exec", "--namespace", SYSTEM, &controller, "--container", "driver", "--", "holdfast"];
        kubectl(&[&exec[..], words].concat()).await
    }

    /// Returns the storage node that currently leads a claim's volume, if there is one. The status of the Volume can be
    /// some seconds old.
    pub async fn leader(&self, claim: &str) -> Result<Option<String>> {
        let name = self.volume_of(claim).await?.name_any();
        let volume: serde_json::Value =
            serde_json::from_str(&self.holdfast(&["volume", "get", &name, "--json"]).await?)?;
        Ok(volume["leader"].as_str().map(str::to_owned))
    }

    /// Waits until all replicas of a claim's volume are up to date.
    pub async fn whole(&self, claim: &str) -> Result<()> {
        until(&format!("all replicas of {claim} are healthy"), ROLLOUT_TIMEOUT, async || {
            let status = self.volume_of(claim).await?.status.unwrap_or_default();
            let (health, replicas) = (status.health.unwrap_or_default(), status.ready_replicas.unwrap_or_default());
            let mut counts = replicas.split('/');
            if health == "Healthy" && counts.next() == counts.next() {
                return Ok(Seen::Done(()));
            }
            Ok(Seen::Not(format!("{health}, {replicas}: {}", conditions(Some(status.conditions)))))
        })
        .await
    }
}

/// Where the replicas of a volume are.
#[derive(Debug, Default)]
pub struct ReplicaLocations {
    /// Kubernetes node by storage node.
    pub hosts: BTreeMap<String, String>,
    /// The storage node that is the leader.
    pub leader: Option<String>,
}

impl ReplicaLocations {
    pub fn distinct_hosts(&self) -> usize {
        self.hosts.values().collect::<BTreeSet<_>>().len()
    }
}

pub fn is_true(conditions: &[Condition], kind: &str) -> bool {
    conditions.iter().any(|condition| condition.type_ == kind && condition.status == "True")
}

/// Formats conditions for people.
fn conditions(conditions: Option<Vec<Condition>>) -> String {
    let each = |c: Condition| format!("{}={} {}: {}", c.type_, c.status, c.reason, c.message);
    conditions.unwrap_or_default().into_iter().map(each).collect::<Vec<_>>().join("; ")
}
