//! What the controllers of Keyspaces, S3Stores and BucketClaims have in common.
//!
//! The data of a service is in claims, so that quotas, StorageClasses, snapshots and backups work as for any volume.
//!
//! Invariants:
//! 1. A claim, Service or Secret is changed only if its label names this object.
//! 2. A service that has had a volume never gets an empty one in its place.
//! 3. An object that retains a claim owns it only until that is bound, which is before any client can write.
//! 4. A reconcile that finds everything as it should be writes nothing.

pub mod change;
pub mod claim;
pub mod owner;
pub mod plan;
pub mod reconcile;
mod status;
pub mod volume;
