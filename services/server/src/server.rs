//! [`Server`]: what the tasks of this process have in common.

use std::collections::BTreeMap;
use std::sync::Arc;

use holdfast_attach_handle::Volumes;
use holdfast_daemon_standby::{Standby, Tasks};
use holdfast_reasons::Reason;
use holdfast_types::id::VolumeId;
use holdfast_wire_api::v1;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;

use crate::config::Config;
use crate::route::Route;

pub struct Server<T> {
    pub config: Config,
    pub standby: Arc<Standby>,
    pub(crate) volumes: Volumes,
    pub is_stopping: watch::Sender<bool>,
    routes: Mutex<BTreeMap<VolumeId, Arc<Route<T>>>>,
}

impl<T> Server<T> {
    pub(crate) fn new(config: Config, standby: Arc<Standby>, volumes: Volumes) -> Server<T> {
        Server { config, standby, volumes, is_stopping: watch::Sender::new(false), routes: Mutex::default() }
    }

    pub fn routes(&self) -> MutexGuard<'_, BTreeMap<VolumeId, Arc<Route<T>>>> {
        self.routes.lock()
    }

    /// # Errors
    /// The server cannot learn of takeovers.
    pub fn readiness(&self) -> Result<(), String> {
        if self.standby.is_heard() { Ok(()) } else { Err("no storage node hears this server".into()) }
    }

    /// That moves the volume to another server, unless all have failed.
    pub fn report_failure(&self, route: &Route<T>, cause: &str) {
        let name = route.volume().map(|volume| volume.name);
        tracing::error!(volume = name, cause, "cannot serve a volume; trying again");
        let message = format!("its server at {} has failed: {cause:.500}", self.config.listen);
        let failure = v1::Reason { code: Reason::ServerFailed.code().into(), message, ..v1::Reason::default() };
        self.standby.set_failure(route.id, Some(failure));
    }

    /// Opens no further volume, and returns those that are open. New requests do not find them any more.
    pub fn begin_to_stop(&self) -> Vec<Arc<T>> {
        self.is_stopping.send_replace(true);
        self.routes().values().filter_map(|route| route.open.send_replace(None)).collect()
    }
}

impl<T: Send + Sync + 'static> Server<T> {
    /// Runs `serve` for each volume of the pool, for as long as that is in the view.
    pub async fn follow_view<F>(self: Arc<Self>, serve: impl Fn(Arc<Route<T>>) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let (mut tasks, mut views) = (Tasks::default(), self.standby.view());
        loop {
            let volumes = views.borrow_and_update().volumes.clone();
            tasks.assign(&volumes, |id, assignment| {
                let (server, route) = (Arc::clone(&self), Arc::new(Route::new(id, assignment)));
                let serving = serve(Arc::clone(&route));
                async move {
                    server.routes().insert(id, Arc::clone(&route));
                    route.while_in_view(serving).await;
                    server.routes().remove(&id);
                }
            });
            let Ok(()) = views.changed().await else { return };
        }
    }
}
