//! A model of Kubernetes and of a storage cluster, for the tests of controllers. It knows none of them.
//!
//! A test takes as much of it as it needs:
//! - [`storage`] has storage nodes and their disks around the production catalogue. It is synchronous, for pure plans.
//! - [`storage_cluster`] serves that over gRPC, and [`api_server`] serves objects to a `kube::Client`. Both run in
//!   memory, and their requests can have [`faults`].
//! - [`mover`] is a backup store with its mover.
//! - [`provisioner`] gives volumes to the claims that controllers create.
//! - [`kubernetes`] adds claims, pods, nodes and the production CSI controller, and runs an operator beside them.
//!
//! Events come from a [`script`], or are drawn with [`dice`].

#![forbid(unsafe_code)]
#![expect(clippy::unwrap_used, reason = "a harness of tests: a panic is how they fail")]

pub mod api_server;
pub mod dice;
pub mod faults;
pub mod kubernetes;
mod memory;
pub mod mover;
pub mod provisioner;
pub mod script;
pub mod storage;
pub mod storage_cluster;
