//! Reconciles S3Stores and BucketClaims. The invariants are those of [`crate::service`].
//!
//! Clients need no operator: the Service selects all gateways, and keys and buckets are in the index of the store.

pub mod bucket;
pub mod store;
