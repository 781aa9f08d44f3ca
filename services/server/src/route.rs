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

    /// `None`: the volume has left the view first. If it returns, it gets a new route, so this one never has a holder again.
    pub async fn while_in_view<F: Future>(&self, work: F) -> Option<F::Output> {
        tokio::select! {
            biased;
            () = self.wait_until(|volume| volume.is_none()) => None,
            output = work => Some(output),
        }
    }

    /// Waits until the volume has another holder, or is gone.
    pub async fn wait_for_end_of(&self, epoch: u64) {
        self.wait_until(|volume| volume.is_none_or(|volume| volume.epoch != epoch)).await;
    }

    /// Waits until this server has the volume open. `None`: the volume has left the view first.
    pub async fn opened(&self) -> Option<Arc<T>> {
        if let Some(open) = &*self.open.borrow() {
            return Some(Arc::clone(open));
        }
        let opening = async { self.open.subscribe().wait_for(Option::is_some).await.ok()?.clone() };
        self.while_in_view(opening).await.flatten()
    }

    /// Waits until this opening has ended. Its requests may never be answered then.
    pub async fn wait_for_closing_of(&self, opened: &Arc<T>) {
        let mut open = self.open.subscribe();
        let _ = open.wait_for(|open| open.as_ref().is_none_or(|open| !Arc::ptr_eq(open, opened))).await;
    }
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Poll, Waker};

    use super::*;

    #[test]
    fn a_wait_for_the_opening_outlasts_an_epoch_and_ends_when_the_volume_leaves_the_view() {
        let in_epoch = |epoch| Some(v1::PoolVolume { epoch, ..v1::PoolVolume::default() });
        let (view, assignment) = watch::channel(in_epoch(1));
        let route = Route::<()>::new("00000000-0000-0000-0000-000000000001".parse().unwrap(), assignment);
        let mut waiting = std::pin::pin!(route.opened());
        let mut poll = || waiting.as_mut().poll(&mut Context::from_waker(Waker::noop()));
        assert!(poll().is_pending());
        view.send_replace(in_epoch(2));
        assert!(poll().is_pending());
        view.send_replace(None);
        assert_eq!(poll(), Poll::Ready(None));
    }
}
