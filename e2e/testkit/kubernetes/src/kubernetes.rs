//! Simulates the controllers of Kubernetes, the CSI sidecars and the kubelets as far as they handle claims and pods.
//! The CSI controller is the production code, and the test supplies the [`Operator`].

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use holdfast_crds::ClusterRef;
use holdfast_crds::names::CSI_DRIVER;
use holdfast_csi_driver::controller::cluster::Cluster;
use holdfast_csi_driver::controller::{Controller, Inner};
use holdfast_csi_driver::csi::controller_server::Controller as _;
use holdfast_csi_driver::csi::{self, volume_capability};
use holdfast_wire_api::cluster_client::{Client, Times};
use serde_json::{Value, json};
use tonic::{Request, Response, Status};

use crate::api_server::{ApiServer, Objects};
use crate::faults::Faults;
use crate::mover::{Mirrors, Mover};
use crate::provisioner;
use crate::storage_cluster::StorageCluster;

/// Time limit of the CSI controller for waiting until the operator has created a volume. Both run in the same thread.
const PATIENCE: Duration = Duration::from_millis(30);
/// On a simulated clock, this leaves the operator four rounds for each call that waits.
const OPERATOR_PAUSE: Duration = Duration::from_millis(8);
pub const WORKERS: [&str; 3] = ["worker-1", "worker-2", "worker-3"];
pub const NAMESPACE: &str = "shop";
const GIB: u64 = 1 << 30;

#[derive(Clone, Debug)]
struct Claim {
    uid: u64,
    /// The Kubernetes node of the pod that uses it.
    pod: Option<String>,
    is_deleted: bool,
    /// The volume was requested: the provisioner repeats the request until it gets an answer.
    is_begun: bool,
    size_bytes: u64,
}

impl Claim {
    fn volume(&self) -> String {
        format!("pvc-{}", self.uid)
    }
}

/// An attached volume on a Kubernetes node.
#[derive(Clone, Debug)]
struct Device {
    volume_id: String,
    epoch: u64,
    session: u64,
}

#[derive(Clone, Debug, Default)]
struct KubeNode {
    name: String,
    /// Whether Kubernetes can reach the node. A node that it cannot reach may continue to write.
    is_reached: bool,
    devices: BTreeMap<String, Device>,
}

/// What an operator is connected to.
pub struct Surroundings {
    /// Differs for the two sites of a mirror.
    pub site: u8,
    pub api: ApiServer,
    pub cluster: ClusterRef,
    /// Reaches `storage`, the storage cluster of the StorageCluster `cluster`.
    pub client: Client,
    pub storage: StorageCluster,
    pub mover: Mover,
}

/// The controllers under test.
pub trait Operator {
    fn start(surroundings: &Surroundings) -> Self;

    /// Reconciles every object once. The future may be dropped at any point, as if the process had died.
    fn reconcile_all(&self) -> impl Future<Output = ()>;
}

pub struct Kubernetes<O> {
    pub api: ApiServer,
    pub storage: StorageCluster,
    pub mover: Mover,
    surroundings: Surroundings,
    operator: O,
    csi: Controller,
    claims: BTreeMap<String, Claim>,
    kube_nodes: BTreeMap<String, KubeNode>,
    /// Unreachable nodes whose name now belongs to another node.
    former: Vec<KubeNode>,
    saved: Option<(Objects, BTreeMap<String, Claim>)>,
    /// Kubernetes was restored from a backup: it may lack volumes that exist, and have objects of deleted ones.
    pub is_restored: bool,
    pub is_operator_down: bool,
    made: u64,
    /// Requests that the CSI controller refused since the last event.
    refusals: RefCell<Vec<String>>,
}

impl<O: Operator> Kubernetes<O> {
    /// Starts with three nodes, a storage cluster, and no claims.
    pub fn start() -> Kubernetes<O> {
        Kubernetes::start_site(0, Mirrors::default())
    }

    /// The same, with the backup store of this one.
    pub fn start_second_site(&self) -> Kubernetes<O> {
        Kubernetes::start_site(1, self.mover.mirrors.clone())
    }

    fn start_site(site: u8, mirrors: Mirrors) -> Kubernetes<O> {
        let api = ApiServer::default();
        let storage = StorageCluster::new(api.clone(), site);
        let cluster = ClusterRef { namespace: "storage".into(), name: "main".into() };
        let client = storage.client().with_times(Times { leader: Duration::ZERO, ..Times::default() });
        let mover = Mover::new(api.clone(), storage.clone(), mirrors);
        let surroundings = Surroundings {
            site,
            api: api.clone(),
            cluster: cluster.clone(),
            client: client.clone(),
            storage: storage.clone(),
            mover: mover.clone(),
        };
        let operator = O::start(&surroundings);
        let connections = (api.client(), Cluster::with_client(client));
        let csi = Controller::new(Inner::with_patience(cluster, 3, connections, PATIENCE), Arc::default());
        let mut kubernetes = Kubernetes {
            api,
            storage,
            mover,
            surroundings,
            operator,
            csi,
            claims: BTreeMap::new(),
            kube_nodes: BTreeMap::new(),
            former: Vec::new(),
            saved: None,
            is_restored: false,
            is_operator_down: false,
            made: 0,
            refusals: RefCell::default(),
        };
        WORKERS.iter().for_each(|kube_node| kubernetes.replace_node(kube_node));
        kubernetes
    }

    pub fn set_faults(&self, seed: Option<u64>) {
        let faults = || seed.map_or_else(Faults::none, Faults::with_seed);
        self.api.set_faults(faults());
        self.storage.set_faults(faults());
        self.mover.set_faults(faults());
    }

    /// The operator dies after it has waited for this many answers, and another one takes over.
    pub async fn change_leader(&mut self, waits: u64) {
        let (mut reconciles, mut left) = (Box::pin(self.operator.reconcile_all()), waits);
        std::future::poll_fn(move |task| match left.checked_sub(1) {
            Some(less) => {
                left = less;
                reconciles.as_mut().poll(task)
            }
            None => std::task::Poll::Ready(()),
        })
        .await;
        self.operator = O::start(&self.surroundings);
    }

    /// Creates a claim of this name, with a pod.
    pub fn create_claim(&mut self, name: &str, kube_node: &str) {
        self.made += 1;
        let claim = Claim { uid: self.made, pod: None, is_deleted: false, is_begun: false, size_bytes: GIB };
        self.claims.entry(name.to_owned()).or_insert(claim);
        self.run_pod(name, Some(kube_node));
    }

    pub fn delete_claim(&mut self, name: &str) {
        if let Some(claim) = self.claims.get_mut(name) {
            claim.is_deleted = true;
            claim.pod = None;
            self.api.delete("persistentvolumeclaims", &format!("{NAMESPACE}/{name}"));
        }
    }

    pub fn grow(&mut self, claim: &str) {
        self.claims.entry(claim.to_owned()).and_modify(|claim| claim.size_bytes += GIB);
    }

    /// Moves the claim's pod to this node, or deletes it.
    pub fn run_pod(&mut self, claim: &str, kube_node: Option<&str>) {
        let kube_node = kube_node.filter(|kube_node| self.kube_nodes[*kube_node].is_reached);
        if let Some(claim) = self.claims.get_mut(claim).filter(|claim| !claim.is_deleted) {
            claim.pod = kube_node.map(str::to_owned);
        }
    }

    /// The node becomes unreachable, and a person marks it as out of service in Kubernetes.
    pub fn lose_node(&mut self, name: &str) {
        self.kube_nodes.get_mut(name).unwrap().is_reached = false;
        self.claims.values_mut().filter(|claim| claim.pod.as_deref() == Some(name)).for_each(|claim| claim.pod = None);
    }

    /// Another node gets the name; the former one may continue to run.
    pub fn replace_node(&mut self, name: &str) {
        self.made += 1;
        let kube_node = KubeNode { name: name.to_owned(), is_reached: true, ..KubeNode::default() };
        let former = self.kube_nodes.insert(name.to_owned(), kube_node);
        self.former.extend(former.map(|former| KubeNode { is_reached: false, ..former }));
        let information = json!({ "systemUUID": format!("host-{}", self.made) });
        let node = json!({ "metadata": { "name": name }, "status": { "nodeInfo": information } });
        self.api.put("nodes", node);
    }

    pub fn save(&mut self) {
        self.saved = Some((self.api.save(), self.claims.clone()));
    }

    pub fn restore(&mut self) {
        let Some((objects, claims)) = self.saved.clone() else { return };
        let nodes = self.api.list("nodes");
        self.api.restore(&objects);
        // Kubelets register their nodes again.
        nodes.into_iter().for_each(|node| self.api.put("nodes", node));
        self.claims = claims;
        let is_reached = |kube_node: &String| self.kube_nodes[kube_node].is_reached;
        self.claims.values_mut().for_each(|claim| claim.pod = claim.pod.take().filter(is_reached));
        self.is_restored = true;
    }

    /// As [`Kubernetes::restore`], by a program that does not restore the status of claims and of Holdfast's objects.
    pub fn restore_without_statuses(&mut self) {
        if self.saved.is_some() {
            self.restore();
            self.api.drop_statuses(&[
                "volumes",
                "persistentvolumeclaims",
                "backupstores",
                "volumebackups",
                "volumebackupschedules",
            ]);
        }
    }

    /// A mistaken `kubectl delete volume` for a volume with a claim. It is skipped if no PersistentVolume exists,
    /// since nothing protects the volume then.
    pub fn delete_object(&mut self, claim: &str) {
        let volume = self.claims.get(claim).map(Claim::volume);
        if let Some(volume) = volume.filter(|volume| self.api.get("persistentvolumes", volume).is_some()) {
            self.api.delete("volumes", &volume);
        }
    }

    /// Runs every controller once. Returns what the CSI controller refused.
    pub async fn run(&mut self) -> Vec<String> {
        for name in self.claims.keys().cloned().collect::<Vec<_>>() {
            let claim = self.claims[&name].clone();
            if self.api.get("persistentvolumes", &claim.volume()).is_none() {
                self.provision(&name, &claim).await;
            } else if claim.is_deleted {
                self.reclaim(&name, &claim).await;
            } else {
                self.resize(&claim).await;
            }
        }
        self.detach().await;
        self.attach().await;
        self.run_kubelets();
        if !self.is_operator_down {
            self.operator.reconcile_all().await;
        }
        self.mover.run();
        self.bind_one_claim();
        self.refusals.take()
    }

    /// The same for a cluster whose claims are those of services, and have no pods.
    pub async fn run_services(&self) -> Vec<String> {
        let refusals = provisioner::step(&self.api, &self.csi).await;
        provisioner::end_abandoned(&self.api, &self.csi).await;
        self.storage.run_pools();
        self.operator.reconcile_all().await;
        self.mover.run();
        self.api.collect_garbage();
        refusals
    }

    /// Claims are bound one after the other, so the operator sees some of them unbound.
    fn bind_one_claim(&self) {
        let object = |name: &str| self.api.get("persistentvolumeclaims", &format!("{NAMESPACE}/{name}"));
        let is_due = |(name, claim): &(&String, &Claim)| {
            let is_bound = object(name).is_some_and(|object| object["status"]["phase"] == "Bound");
            !is_bound && !claim.is_deleted && self.api.get("persistentvolumes", &claim.volume()).is_some()
        };
        if let Some((name, claim)) = self.claims.iter().find(is_due) {
            let (metadata, spec) =
                (json!({ "name": name, "namespace": NAMESPACE }), json!({ "volumeName": claim.volume() }));
            self.api.put(
                "persistentvolumeclaims",
                json!({ "metadata": metadata, "spec": spec, "status": { "phase": "Bound" } }),
            );
        }
    }

    /// The request of the provisioner for a claim without a volume.
    async fn provision(&mut self, name: &str, claim: &Claim) {
        if claim.is_deleted && !claim.is_begun {
            self.claims.remove(name);
            return;
        }
        self.claims.get_mut(name).unwrap().is_begun = true;
        let request = csi::CreateVolumeRequest {
            name: claim.volume(),
            volume_capabilities: vec![capability()],
            parameters: [("csi.storage.k8s.io/pvc/name".to_owned(), name.to_owned())].into(),
            ..csi::CreateVolumeRequest::default()
        };
        let csi = self.csi.clone();
        if self.call(csi.create_volume(Request::new(request))).await.is_some() {
            let source = json!({ "driver": CSI_DRIVER, "volumeHandle": claim.volume() });
            self.api.put(
                "persistentvolumes",
                json!({
                    "metadata": { "name": claim.volume() },
                    "spec": { "csi": source, "claimRef": { "namespace": NAMESPACE, "name": name } },
                    "status": { "phase": "Bound" },
                }),
            );
        }
    }

    /// The PersistentVolume of a deleted claim is released and deleted.
    async fn reclaim(&mut self, name: &str, claim: &Claim) {
        let mut disk = self.api.get("persistentvolumes", &claim.volume()).unwrap();
        disk["status"]["phase"] = "Released".into();
        self.api.put("persistentvolumes", disk);
        let request = csi::DeleteVolumeRequest { volume_id: claim.volume(), ..Default::default() };
        let csi = self.csi.clone();
        if self.call(csi.delete_volume(Request::new(request))).await.is_some() {
            self.api.delete("persistentvolumes", &claim.volume());
            self.claims.remove(name);
        }
    }

    /// The request of the resizer for a claim that is larger than its volume was at first.
    async fn resize(&self, claim: &Claim) {
        if claim.size_bytes == GIB {
            return;
        }
        let required_bytes = i64::try_from(claim.size_bytes).unwrap();
        let request = csi::ControllerExpandVolumeRequest {
            volume_id: claim.volume(),
            capacity_range: Some(csi::CapacityRange { required_bytes, limit_bytes: 0 }),
            ..csi::ControllerExpandVolumeRequest::default()
        };
        let csi = self.csi.clone();
        self.call(csi.controller_expand_volume(Request::new(request))).await;
    }

    /// Volumes, with the node on which a pod uses them.
    fn desired(&self) -> BTreeSet<(String, String)> {
        let is_there = |claim: &&Claim| self.api.get("persistentvolumes", &claim.volume()).is_some();
        let claims = self.claims.values().filter(is_there);
        claims.filter_map(|claim| Some((claim.volume(), claim.pod.clone()?))).collect()
    }

    /// Detaches volumes that no pod uses. On a reachable node, the kubelet has to release the device first.
    async fn detach(&mut self) {
        let desired = self.desired();
        for attachment in self.api.list("volumeattachments") {
            let (volume, kube_node) = subject(&attachment);
            let is_used =
                self.kube_nodes[&kube_node].is_reached && self.kube_nodes[&kube_node].devices.contains_key(&volume);
            if desired.contains(&(volume.clone(), kube_node.clone())) || is_used {
                continue;
            }
            let request =
                csi::ControllerUnpublishVolumeRequest { volume_id: volume, node_id: kube_node, ..Default::default() };
            let csi = self.csi.clone();
            if self.call(csi.controller_unpublish_volume(Request::new(request))).await.is_some() {
                self.api.delete("volumeattachments", attachment["metadata"]["name"].as_str().unwrap());
            }
        }
    }

    async fn attach(&mut self) {
        let csi = self.csi.clone();
        let listed = self.call(csi.list_volumes(Request::new(csi::ListVolumesRequest::default()))).await;
        let listed: BTreeMap<String, Vec<String>> = listed
            .iter()
            .flat_map(|answer| &answer.entries)
            .filter_map(|entry| {
                Some((entry.volume.as_ref()?.volume_id.clone(), entry.status.as_ref()?.published_node_ids.clone()))
            })
            .collect();
        for (volume, kube_node) in self.desired() {
            let mut attachments =
                self.api.list("volumeattachments").into_iter().filter(|attachment| subject(attachment).0 == volume);
            let known = attachments.next();
            if known.as_ref().is_some_and(|known| subject(known).1 != kube_node) {
                continue;
            }
            // The attacher compares its attachments with the list of volumes, and attaches again if they differ.
            let is_listed = listed.get(&volume).is_none_or(|kube_nodes| kube_nodes.contains(&kube_node));
            if known.as_ref().is_some_and(|known| known["status"]["attached"] == true) && is_listed {
                continue;
            }
            let mut attachment = known.unwrap_or_else(|| {
                json!({
                    "metadata": { "name": format!("csi-{volume}") },
                    "spec": {
                        "attacher": CSI_DRIVER, "nodeName": kube_node, "source": { "persistentVolumeName": volume },
                    },
                    "status": { "attached": false },
                })
            });
            self.api.put("volumeattachments", attachment.clone());
            let request = csi::ControllerPublishVolumeRequest {
                volume_id: volume,
                node_id: kube_node,
                volume_capability: Some(capability()),
                ..Default::default()
            };
            if let Some(answer) = self.call(csi.controller_publish_volume(Request::new(request))).await {
                attachment["status"] = json!({ "attached": true, "attachmentMetadata": answer.publish_context });
                self.api.put("volumeattachments", attachment);
            }
        }
    }

    /// Each kubelet releases devices that no pod on its node uses, and opens those that are attached to its node.
    fn run_kubelets(&mut self) {
        let desired = self.desired();
        for kube_node in self.kube_nodes.values_mut().filter(|kube_node| kube_node.is_reached) {
            kube_node.devices.retain(|volume, _| desired.contains(&(volume.clone(), kube_node.name.clone())));
        }
        for attachment in self.api.list("volumeattachments") {
            let (volume, kube_node) = subject(&attachment);
            let context = &attachment["status"]["attachmentMetadata"];
            let (Some(volume_id), Some(epoch)) = (context["volumeId"].as_str(), context["epoch"].as_str()) else {
                continue;
            };
            let volume_id = volume_id.to_owned();
            let epoch = epoch.parse().unwrap();
            let kube_node = self.kube_nodes.get_mut(&kube_node).unwrap();
            let is_new = kube_node.devices.get(&volume).is_none_or(|known| known.epoch < epoch);
            if !is_new || !desired.contains(&(volume.clone(), kube_node.name.clone())) {
                continue;
            }
            if let Some(session) = self.storage.open_session(&volume_id, &kube_node.name, epoch) {
                kube_node.devices.insert(volume, Device { volume_id, epoch, session });
            }
        }
    }

    /// The request of a sidecar, which is repeated if it gets no answer. The operator's reconcile is cancelled when
    /// the answer arrives.
    async fn call<T>(&self, rpc: impl Future<Output = Result<Response<T>, Status>>) -> Option<T> {
        let operator = async {
            loop {
                if !self.is_operator_down {
                    self.operator.reconcile_all().await;
                }
                tokio::time::sleep(OPERATOR_PAUSE).await;
            }
        };
        tokio::select! {
            biased;
            answer = rpc => {
                let refuse = |status: Status| self.refusals.borrow_mut().push(status.message().chars().take(100).collect());
                answer.map(Response::into_inner).map_err(refuse).ok()
            }
            () = operator => None,
        }
    }

    /// Describes a violated invariant, if there is one.
    pub fn violation(&self) -> Option<String> {
        if let Some(lost) = self.storage.lost() {
            return Some(format!("the data of {lost} was deleted"));
        }
        if let Some(violation) = self.mover.violation() {
            return Some(violation);
        }
        let all = self.kube_nodes.values().chain(&self.former);
        let mut writers = BTreeSet::new();
        for (kube_node, (volume, device)) in
            all.flat_map(|kube_node| kube_node.devices.iter().map(move |it| (kube_node, it)))
        {
            let may_write = self.storage.accepts(&device.volume_id, device.session);
            if may_write && !writers.insert(volume) {
                return Some(format!("two nodes write to {volume}, one of them {}", kube_node.name));
            }
            let is_used = kube_node.is_reached && self.desired().contains(&(volume.clone(), kube_node.name.clone()));
            if is_used && !may_write {
                return Some(format!("a pod on {} lost its volume {volume}", kube_node.name));
            }
        }
        None
    }

    /// Describes something that is not in its desired state, if there is any.
    pub fn incomplete(&self) -> Option<String> {
        let volumes = self.storage.volumes();
        for (name, claim) in &self.claims {
            let volume = volumes.iter().find(|volume| volume.name == claim.volume());
            // The volume may have been deleted after the backup from which Kubernetes was restored.
            // If the claim was not bound by then, Kubernetes never deletes the Volume, which says what to do.
            let is_reported_lost = self.api.get("persistentvolumes", &claim.volume()).is_none()
                && self
                    .api
                    .get("volumes", &claim.volume())
                    .is_some_and(|it| it["status"].to_string().contains("VolumeLost"));
            if volume.is_none() && self.is_restored && (!claim.is_deleted || is_reported_lost) {
                continue;
            }
            let has_device = |pod: &String| self.kube_nodes[pod].devices.contains_key(&claim.volume());
            let is_large = volume.is_some_and(|volume| volume.size_bytes >= claim.size_bytes);
            if claim.is_deleted || !is_large || !claim.pod.iter().all(has_device) {
                return Some(format!("the claim {name}: {claim:?}"));
            }
        }
        let is_claimed = |name: &str| self.claims.values().any(|claim| claim.volume() == name);
        let left = volumes.iter().find(|volume| !is_claimed(&volume.name) && !self.is_restored);
        if let Some(volume) = left {
            return Some(format!("the volume {} has no claim", volume.name));
        }
        // An attachment that Kubernetes has forgotten ends with the next use of the volume, or with its deletion.
        let attached = volumes.iter().filter(|_| !self.is_restored).find(|volume| {
            let desired = (volume.name.clone(), volume.attached_to.clone());
            is_claimed(&volume.name) && !volume.attached_to.is_empty() && !self.desired().contains(&desired)
        });
        attached.map(|volume| {
            format!("the volume {} is attached to {}, where no pod uses it", volume.name, volume.attached_to)
        })
    }

    pub fn describe(&self) -> String {
        let objects = [
            "volumes",
            "persistentvolumes",
            "volumeattachments",
            "backupstores",
            "volumebackupschedules",
            "volumebackups",
        ]
        .map(|resource| self.api.list(resource));
        let objects: Vec<String> = objects.iter().flatten().map(Value::to_string).collect();
        format!("{:#?}\n{:#?}\n{}\n{:#?}", self.claims, self.kube_nodes, objects.join("\n"), self.storage.volumes())
    }
}

fn capability() -> csi::VolumeCapability {
    csi::VolumeCapability {
        access_type: Some(volume_capability::AccessType::Mount(volume_capability::MountVolume::default())),
        access_mode: Some(volume_capability::AccessMode {
            mode: volume_capability::access_mode::Mode::SingleNodeWriter.into(),
        }),
    }
}

/// The volume and the node of a VolumeAttachment.
fn subject(attachment: &Value) -> (String, String) {
    let text = |value: &Value| value.as_str().unwrap().to_owned();
    (text(&attachment["spec"]["source"]["persistentVolumeName"]), text(&attachment["spec"]["nodeName"]))
}
