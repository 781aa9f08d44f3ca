//! What the controllers of Keyspaces, S3Stores, BucketClaims and TableStores have in common.
//!
//! The data of a service is in claims, so that quotas, StorageClasses, snapshots and backups work as for any volume.
//!
//! Invariants:
//! 1. A claim, Service or Secret is changed only if its label names this object.
//! 2. A service that has had a volume never gets an empty one in its place.
//! 3. An object that retains a claim owns it only until that is bound, which is before any client can write. It never
//!    owns one whose volume is used earlier.
//! 4. A reconcile that finds everything as it should be writes nothing.

pub mod certificate;
pub mod change;
pub mod claim;
pub mod credentials;
pub mod endpoint;
pub mod owner;
pub mod parts;
pub mod plan;
pub mod reconcile;
pub mod sources;
mod status;
pub mod volume;

#[cfg(test)]
pub fn parsed<T: serde::de::DeserializeOwned>(name: &str, spec: &serde_json::Value, status: &serde_json::Value) -> T {
    let metadata = serde_json::json!({ "name": name, "namespace": "shop", "uid": "1" });
    serde_json::from_value(serde_json::json!({ "metadata": metadata, "spec": spec, "status": status })).unwrap()
}
