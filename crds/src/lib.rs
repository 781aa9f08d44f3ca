//! The Kubernetes API of Holdfast: the types of the group `holdfast.dev/v1alpha1` and their YAML.
//!
//! This crate has types, names and validation rules for the API server; it has no client and no controller. The YAML
//! in the chart is generated from these types (`cargo run -p holdfast-crds -- generate DIR`), and a test fails if the
//! two differ.
//!
//! Invariants:
//! 1. `spec` is what a person requests; `status` is a projection of the storage cluster's state, which can be rebuilt
//!    from the storage cluster at any time.
//! 2. Conditions are `metav1.Condition`. Ready, Reconciling and Stalled have the meaning that kstatus defines. Stalled
//!    and Reconciling exist only while they are true.
//! 3. A status contains only values that change with a state transition: no heartbeats, rates or log indexes.

#![forbid(unsafe_code)]
// The definitions of the printer columns repeat the same attributes.
#![allow(clippy::duplicated_attributes)]

mod backup;
mod backup_store;
mod cluster;
pub mod describe;
mod keyspace;
pub mod names;
mod node;
pub mod pods;
pub mod quantity;
mod schedule;
mod volume;
mod yaml;

pub use backup::{BackupGroup, ClaimSettings, Consistency, VolumeBackup, VolumeBackupSpec, VolumeBackupStatus};
pub use backup_store::{
    AzureLocation, BackupStore, BackupStoreSpec, BackupStoreStatus, ClaimLocation, GcsLocation, LockMode, MoverPod,
    ObjectLock, Reading, S3Location, TransferLimits,
};
pub use cluster::{
    Capacity, CsiPlacement, Defaults, DeletionPolicy, Disruption, Encryption, FormerMember, HostPathDisk, MemberStatus,
    Members, NodeGroup, PodFailover, PodMetadata, PoolServers, RawDevice, Security, Storage, StorageCluster,
    StorageClusterSpec, StorageClusterStatus, Update, UpdateType, VolumeClaimDisk, VolumeCounts,
};
pub use keyspace::{
    Keyspace, KeyspaceDeletionPolicy, KeyspaceSource, KeyspaceSourceKind, KeyspaceSpec, KeyspaceStatus, KeyspaceTls,
};
pub use node::{StorageDisk, StorageDiskSpec, StorageDiskStatus, StorageNode, StorageNodeSpec, StorageNodeStatus};
pub use schedule::{
    ClaimProtection, Keep, RestoreTest, RestoreTestResult, RestoreTestSchedule, VolumeBackupSchedule,
    VolumeBackupScheduleSpec, VolumeBackupScheduleStatus,
};
pub use volume::{
    Attachment, BackupSource, ClusterRef, KeyProvider, KubernetesUse, LastError, Placement, Qos, Service, Spread,
    Volume, VolumeEncryption, VolumeReplica, VolumeSnapshot, VolumeSource, VolumeSpec, VolumeStatus, VolumeUsage,
};
pub use yaml::{Document, documents};
