//! Reconciles S3Stores and BucketClaims. The invariants are those of [`crate::service`].
//!
//! Clients need no operator: the Service selects all gateways, and keys and buckets are in the index of the store.

pub mod bucket;
pub mod store;

#[cfg(test)]
fn parsed<T: serde::de::DeserializeOwned>(name: &str, spec: &serde_json::Value, status: &serde_json::Value) -> T {
    let metadata = serde_json::json!({ "name": name, "namespace": "shop", "uid": "1" });
    serde_json::from_value(serde_json::json!({ "metadata": metadata, "spec": spec, "status": status })).unwrap()
}
