//! [`Endpoint`]: the two Services by which the clients in a namespace reach the servers of a pool. Pure.

use holdfast_crds::names::LABEL_CLUSTER;
use holdfast_reasons::Obstacle;
use holdfast_service_names::Kind;
use kube::ResourceExt as _;
use serde_json::{Value, json};

use super::owner::{self, Owner, reference_to};
use super::volume::ServiceVolume;
use crate::object::Object;

pub struct Endpoint {
    pub kind: Kind,
    pub client_port: u16,
}

impl Endpoint {
    /// The name of the Service in the namespace of the owner.
    pub fn alias_name(&self, owner: &str) -> String {
        format!("{owner}-{}", self.kind.server_command())
    }

    /// The names that resolve to that Service, the shortest first.
    pub fn host_names(&self, owner: &impl Owner, cluster_domain: &str) -> [String; 4] {
        owner::host_names(&owner.namespace().unwrap_or_default(), &self.alias_name(&owner.name_any()), cluster_domain)
    }

    pub fn url(&self, owner: &impl Owner, scheme: &str) -> String {
        let [_, _, host, _] = self.host_names(owner, "");
        format!("{scheme}://{host}:{}", self.client_port)
    }

    pub fn target_name(&self, volume: &ServiceVolume) -> String {
        format!("{}-{}", self.kind.command(), volume.volume.volume_id)
    }

    /// The Service that selects the servers, in their namespace. It ends with the Volume, since a later service may get the port.
    pub fn target(&self, volume: &ServiceVolume) -> Result<Object, Obstacle> {
        let cluster = &volume.object.spec.cluster_ref;
        let mut port = self.port();
        port["targetPort"] = json!(volume.port()?);
        Ok(Object(json!({
            "apiVersion": "v1",
            "kind": "Service",
            "metadata": {
                "name": self.target_name(volume),
                "namespace": cluster.namespace,
                "labels": { "app.kubernetes.io/managed-by": "holdfast-operator" },
                "ownerReferences": [reference_to(&*volume.object)],
            },
            "spec": {
                "selector": { "app.kubernetes.io/component": self.kind.pool(), LABEL_CLUSTER: cluster.name },
                "ports": [port],
            },
        })))
    }

    /// The Service in the namespace of the owner, which is another name for `target`.
    pub fn alias(&self, owner: &impl Owner, target: &Object, cluster_domain: &str) -> Object {
        let host = format!("{}.{}.svc.{cluster_domain}", target.name(), target.namespace().unwrap_or_default());
        owner
            .owned("Service", &owner.namespace().unwrap_or_default(), &self.alias_name(&owner.name_any()))
            .with("spec", json!({ "type": "ExternalName", "externalName": host, "ports": [self.port()] }))
    }

    fn port(&self) -> Value {
        json!({ "name": self.kind.server_command(), "port": self.client_port, "protocol": "TCP" })
    }
}
