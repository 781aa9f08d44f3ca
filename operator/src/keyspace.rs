//! Reconciles Keyspaces: the claim with the data, the settings of the keyspace, and the Services and Secrets for its clients.
//!
//! The data is in a claim, so that quotas, StorageClasses, snapshots and backups work as for any volume. The pure [`plan`]
//! decides, and [`objects`] builds what is applied.
//!
//! Invariants:
//! 1. A claim, Service or Secret is changed only if its label names this keyspace.
//! 2. A keyspace that has had a volume never gets an empty one in its place.
//! 3. With the policy `Retain`, the object owns its claim only until that is bound, which is before any client can write.
//! 4. Clients need no operator: the Service selects all servers, and each of them accepts the clients of every keyspace.

mod objects;
mod plan;
pub mod reconcile;
