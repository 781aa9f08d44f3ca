//! [`StoreRoutes`]: brings a call to the holder of a part of one store, which may be this server.

use std::sync::Arc;

use holdfast_service_server::Route;
use holdfast_types::id::VolumeId;

use crate::Service;
use crate::message::{Message, Unanswered};
use crate::process::Process;
use crate::volume::Volume;

pub struct StoreRoutes<S: Service> {
    pub process: Arc<Process<S>>,
    pub store: String,
    /// The part for which these were made; for a gateway it is part 0. Another store may get the same name after it.
    pub volume: VolumeId,
}

impl<S: Service> StoreRoutes<S> {
    pub fn new(process: &Arc<Process<S>>, volume: &Volume<S>) -> StoreRoutes<S> {
        StoreRoutes { process: Arc::clone(process), store: volume.store.clone(), volume: volume.route.id }
    }

    /// By their parts.
    pub fn volumes(&self) -> Vec<Arc<Volume<S>>> {
        self.process.volumes_of(&self.store)
    }

    /// Sends the call once. `long_bytes`: about how much travels in one direction, beside the data of the message.
    ///
    /// # Errors
    /// The part has no holder, has got another one, or cannot be reached.
    pub async fn call(&self, part: u8, message: Message, long_bytes: usize) -> Result<Message, Unanswered> {
        let route = self.route(part)?;
        let (holder, epoch) = route.holder().ok_or_else(missing)?;
        let calling = async {
            if holder == self.process.server.standby.holder() {
                serve_here::<S>(&route, message).await
            } else {
                self.process.peers.call(&self.process.server, &holder, route.id, message, long_bytes).await
            }
        };
        tokio::select! {
            biased;
            answer = calling => answer,
            // A holder that is paused or cut off closes nothing.
            () = route.wait_for_end_of(epoch) => Err(Unanswered("it has got another holder".into())),
        }
    }

    fn route(&self, part: u8) -> Result<Arc<Route<S::Held>>, Unanswered> {
        let stores = self.process.stores.lock();
        let volumes = stores.get(&self.store).ok_or_else(missing)?;
        if volumes.windows(2).any(|pair| pair[0].part == pair[1].part) {
            return Err(Unanswered(format!("two stores are named {}; delete the volumes of one", self.store)));
        }
        if volumes.iter().all(|volume| volume.route.id != self.volume) {
            return Err(missing());
        }
        volumes.iter().find(|volume| volume.part == part).map(|volume| Arc::clone(&volume.route)).ok_or_else(missing)
    }
}

impl<S: Service> Clone for StoreRoutes<S> {
    fn clone(&self) -> StoreRoutes<S> {
        StoreRoutes { process: Arc::clone(&self.process), store: self.store.clone(), volume: self.volume }
    }
}

/// Waits until this server has the volume open.
pub(crate) async fn serve_here<S: Service>(route: &Route<S::Held>, message: Message) -> Result<Message, Unanswered> {
    let held = route.opened().await.ok_or_else(missing)?;
    tokio::select! {
        biased;
        answer = S::serve(&held, message) => answer,
        () = route.wait_for_closing_of(&held) => Err(Unanswered("its holder has closed it".into())),
    }
}

fn missing() -> Unanswered {
    Unanswered("its volume has no quorum, or was deleted; run `holdfast explain cluster`".into())
}
