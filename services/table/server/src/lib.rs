//! `holdfast serve tables`: one server of the pool of table stores.
//!
//! Every server is a gateway of every store, at that store's port. It also holds some of their parts, and serves the calls that
//! gateways and other parts have for those.

#![forbid(unsafe_code)]

mod admin;
mod held;
mod holders;
mod keys;
mod metrics;
mod refusal;
mod service;
mod status;
mod storage;

use std::sync::Arc;

use anyhow::Result;
use holdfast_service_server::Config;
use holdfast_wire_api::v1;

use crate::service::Tables;

type Process = holdfast_service_store::Process<Tables>;
type StoreRoutes = holdfast_service_store::StoreRoutes<Tables>;
type Volume = holdfast_service_store::Volume<Tables>;
type Stored = holdfast_service_store::Stored<v1::TableSettings>;

/// Runs until SIGINT or SIGTERM, and hands its parts over then. `moves_constantly`: for tests, items move without a need.
///
/// # Errors
/// It cannot start.
pub fn run(config: Config, moves_constantly: bool) -> Result<()> {
    holdfast_service_server::run(config, async |server, listeners| {
        let process = Process::new(server, Tables::new(moves_constantly));
        let admin = admin::service(Arc::clone(&process));
        let probes = metrics::Probes(Arc::clone(&process));
        process.serve(listeners, admin, probes).await
    })
}
