//! [`Object`]: one of the objects that the simulated person works with.

use serde_json::{Value, json};

use crate::simulation::controllers::World;

pub const KEYSPACE: Object = Object { resource: "keyspaces", name: "shop/config" };
pub const KEYSPACE_CLAIM: Object = Object { resource: "persistentvolumeclaims", name: "shop/config-etcd" };
pub const TABLE_CLAIMS: [Object; 3] = [
    Object { resource: "persistentvolumeclaims", name: "shop/config-tables-0" },
    Object { resource: "persistentvolumeclaims", name: "shop/config-tables-1" },
    Object { resource: "persistentvolumeclaims", name: "shop/config-tables-2" },
];
pub const STORE: Object = Object { resource: "s3stores", name: "files" };
pub const BUCKET: Object = Object { resource: "bucketclaims", name: "shop/photos" };
pub const TABLES: Object = Object { resource: "tablestores", name: "shop/config" };
/// That of the keyspace or the table store, and that of the S3 store.
pub const MIRRORS: [Object; 2] = [
    Object { resource: "volumemirrors", name: "shop/config" },
    Object { resource: "volumemirrors", name: "storage/files" },
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Object {
    pub resource: &'static str,
    pub name: &'static str,
}

impl Object {
    /// Those that its finalizer keeps.
    pub fn claims(self) -> &'static [Object] {
        match self {
            KEYSPACE => &[KEYSPACE_CLAIM],
            TABLES => &TABLE_CLAIMS,
            _ => &[],
        }
    }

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
