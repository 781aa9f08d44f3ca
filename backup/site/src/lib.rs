//! A storage cluster as a site of a mirror: the calls that the operator and the command line have in common.
//!
//! It decides nothing. The crate `mirror` does that, and a [`Platform`] knows where members come from and who moves data.

#![forbid(unsafe_code)]

mod cluster_site;
mod platform;

pub use cluster_site::{ClusterSite, failed};
pub use platform::{Candidate, Platform};
