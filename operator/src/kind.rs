//! What the kinds of objects with a controller have in common: an API, and a status with conditions.

use std::fmt::Debug;

use holdfast_crds::{
    BackupStore, StorageCluster, Volume, VolumeBackup, VolumeBackupSchedule, VolumeMirror, VolumeRevert,
    VolumeSnapshotSchedule,
};
pub use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use k8s_openapi::jiff::Timestamp;
use k8s_openapi::{ClusterResourceScope, NamespaceResourceScope};
use kube::core::object::HasStatus;
use kube::{Api, Client, Resource, ResourceExt as _};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::conditions::Conditions;

pub trait Kind:
    Resource<DynamicType = ()>
    + HasStatus<Status: Clone + Default + PartialEq + Serialize + Send + Sync>
    + Clone
    + Debug
    + DeserializeOwned
    + Send
    + Sync
    + 'static
{
    /// The API that has this object.
    fn api(&self, client: &Client) -> Api<Self>;
    fn conditions(status: &Self::Status) -> &[Condition];
    fn set_conditions(status: &mut Self::Status, conditions: Vec<Condition>);
    fn set_observed_generation(status: &mut Self::Status, generation: Option<i64>);

    /// The status that the object had when it was read.
    fn last_status(&self) -> Self::Status {
        self.status().cloned().unwrap_or_default()
    }

    /// Gives a new status the generation of this object, and the conditions with their transition times. Pure.
    fn complete_status(&self, mut status: Self::Status, conditions: &Conditions, now: Timestamp) -> Self::Status {
        let generation = self.meta().generation;
        let last_conditions = self.status().map(Self::conditions).unwrap_or_default();
        Self::set_conditions(&mut status, conditions.merge(last_conditions, generation, now));
        Self::set_observed_generation(&mut status, generation);
        status
    }
}

/// The second argument is `namespaced_api` or `cluster_api`.
macro_rules! impl_kind {
    ($kind:ty, $api:ident) => {
        impl $crate::kind::Kind for $kind {
            fn api(&self, client: &kube::Client) -> kube::Api<Self> {
                $crate::kind::$api(self, client)
            }

            fn conditions(status: &Self::Status) -> &[$crate::kind::Condition] {
                &status.conditions
            }

            fn set_conditions(status: &mut Self::Status, conditions: Vec<$crate::kind::Condition>) {
                status.conditions = conditions;
            }

            fn set_observed_generation(status: &mut Self::Status, generation: Option<i64>) {
                status.observed_generation = generation;
            }
        }
    };
}
pub(crate) use impl_kind;

impl_kind!(StorageCluster, namespaced_api);
impl_kind!(Volume, cluster_api);
impl_kind!(BackupStore, cluster_api);
impl_kind!(VolumeBackup, namespaced_api);
impl_kind!(VolumeBackupSchedule, namespaced_api);
impl_kind!(VolumeMirror, namespaced_api);
impl_kind!(VolumeRevert, namespaced_api);
impl_kind!(VolumeSnapshotSchedule, namespaced_api);

pub fn namespaced_api<K: Resource<DynamicType = (), Scope = NamespaceResourceScope>>(
    object: &K,
    client: &Client,
) -> Api<K> {
    Api::namespaced(client.clone(), &object.namespace().unwrap_or_default())
}

pub fn cluster_api<K: Resource<DynamicType = (), Scope = ClusterResourceScope>>(_: &K, client: &Client) -> Api<K> {
    Api::all(client.clone())
}
