//! Health probes and metrics on a thread of their own, so that they and the work of a process never wait for each
//! other.

use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::{Context, Result};
use holdfast_wire_api::http::Source;

/// Serves probes and metrics in the background, for the life of the process.
///
/// # Errors
/// The address cannot be listened on.
pub fn serve<S: Source>(address: SocketAddr, source: Arc<S>) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().context("start the runtime")?;
    let listener = runtime.block_on(async { holdfast_wire_api::http::listen(address) });
    let listener = listener.with_context(|| format!("listen on {address}"))?;
    std::thread::Builder::new()
        .name("http".into())
        .spawn(move || runtime.block_on(holdfast_wire_api::http::serve(listener, source)))
        .context("start a thread")?;
    Ok(())
}
