//! Attaches a volume whenever this server holds it, and keeps it open for as long as it does.

use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use holdfast_attach_handle::{AttachError, Handle, Volume};
use holdfast_attach_peers::{AttachMode, NodeAddress};
use holdfast_daemon_standby::OFFER_STANDS;
use holdfast_wire_api::v1;

use crate::route::Route;
use crate::server::Server;

/// The pause after a failure doubles from the first to the second.
const PAUSES: Range<Duration> = Duration::from_millis(125)..Duration::from_secs(8);
/// A holder that was replaced fails before it learns that. So only a failure after this pause is reported.
const REPORTED_FROM: Duration = Duration::from_millis(500);
/// A volume that was open for this long has its earlier failures forgotten.
const STABLE_AFTER: Duration = Duration::from_secs(180);

/// A volume that this server holds. Dropping it closes the volume.
pub struct Attached<'a, T> {
    pub server: &'a Server<T>,
    pub route: &'a Route<T>,
    pub volume: v1::PoolVolume,
    pub handle: Arc<Handle>,
    began: Instant,
}

impl<T> Attached<'_, T> {
    /// Requests find it from now on.
    pub fn publish(&self, open: Arc<T>) {
        let (volume, epoch, opening) = (&self.volume.name, self.volume.epoch, self.began.elapsed());
        tracing::info!(volume, epoch, ?opening, "serving a volume");
        self.server.standby.set_failure(self.route.id, None);
        self.route.open.send_replace(Some(open));
    }

    /// Waits until this server offers the volume to another one, holds new requests back, and runs `drain`.
    ///
    /// # Errors
    /// No server has taken the volume, so it has to be opened again.
    pub async fn drain_when_offered(&self, drain: impl Future<Output = ()>) -> Result<!> {
        self.server.standby.wait_for_offer_of(self.route.id).await;
        self.route.open.send_replace(None);
        tokio::join!(drain, tokio::time::sleep(OFFER_STANDS.end));
        bail!("it was offered to the other servers, and none has taken it")
    }
}

impl<T> Drop for Attached<'_, T> {
    fn drop(&mut self) {
        self.route.open.send_replace(None);
        self.handle.release();
    }
}

impl<T> Server<T> {
    /// Runs `hold` in each epoch of this server, and again after a failure. It never returns.
    pub async fn hold<'a, F>(&'a self, route: &'a Route<T>, hold: impl Fn(Attached<'a, T>) -> F)
    where
        F: Future<Output = Result<!>>,
    {
        let mut pause = PAUSES.start;
        let is_own = |volume: &v1::PoolVolume| volume.holder == self.standby.holder() && !*self.is_stopping.borrow();
        loop {
            route.wait_until(|volume| volume.is_some_and(is_own)).await;
            let (Some(volume), began) = (route.volume().filter(is_own), Instant::now()) else {
                tokio::time::sleep(pause).await;
                continue;
            };
            let attempt = async {
                let Err(error) = async { hold(self.attach(route, &volume).await?).await }.await;
                let has_timed_out = matches!(error.downcast_ref(), Some(AttachError::Unavailable { .. }));
                pause = if began.elapsed() >= STABLE_AFTER { PAUSES.start } else { PAUSES.end.min(2 * pause) };
                if pause > REPORTED_FROM || has_timed_out {
                    self.report_failure(route, &format!("{error:#}"));
                } else {
                    tracing::warn!(volume = volume.name, "closed a volume: {error:#}");
                }
                tokio::time::sleep(pause).await;
            };
            let has_moved = tokio::select! {
                () = route.wait_for_end_of(volume.epoch) => true,
                () = attempt => false,
            };
            if has_moved {
                tracing::info!(volume = volume.name, epoch = volume.epoch, "stopped serving a volume");
                pause = PAUSES.start;
            }
        }
    }

    async fn attach<'a>(&'a self, route: &'a Route<T>, volume: &v1::PoolVolume) -> Result<Attached<'a, T>> {
        let began = Instant::now();
        let key = self.config.keys.unwrap_field(&volume.wrapped_key).await.context("unwrap its key")?;
        let nodes = volume.replicas.iter().map(|replica| NodeAddress::parse(&replica.node_id, &replica.peer_address));
        let replicas = Volume { id: route.id, nodes: nodes.collect::<Result<_, _>>().map_err(anyhow::Error::msg)? };
        let handle = self.volumes.attach(replicas, AttachMode::Resume { epoch: volume.epoch }, key).await;
        let handle = Arc::new(handle.context("attach its volume")?);
        Ok(Attached { server: self, route, volume: volume.clone(), handle, began })
    }
}
