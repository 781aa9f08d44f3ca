//! The gateway of one store on this server: its port, and the settings that it follows.

use std::sync::Arc;
use std::time::Duration;

use holdfast_service_server::Route;
use tokio::net::TcpListener;
use tokio::sync::{Semaphore, mpsc, oneshot, watch};
use tracing::Instrument as _;

use crate::process::Process;
use crate::store_routes::StoreRoutes;
use crate::{Entrance, Service, connection};

/// For a server that has missed the call after a change.
const SETTINGS_READ_EVERY: Duration = Duration::from_secs(1);
/// For one store on one server.
const CONNECTIONS_MAX: usize = 8192;

type Publisher<S> = watch::Sender<Option<Arc<Entrance<S>>>>;
type Readings = mpsc::UnboundedReceiver<oneshot::Sender<()>>;

pub(crate) async fn serve<S: Service>(
    routes: &StoreRoutes<S>,
    first_part: &Route<S::Held>,
    entrance: Publisher<S>,
    requested_readings: Readings,
) {
    let listener = routes.process.server.bind(first_part).await;
    tokio::join!(accept(&routes.process, listener, &entrance), follow_settings(routes, &entrance, requested_readings));
}

/// Closes the port when the server stops.
async fn accept<S: Service>(process: &Process<S>, listener: TcpListener, entrance: &Publisher<S>) {
    let connections = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    while let Some((stream, peer)) = process.server.accept(&listener).await {
        let Ok(permit) = Arc::clone(&connections).try_acquire_owned() else { continue };
        let entrances = entrance.subscribe();
        let is_stopping = process.server.is_stopping.subscribe();
        let counted = (permit, process.connections.subscribe());
        let serving = async move {
            if let Err(error) = connection::serve(stream, entrances, is_stopping).await {
                tracing::debug!("a connection has failed: {error:#}");
            }
            drop(counted);
        };
        tokio::spawn(serving.instrument(tracing::error_span!("connection", %peer)));
    }
}

async fn follow_settings<S: Service>(
    routes: &StoreRoutes<S>,
    entrance: &Publisher<S>,
    mut requested_readings: Readings,
) {
    let mut waiting = Vec::new();
    loop {
        let former = entrance.borrow().clone();
        match S::next_entrance(routes, former.as_deref()).await {
            Ok(Some(next)) => drop(entrance.send_replace(Some(Arc::new(next)))),
            Ok(None) => {}
            Err(error) => {
                tracing::warn!(store = routes.store, "cannot read the settings of a store; trying again: {error:#}")
            }
        }
        waiting.clear();
        let _ = tokio::time::timeout(SETTINGS_READ_EVERY, requested_readings.recv_many(&mut waiting, usize::MAX)).await;
    }
}
