//! Strings that programs compare: labels, finalizers, condition types, the name of the CSI driver.

pub const GROUP: &str = "holdfast.dev";
/// Name of the CSI driver. A Kubernetes cluster has only one of them.
pub const CSI_DRIVER: &str = "csi.holdfast.dev";

/// Port of the API of a server of shares.
pub const SHARES_API_PORT: u16 = holdfast_service_names::SHARES_API_PORT;

/// Port at which a server of shares gives agents the address of a share.
pub const SHARES_DIRECTORY_PORT: u16 = SHARES_API_PORT + 1;

/// Component of the servers of shares. Their Deployment and their Service have the name of the StorageCluster, a hyphen and this.
pub const SHARES: &str = holdfast_service_names::SHARE_POOL;

/// As [`SHARES`], for the servers of keyspaces.
pub const KEYSPACES: &str = holdfast_service_names::KEYSPACE_POOL;

/// Label of the claim, the Service and the Secrets of a Keyspace; its value is the name of the Keyspace. The volume of a
/// claim that has it is created for the servers of keyspaces.
pub const LABEL_KEYSPACE: &str = "holdfast.dev/keyspace";

/// As [`SHARES`], for the servers of S3.
pub const S3: &str = holdfast_service_names::S3_POOL;
/// Component of the gateways of S3 on every Kubernetes node.
pub const S3_CACHE: &str = "s3-cache";
/// Label of the pods of both, with the value `true`.
pub const LABEL_S3_GATEWAY: &str = "holdfast.dev/s3-gateway";
/// Label of the claims and the Service of an S3Store; its value is the name of the S3Store.
pub const LABEL_S3_STORE: &str = "holdfast.dev/s3-store";
/// Label of such a claim, with its number; only in the namespace of the StorageCluster does it make the volume a part of the
/// store. Also an annotation of its Volume: `STORE/NUMBER`.
pub const S3_PART: &str = "holdfast.dev/s3-part";
/// Label of the Secrets of a BucketClaim; its value is the name of the claim.
pub const LABEL_BUCKET_CLAIM: &str = "holdfast.dev/bucket-claim";
/// Finalizer of a Keyspace: with `deletionPolicy: Delete` its claim is deleted. Also that of its claim, until then.
pub const KEYSPACE_FINALIZER: &str = "holdfast.dev/keyspace";
/// Finalizer of an S3Store and of a BucketClaim: keys end, and with `deletionPolicy: Delete` the data is deleted.
pub const S3_FINALIZER: &str = "holdfast.dev/s3";

/// Label of the claims, the Service and the Secrets of a TableStore; its value is the name of the TableStore.
pub const LABEL_TABLE_STORE: &str = "holdfast.dev/table-store";
/// Label of such a claim, with its number. Also an annotation of its Volume: `STORE.NAMESPACE/NUMBER`.
pub const TABLE_PART: &str = "holdfast.dev/table-part";
/// Finalizer of a TableStore: with `deletionPolicy: Delete` its claims are deleted. Also that of its claims, until then.
pub const TABLE_STORE_FINALIZER: &str = "holdfast.dev/table-store";

/// Finalizer of a VolumeMirror: its volumes are released. It needs neither the store nor the other site.
pub const MIRROR_FINALIZER: &str = "holdfast.dev/mirror";
/// Annotation of a claim that a VolumeMirror has created; its value is the name of the mirror.
pub const CREATED_BY_MIRROR: &str = "holdfast.dev/created-by-mirror";
/// Label of a claim of a drill; its value is the name of the VolumeMirror. No mirror selects such a claim.
pub const LABEL_DRILL_OF: &str = "holdfast.dev/drill-of";

/// Finalizer of a VolumeRevert: a revert that has begun is cancelled.
pub const REVERT_FINALIZER: &str = "holdfast.dev/revert";
/// Annotation of a VolumeRevert with its progress, so that an object that is restored without its status is not carried out again.
pub const REVERT_PROGRESS: &str = "holdfast.dev/revert-progress";
/// Label of a VolumeSnapshot; its value is the name of the VolumeSnapshotSchedule that created it, and will delete it.
pub const LABEL_SNAPSHOT_SCHEDULE: &str = "holdfast.dev/snapshot-schedule";
/// Label of such a VolumeSnapshot, with the UID of its claim.
pub const LABEL_CLAIM_UID: &str = "holdfast.dev/claim-uid";

/// Label of the Kubernetes nodes on which the CSI plugin runs; its value is the name of the node.
pub const TOPOLOGY_NODE: &str = "topology.holdfast.dev/node";

/// Annotations of a Volume, with the name and the namespace of its claim. Its status and its alerts take them from there.
pub const VOLUME_CLAIM: &str = "holdfast.dev/pvc";
pub const VOLUME_CLAIM_NAMESPACE: &str = "holdfast.dev/pvc-namespace";

/// Finalizer of a Volume: the data is deleted before the object is removed.
pub const VOLUME_FINALIZER: &str = "holdfast.dev/volume";
/// Annotation of a Volume object that was created for an existing volume without an object: the volume's identifier.
pub const ADOPTED: &str = "holdfast.dev/adopted-volume-id";
/// Annotation of a Volume: the identifier of its volume. Programs that restore objects drop their status.
pub const VOLUME_ID: &str = "holdfast.dev/volume-id";
/// Annotation of a VolumeBackup, for the same reason: `NAME/LINE/IDENTIFIER`.
pub const BACKUP_ID: &str = "holdfast.dev/backup-id";
/// Annotation of a BackupStore, for the same reason: `NAME/IDENTIFIER`.
pub const STORE_ID: &str = "holdfast.dev/store-id";
/// Annotation of a Keyspace, a TableStore, an S3Store or a BucketClaim, for the same reason: `NAME/VOLUME` or `NAME/BUCKET`.
pub const SERVED: &str = "holdfast.dev/served";
/// Annotation of a claim: `true` lets the backup of an encrypted volume be restored to it without encryption.
pub const DECRYPT: &str = "holdfast.dev/decrypt";
/// Annotation of a new claim: those of its namespace with the same value avoid each other's storage nodes.
pub const APART: &str = "holdfast.dev/apart";
/// Annotation of a pod: `allow` lets it leave a dead Kubernetes node despite volumes of other drivers; `forbid` keeps it.
pub const FAILOVER: &str = "holdfast.dev/failover";
/// Finalizer of a StorageCluster: deletion is blocked while volumes are in use, and with `deletionPolicy: Delete` the
/// operator deletes claims and certificates before the object is removed.
pub const CLUSTER_FINALIZER: &str = "holdfast.dev/cluster";

/// Label of every object that belongs to a StorageCluster; its value is the name of the StorageCluster.
pub const LABEL_CLUSTER: &str = "holdfast.dev/cluster";
/// Label of the pods of storage nodes; its value is the name of their node group.
pub const LABEL_GROUP: &str = "holdfast.dev/group";
/// Label of the pod of a storage node that has no working disk, and that the PodDisruptionBudget does not protect.
pub const LABEL_WITHOUT_DISK: &str = "holdfast.dev/without-disk";
/// Label of a StorageDisk; its value is the name of the StorageNode that has the disk.
pub const LABEL_NODE: &str = "holdfast.dev/node";
/// Label of a VolumeBackup; its value is the name of the schedule that created it.
pub const LABEL_SCHEDULE: &str = "holdfast.dev/schedule";
/// Label of the objects of a mover; its value is the name of the BackupStore.
pub const LABEL_STORE: &str = "holdfast.dev/store";

/// Condition types of all kinds.
pub mod condition {
    /// The object is in the state that its spec requests.
    pub const READY: &str = "Ready";
    /// The object is changing to the state that its spec requests. Exists only while it is true.
    pub const RECONCILING: &str = "Reconciling";
    /// A person has to act before the object can make progress. Exists only while it is true.
    pub const STALLED: &str = "Stalled";
    /// The object works, possibly with fewer replicas or storage nodes than requested.
    pub const AVAILABLE: &str = "Available";
    /// The object works with fewer replicas or storage nodes than requested. Exists only while it is true.
    pub const DEGRADED: &str = "Degraded";
    /// The object is being deleted, and something blocks its deletion. Exists only while it is true.
    pub const DELETION_BLOCKED: &str = "DeletionBlocked";
    /// The loss of one storage node may stop it. Exists only while it is true.
    pub const NO_REDUNDANCY: &str = "NoRedundancy";
    /// No Kubernetes node with a storage node can be drained now. Exists only while it is true.
    pub const DRAINS_BLOCKED: &str = "DrainsBlocked";
    /// Disks are full or almost full. Exists only while it is true.
    pub const DISK_PRESSURE: &str = "DiskPressure";
    /// The storage node or disk accepts new replicas.
    pub const SCHEDULABLE: &str = "Schedulable";
    /// Pods can use the volumes of this cluster, because the CSI driver serves it.
    pub const CSI_READY: &str = "CSIReady";
    /// Every claim of the schedule has a recent backup.
    pub const PROTECTED: &str = "Protected";
    /// The last restore test of every claim of the schedule has passed.
    pub const RESTORE_TESTED: &str = "RestoreTested";
    /// This site of a mirror has writes that the primary lacks, and does not follow it. Exists only while it is true.
    pub const DIVERGED: &str = "Diverged";

    use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;

    /// The condition of this type, if it is true.
    pub fn holding<'a>(conditions: &'a [Condition], kind: &str) -> Option<&'a Condition> {
        conditions.iter().find(|condition| condition.type_ == kind && condition.status == "True")
    }
}

/// How the report of a Kubernetes node begins if it can serve devices; the kind of devices follows. Any other report is the
/// reason why it cannot.
pub const HOST_SERVES: &str = "this node serves volumes as ";
