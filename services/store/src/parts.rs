//! The task of each volume of the pool, which lists and serves it as the part that its label names.

use std::sync::Arc;

use holdfast_service_names::part_in;
use holdfast_service_server::Route;
use tokio::sync::{mpsc, watch};

use crate::process::Process;
use crate::store_routes::StoreRoutes;
use crate::volume::Volume;
use crate::{Service, site};

/// Takes a volume off the list, however its task ends.
struct Listing<'a, S: Service> {
    process: &'a Process<S>,
    volume: Arc<Volume<S>>,
}

impl<S: Service> Process<S> {
    pub(crate) async fn serve_volume(self: Arc<Self>, route: Arc<Route<S::Held>>) {
        while let Some(label) = route.volume().map(|volume| volume.service) {
            tokio::select! {
                () = route.wait_until(|volume| volume.is_none_or(|volume| volume.service != label)) => {}
                () = self.serve_part(&route, &label) => {}
            }
        }
    }

    /// It never returns.
    async fn serve_part(self: &Arc<Self>, route: &Arc<Route<S::Held>>, label: &str) {
        let Some((store, part)) = part_in(self.server.config.pool, label) else {
            self.server
                .report_failure(route, "its label names no part of a store, or its storage nodes are not updated yet");
            return std::future::pending().await;
        };
        let (readings, requested_readings) = mpsc::unbounded_channel();
        let (entrance, entrances) = watch::channel(None);
        let listing =
            self.list(Volume { store: store.to_owned(), part, route: Arc::clone(route), entrances, readings });
        let routes = StoreRoutes::new(self, &listing.volume);
        let holding = self.server.hold(route, |attached| S::hold(routes.clone(), part, attached));
        if part > 0 {
            return holding.await;
        }
        tokio::join!(holding, site::serve(&routes, route, entrance, requested_readings));
    }

    fn list(&self, volume: Volume<S>) -> Listing<'_, S> {
        let volume = Arc::new(volume);
        let mut stores = self.stores.lock();
        let volumes = stores.entry(volume.store.clone()).or_default();
        volumes.push(Arc::clone(&volume));
        volumes.sort_by_key(|volume| volume.part);
        Listing { process: self, volume }
    }
}

impl<S: Service> Drop for Listing<'_, S> {
    fn drop(&mut self) {
        let mut stores = self.process.stores.lock();
        let volumes = stores.get_mut(&self.volume.store).expect("the volume is listed");
        volumes.retain(|volume| !Arc::ptr_eq(volume, &self.volume));
        if volumes.is_empty() {
            stores.remove(&self.volume.store);
        }
    }
}
