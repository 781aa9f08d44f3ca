//! `holdfast-console`: the console in Kubernetes.
//!
//! It reads the storage cluster with the certificate of the CSI controller, and objects with its own ServiceAccount, which
//! may change nothing. It changes objects with the token of the user who is logged in, so admission and the audit log of the API
//! server apply as they do to kubectl.

#![forbid(unsafe_code)]

mod inventory;
mod plan;
mod platform;
mod reflector;
mod request;
mod rights;
mod sessions;
mod settings;

use std::sync::Arc;

use anyhow::Context as _;
use clap::Parser as _;
use holdfast_daemon_process::logging::{self, Format};
use holdfast_daemon_process::signals;

use crate::platform::Kubernetes;
use crate::settings::Settings;

fn main() -> anyhow::Result<()> {
    let settings = Settings::parse();
    logging::init(Format::Text, "info,kube=warn", &["RUST_LOG"]);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().context("start the runtime")?;
    runtime.block_on(run(settings))
}

async fn run(settings: Settings) -> anyhow::Result<()> {
    let termination = signals::termination().context("wait for signals")?;
    let config = kube::Config::infer().await.context("configure the Kubernetes client")?;
    let address = settings.listen;
    let listener = holdfast_wire_api::http::listen(address).with_context(|| format!("listen on {address}"))?;
    let platform = Kubernetes::start(config, settings.cluster).context("create the Kubernetes client")?;
    tracing::info!(%address, "serving the console");
    tokio::select! {
        never = holdfast_console_server::serve(listener, Arc::new(platform)) => never,
        () = termination => Ok(()),
    }
}
