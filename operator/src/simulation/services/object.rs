//! [`Object`]: one of the objects that the simulated person works with.

use serde_json::{Value, json};

use crate::simulation::controllers::World;

pub const KEYSPACE: Object = Object { resource: "keyspaces", name: "shop/config" };
pub const KEYSPACE_CLAIM: Object = Object { resource: "persistentvolumeclaims", name: "shop/config-etcd" };
pub const STORE: Object = Object { resource: "s3stores", name: "files" };
pub const BUCKET: Object = Object { resource: "bucketclaims", name: "shop/photos" };
/// Each with the service that it mirrors.
pub const MIRRORS: [(Object, &str); 2] = [
    (Object { resource: "volumemirrors", name: "shop/config" }, "keyspace/config"),
    (Object { resource: "volumemirrors", name: "storage/files" }, "s3/files"),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Object {
    pub resource: &'static str,
    pub name: &'static str,
}

impl Object {
    /// Null if it does not exist.
    pub fn get(self, site: &World) -> Value {
        site.api.get(self.resource, self.name).unwrap_or_default()
    }

    pub fn exists(self, site: &World) -> bool {
        !self.get(site).is_null()
    }

    /// Whether only its finalizers keep it.
    pub fn is_deleted(self, site: &World) -> bool {
        !self.get(site)["metadata"]["deletionTimestamp"].is_null()
    }

    /// That of its condition Ready, or nothing.
    pub fn reason(self, site: &World) -> String {
        let object = self.get(site);
        let ready = object["status"]["conditions"]
            .as_array()
            .into_iter()
            .flatten()
            .find(|condition| condition["type"] == "Ready");
        ready.and_then(|ready| ready["reason"].as_str()).unwrap_or_default().to_owned()
    }

    pub fn is_observed(self, site: &World) -> bool {
        let object = self.get(site);
        object["status"]["observedGeneration"] == object["metadata"]["generation"]
    }

    pub fn apply(self, site: &World, spec: Value) {
        site.api.apply(self.resource, self.name, json!({ "spec": spec }));
    }

    pub fn delete(self, site: &World) {
        site.api.delete(self.resource, self.name);
    }
}
