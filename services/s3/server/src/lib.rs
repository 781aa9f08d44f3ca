//! `holdfast serve s3`: one server of the pool of S3 stores.
//!
//! Every server is a gateway of every store, at that store's port. It also holds some of their volumes, and serves the calls
//! that the gateways have for those. So data goes from a gateway to the holder of its volume, and never through the index.

#![forbid(unsafe_code)]

mod admin;
mod descriptions;
mod held;
mod holders;
mod holding;
mod index;
mod metrics;
mod service;
mod settings;
mod spelling;

use std::sync::Arc;

use anyhow::Result;
use holdfast_service_server::Config;

use crate::service::S3;

type Process = holdfast_service_store::Process<S3>;
type StoreRoutes = holdfast_service_store::StoreRoutes<S3>;
type Volume = holdfast_service_store::Volume<S3>;

/// Runs until SIGINT or SIGTERM, and hands its volumes over then. `cache_bytes`: for all stores.
///
/// # Errors
/// It cannot start.
pub fn run(config: Config, cache_bytes: u64) -> Result<()> {
    holdfast_service_server::run(config, async |server, listeners| {
        let process = Process::new(server, S3::new(cache_bytes));
        let admin = admin::service(Arc::clone(&process));
        let probes = metrics::Probes(Arc::clone(&process));
        process.serve(listeners, admin, probes).await
    })
}
