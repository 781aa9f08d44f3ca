//! The HTTP API of S3 for one store: it turns each request into calls of the index and into data, and their answers into a
//! response. It decides no right and no condition of a change; the index does.
//!
//! Invariants:
//! 1. No header or parameter is ignored that asks for encryption, a grant, a lock, a condition or another operation.
//! 2. Nothing is committed before the length, the signature and the checksums of its body are known to be right.

#![forbid(unsafe_code)]

mod absent;
mod acls;
mod attributes;
mod buckets;
mod cors;
mod deleting;
mod encryption;
mod forms;
mod gateway;
mod intake;
mod lifecycle;
mod limits;
mod listing;
mod locks;
mod multipart;
mod operation;
mod policies;
mod reading;
mod request;
mod response;
mod tags;
mod tenants;
mod text;
mod uploads;
mod vetting;
mod writing;
mod xml;

pub use gateway::{Counts, Gateway};
pub use limits::{DOWNLOAD_BUFFER_BYTES, Resources};
pub use request::{Peer, Site};
pub use response::{Body, refuse};
