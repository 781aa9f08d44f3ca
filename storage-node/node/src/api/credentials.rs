//! Certificates that are replaced while the node runs: their files are checked at intervals, and on SIGHUP.
//!
//! Connections keep the certificates they began with, as long as their authority is trusted; new ones, in both directions, use the present files. Files that
//! cannot be used change nothing: their replacement may still be under way. They are tried again at each check, since
//! they may not be valid yet.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use holdfast_wire_transport::TlsConfigs;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;

use super::services::Services;
use crate::control::{Answer, Call};

/// Interval between two checks of the files; certificates are replaced long before they expire.
const POLL_INTERVAL: Duration = Duration::from_secs(10);

/// Applies replaced certificates for as long as the node runs.
pub(crate) async fn keep(services: Arc<Services>, tls: watch::Sender<TlsConfigs>) -> io::Result<()> {
    let mut hangup = signal(SignalKind::hangup())?;
    let (mut checked_files, mut is_refused) = (services.config.credential_files(), false);
    loop {
        tokio::select! { _ = hangup.recv() => {}, () = tokio::time::sleep(POLL_INTERVAL) => {} }
        let found = services.config.credential_files();
        let has_changed = found != checked_files;
        if !has_changed && !is_refused {
            continue;
        }
        checked_files = found;
        let replaced = replace(&services, &tls).await;
        is_refused = replaced.is_err();
        match replaced {
            Ok(()) => tracing::info!("the certificates were replaced: new connections use them"),
            Err(_) if !has_changed => {}
            Err(error) => tracing::error!("the certificates in the directory cannot be used: {error:#}"),
        }
    }
}

async fn replace(services: &Services, tls: &watch::Sender<TlsConfigs>) -> Result<()> {
    let (identity, roots) = services.config.credentials()?;
    let id = identity.peer().id;
    ensure!(id == services.node.as_u128(), "the certificate belongs to another node: {id:032x}");
    let configs = TlsConfigs::new(&identity, &roots).context("build a TLS configuration from the certificates")?;
    if let Answer::Refused(reason) = services.control.call(Call::Credentials(Box::new((identity, roots)))).await {
        anyhow::bail!(reason);
    }
    tls.send_replace(configs);
    Ok(())
}
