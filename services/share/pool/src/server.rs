//! [`Server`]: what the tasks of this process have in common.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use holdfast_daemon_standby::Standby;
use holdfast_share_server::{Directory, Order, Status};
use holdfast_types::id::VolumeId;
use tokio::sync::{mpsc, oneshot};

use crate::agent::Agent;
use crate::config::Config;

/// An order with the way back. That is dropped if the process of the share ends first.
pub(crate) type Call = (Order, oneshot::Sender<Status>);

pub(crate) struct Server {
    pub config: Config,
    pub standby: Arc<Standby>,
    pub agent: Agent,
    pub directory: Directory,
    /// The way to the task of each share that this server holds.
    pub shares: Mutex<BTreeMap<VolumeId, mpsc::Sender<Call>>>,
}

impl Server {
    pub fn shares(&self) -> MutexGuard<'_, BTreeMap<VolumeId, mpsc::Sender<Call>>> {
        self.shares.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits while the share starts. `None`: this server does not hold it, or its process has ended meanwhile.
    pub async fn order(&self, volume: VolumeId, order: Order) -> Option<Status> {
        let (share, (answer, answered)) = (self.shares().get(&volume)?.clone(), oneshot::channel());
        share.send((order, answer)).await.ok()?;
        answered.await.ok()
    }
}
