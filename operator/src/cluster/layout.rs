//! Names, addresses and directories of the objects of a StorageCluster, in one place because several processes must
//! agree on them.

use holdfast_crds::ClusterRef;

/// The group of `spec.members`.
pub const MAIN_GROUP: &str = "main";
/// Port for the binary protocol between storage nodes, and with agents.
pub const PEER_PORT: u16 = 7700;
/// Port for gRPC.
pub const API_PORT: u16 = 7701;
/// Port for `/healthz` and `/metrics` of a storage node.
pub const NODE_HTTP_PORT: u16 = 7702;
pub const AGENT_HTTP_PORT: u16 = 7712;
pub const ENROLL_PORT: u16 = 7723;
pub const CSI_CONTROLLER_HTTP_PORT: u16 = 7732;
pub const CSI_NODE_HTTP_PORT: u16 = 7742;
/// Port for the gRPC service `Host` of the CSI plugin.
pub const HOST_API_PORT: u16 = 7743;
pub const KEEPER_HTTP_PORT: u16 = 7752;
pub const MOVER_HTTP_PORT: u16 = 7762;
pub const MOVER_API_PORT: u16 = 7763;

pub const SNAPSHOT_API: &str = "snapshot.storage.k8s.io/v1";
pub const GROUP_SNAPSHOT_API: &str = "groupsnapshot.storage.k8s.io/v1";
/// Name of the VolumeSnapshotClass and of the VolumeGroupSnapshotClass that the operator creates.
pub const SNAPSHOT_CLASS: &str = "holdfast";
/// Mount path of a storage node's disk in its pod.
pub const DATA_DIR: &str = "/var/lib/holdfast";
/// Name of the claim in a StatefulSet's template.
pub const CLAIM: &str = "disk";

/// The names of one StorageCluster.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Layout {
    pub namespace: String,
    pub name: String,
}

impl Layout {
    pub fn new(cluster: &ClusterRef) -> Layout {
        Layout { namespace: cluster.namespace.clone(), name: cluster.name.clone() }
    }

    pub fn cluster_ref(&self) -> ClusterRef {
        ClusterRef { namespace: self.namespace.clone(), name: self.name.clone() }
    }

    pub fn stateful_set(&self, group: &str) -> String {
        format!("{}-{group}", self.name)
    }

    pub fn pod(&self, group: &str, ordinal: i32) -> String {
        format!("{}-{group}-{ordinal}", self.name)
    }

    pub fn claim(&self, group: &str, ordinal: i32) -> String {
        self.claim_of(&self.pod(group, ordinal))
    }

    /// Name of the StorageClass for disks of Kubernetes nodes in a group. Names of PersistentVolumes begin with it.
    pub fn local_class(&self, group: &str) -> String {
        format!("{}.{}.{group}", self.namespace, self.name)
    }

    /// Name of the PersistentVolume for the disks of a group on a Kubernetes node.
    pub fn local_disk(&self, group: &str, kube_node: &str) -> String {
        format!("{}.{kube_node}", self.local_class(group))
    }

    /// Directory on a Kubernetes node for the files that a storage node keeps beside its device.
    pub fn records_dir(&self, group: &str) -> String {
        format!("{}/{group}", self.state_dir())
    }

    /// Name of the claim of a pod.
    pub fn claim_of(&self, pod: &str) -> String {
        format!("{CLAIM}-{pod}")
    }

    /// The storage node that the claim belongs to.
    pub fn pod_of<'a>(&self, claim: &'a str) -> Option<&'a str> {
        claim.strip_prefix(CLAIM)?.strip_prefix('-').filter(|pod| self.is_pod(pod))
    }

    /// The ordinal in its group of the storage node that the claim belongs to.
    pub fn ordinal(&self, group: &str, claim: &str) -> Option<i32> {
        let (of, ordinal) = self.pod_of(claim)?.rsplit_once('-')?;
        (of == self.stateful_set(group)).then(|| ordinal.parse().ok()).flatten()
    }

    /// Whether the name has the form of a storage node's pod in this cluster.
    pub fn is_pod(&self, name: &str) -> bool {
        let rest = name.strip_prefix(&self.name).and_then(|rest| rest.strip_prefix('-'));
        let ordinal = rest.and_then(|rest| rest.rsplit_once('-')).map(|(_, ordinal)| ordinal);
        ordinal.is_some_and(|ordinal| !ordinal.is_empty() && ordinal.bytes().all(|byte| byte.is_ascii_digit()))
    }

    pub fn nodes_service(&self) -> String {
        format!("{}-nodes", self.name)
    }

    pub fn api_of_all(&self) -> String {
        format!("{}.{}.svc:{API_PORT}", self.nodes_service(), self.namespace)
    }

    pub fn host_of(&self, pod: &str) -> String {
        format!("{pod}.{}.{}.svc", self.nodes_service(), self.namespace)
    }

    pub fn peer_address(&self, pod: &str) -> String {
        format!("{}:{PEER_PORT}", self.host_of(pod))
    }

    pub fn api_address(&self, pod: &str) -> String {
        format!("{}:{API_PORT}", self.host_of(pod))
    }

    /// Name of the Secret with the key of the certificate authority. Only the operator reads it.
    pub fn authority(&self) -> String {
        format!("{}-ca", self.name)
    }

    /// Name of the ConfigMap with the certificate of the authority, for processes that have no certificate yet.
    pub fn trust(&self) -> String {
        format!("{}-ca", self.name)
    }

    pub fn nodes_tls(&self) -> String {
        format!("{}-nodes-tls", self.name)
    }

    pub fn csi_controller_tls(&self) -> String {
        format!("{}-csi-controller-tls", self.name)
    }

    pub fn pool_tls(&self, pool: &str) -> String {
        format!("{}-{pool}-tls", self.name)
    }

    /// Name of the ConfigMap with the bootstrap record.
    pub fn bootstrap_record(&self) -> String {
        format!("{}-founding", self.name)
    }

    pub fn part(&self, part: &str) -> String {
        format!("{}-{part}", self.name)
    }

    /// Directory on a Kubernetes node for files that outlive the pods, but not a restart of the node.
    pub fn run_dir(&self) -> String {
        format!("/run/holdfast/{}.{}", self.namespace, self.name)
    }

    /// Directory on a Kubernetes node for files that outlive a restart of the node.
    pub fn state_dir(&self) -> String {
        format!("/var/lib/holdfast/{}.{}", self.namespace, self.name)
    }

    pub fn agent_dir(&self) -> String {
        format!("{}/agent", self.state_dir())
    }

    /// Name of a cluster-scoped object. It contains the namespace, because two clusters may have the same name.
    pub fn global(&self, part: &str) -> String {
        format!("holdfast:{}:{}:{part}", self.namespace, self.name)
    }

    /// Selects the pods of the storage nodes.
    pub fn node_selector(&self) -> String {
        use holdfast_crds::names::LABEL_CLUSTER;
        format!("{LABEL_CLUSTER}={},app.kubernetes.io/component=storage-node", self.name)
    }
}
