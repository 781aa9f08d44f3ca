//! Reconciles Keyspaces: the claim with the data, the settings of the keyspace, and the Services and Secrets for its clients.
//!
//! The pure [`plan`] decides, and [`objects`] builds what is applied. The invariants are those of [`crate::service`]. Clients
//! need no operator: the Service selects all servers, and each of them accepts the clients of every keyspace.

pub mod objects;
mod plan;
pub mod reconcile;
