//! [`Service`]: a kind of service, and how it appears in Kubernetes.

use holdfast_service_names::Kind;
use kube::core::ApiResource;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::names::{LABEL_KEYSPACE, LABEL_S3_STORE, LABEL_TABLE_STORE, S3_PART, TABLE_PART};
use crate::{Keyspace, PoolServers, S3Store, StorageClusterSpec, TableStore};

/// What servers make of a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Service {
    /// A file system that several Kubernetes nodes mount.
    Share,
    /// What clients of etcd use as their cluster.
    Keyspace,
    /// The index or a data volume of an S3 store.
    S3,
    /// A part of a table store.
    Tables,
}

/// The kind of object that asks for a service. Its status names the Volumes, in `volume` or in `volumes`.
pub struct ServiceObject {
    pub resource: ApiResource,
    /// Its claims have this label, with its name.
    pub label: &'static str,
    /// If it has several claims: the label with the number of each, and the annotation `SERVICE/NUMBER` of its Volume.
    pub part_label: Option<&'static str>,
    /// Otherwise it serves all namespaces, and its claims are in that of the StorageCluster.
    pub is_namespaced: bool,
}

impl ServiceObject {
    /// The name that its pool and the command line have for a service with several claims. A namespace has no dot, so the
    /// services of two namespaces never have the same.
    pub fn service_name(&self, namespace: &str, name: &str) -> String {
        if self.is_namespaced { format!("{name}.{namespace}") } else { name.to_owned() }
    }
}

impl Service {
    pub fn kind(self) -> Kind {
        Kind::ALL.into_iter().find(|kind| Service::from(*kind) == self).expect("each service has a kind")
    }

    /// `None`: a claim of the user asks for it.
    pub fn object(self) -> Option<ServiceObject> {
        match self {
            Service::Share => None,
            Service::Keyspace => Some(ServiceObject {
                resource: ApiResource::erase::<Keyspace>(&()),
                label: LABEL_KEYSPACE,
                part_label: None,
                is_namespaced: true,
            }),
            Service::S3 => Some(ServiceObject {
                resource: ApiResource::erase::<S3Store>(&()),
                label: LABEL_S3_STORE,
                part_label: Some(S3_PART),
                is_namespaced: false,
            }),
            Service::Tables => Some(ServiceObject {
                resource: ApiResource::erase::<TableStore>(&()),
                label: LABEL_TABLE_STORE,
                part_label: Some(TABLE_PART),
                is_namespaced: true,
            }),
        }
    }

    /// The settings of its pool.
    pub fn servers(self, cluster: &StorageClusterSpec) -> PoolServers {
        let servers = match self {
            Service::Share => &cluster.shares,
            Service::Keyspace => &cluster.keyspaces,
            Service::S3 => &cluster.s3,
            Service::Tables => &cluster.tables,
        };
        servers.clone().unwrap_or_default()
    }
}

impl From<Kind> for Service {
    fn from(kind: Kind) -> Service {
        match kind {
            Kind::Share => Service::Share,
            Kind::Keyspace => Service::Keyspace,
            Kind::S3Store => Service::S3,
            Kind::TableStore => Service::Tables,
        }
    }
}
