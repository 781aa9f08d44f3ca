//! The protobuf API between the processes of Holdfast: services, messages, and the metadata that accompanies an error; a
//! client that finds the leader; and the HTTP server for health probes and metrics.
//!
//! `proto/` is the source. [`v1`] is generated from it and checked in. The test `generated` fails if they differ, and
//! `REWRITE=1 cargo test -p holdfast-wire-api generated` generates it again. This crate contains no
//! policy: servers and clients decide what to send.

#![forbid(unsafe_code)]

mod attachments;
pub mod calls;
pub mod channel;
pub mod cluster_client;
mod fill;
pub mod http;
mod keyspaces;
pub mod labels;
pub mod refusal;
mod s3;
mod services;
mod shares;
mod tables;

/// Package `holdfast.v1`. Included and not declared as a module, so that rustfmt does not change generated code.
#[allow(clippy::all)]
pub mod v1 {
    include!("generated/holdfast.v1.rs");
}

/// The KMS v2 API of Kubernetes.
#[allow(clippy::all)]
pub mod kms {
    include!("generated/v2.rs");
}
