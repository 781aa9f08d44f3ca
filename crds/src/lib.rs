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
mod balance;
mod bucket_claim;
mod cluster;
mod cluster_ref;
mod data_policy;
pub mod describe;
mod keyspace;
mod mirror;
pub mod names;
mod network;
mod node;
pub mod pods;
pub mod quantity;
mod revert;
mod s3_store;
mod schedule;
mod schema;
mod service;
mod snapshot_schedule;
mod table_store;
mod volume;
mod yaml;

pub use backup::{BackupGroup, ClaimSettings, Consistency, VolumeBackup, VolumeBackupSpec, VolumeBackupStatus};
pub use backup_store::{
    AzureLocation, BackupStore, BackupStoreSpec, BackupStoreStatus, ClaimLocation, GcsLocation, LockMode, MoverPod,
    ObjectLock, Reading, S3Location, TransferLimits,
};
pub use balance::{Balance, BalanceMode};
pub use bucket_claim::{BucketAccess, BucketClaim, BucketClaimSpec, BucketClaimStatus, BucketKey, PublicAccess};
pub use cluster::{
    Capacity, CsiPlacement, Defaults, DeletionPolicy, Disruption, Encryption, FormerMember, HostPathDisk, MemberStatus,
    Members, NodeGroup, PodFailover, PodMetadata, PoolServers, RawDevice, S3Cache, Security, Storage, StorageCluster,
    StorageClusterSpec, StorageClusterStatus, Update, UpdateType, VolumeClaimDisk, VolumeCounts,
};
pub use cluster_ref::ClusterRef;
pub use data_policy::DataPolicy;
pub use keyspace::{Keyspace, KeyspaceSource, KeyspaceSourceKind, KeyspaceSpec, KeyspaceStatus, KeyspaceTls};
pub use mirror::{
    Drill, DrillClaim, KeptData, MirrorRole, MirrorStanding, VolumeMirror, VolumeMirrorSpec, VolumeMirrorStatus,
};
pub use network::Network;
pub use node::{StorageDisk, StorageDiskSpec, StorageDiskStatus, StorageNode, StorageNodeSpec, StorageNodeStatus};
pub use revert::{VolumeRevert, VolumeRevertSpec, VolumeRevertStatus};
pub use s3_store::{S3Store, S3StoreSource, S3StoreSpec, S3StoreStatus};
pub use schedule::{
    ClaimProtection, Keep, RestoreTest, RestoreTestResult, RestoreTestSchedule, VolumeBackupSchedule,
    VolumeBackupScheduleSpec, VolumeBackupScheduleStatus,
};
pub use service::{Service, ServiceObject};
pub use snapshot_schedule::{VolumeSnapshotSchedule, VolumeSnapshotScheduleSpec, VolumeSnapshotScheduleStatus};
pub use table_store::{TableAccess, TableKey, TableStore, TableStoreSource, TableStoreSpec, TableStoreStatus};
pub use volume::{
    Attachment, BackupSource, KeyProvider, KubernetesUse, LastError, Locality, Placement, Qos, Spread, Volume,
    VolumeEncryption, VolumeReplica, VolumeSnapshot, VolumeSource, VolumeSpec, VolumeStatus, VolumeUsage,
};
pub use yaml::{Document, documents};
