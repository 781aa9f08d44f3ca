//! [`Route`]: the way to one volume of the pool.

use std::sync::Arc;

use holdfast_daemon_standby::Assignment;
use holdfast_types::id::VolumeId;
use holdfast_wire_api::v1;
use tokio::sync::watch;

pub struct Route<T> {
    pub id: VolumeId,
    assignment: Assignment,
    /// There while this server holds it and has opened it.
    pub(crate) open: watch::Sender<Option<Arc<T>>>,
}

impl<T> Route<T> {
    pub(crate) fn new(id: VolumeId, assignment: Assignment) -> Route<T> {
        Route { id, assignment, open: watch::Sender::new(None) }
    }

    /// `None`: the volume has left the pool, or no storage node reports it.
    pub fn volume(&self) -> Option<v1::PoolVolume> {
        self.assignment.borrow().clone()
    }

    /// With its epoch.
    pub fn holder(&self) -> Option<(String, u64)> {
        self.assignment.borrow().as_ref().map(|volume| (volume.holder.clone(), volume.epoch))
    }

    pub async fn wait_until(&self, condition: impl Fn(Option<&v1::PoolVolume>) -> bool) {
        let _ = self.assignment.clone().wait_for(|volume| condition(volume.as_ref())).await;
    }

    /// Waits until the volume has another holder, or is gone.
    pub async fn wait_for_end_of(&self, epoch: u64) {
        self.wait_until(|volume| volume.is_none_or(|volume| volume.epoch != epoch)).await;
    }

    /// Waits until this server has the volume open.
    pub async fn opened(&self) -> Arc<T> {
        if let Some(open) = &*self.open.borrow() {
            return Arc::clone(open);
        }
        let open = self.open.subscribe().wait_for(Option::is_some).await.ok().and_then(|open| open.clone());
        open.expect("the route has the sender")
    }

    /// Waits until this opening has ended. Its requests may never be answered then.
    pub async fn wait_for_closing_of(&self, opened: &Arc<T>) {
        let mut open = self.open.subscribe();
        let _ = open.wait_for(|open| open.as_ref().is_none_or(|open| !Arc::ptr_eq(open, opened))).await;
    }
}
