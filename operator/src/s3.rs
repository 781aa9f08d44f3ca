//! Reconciles S3Stores and BucketClaims. The pure [`plan`] decides and builds; the invariants are those of [`crate::service`].
//!
//! Clients need no operator: the Service selects all gateways, and keys and buckets are in the index of the store.

pub mod bucket;
mod disks;
pub mod plan;
pub mod store;
