//! [`Server`]: what the tasks of this process have in common.

use std::collections::BTreeMap;
use std::sync::Arc;

use holdfast_daemon_standby::Standby;
use holdfast_share_server::{Directory, Order, Status};
use holdfast_types::id::VolumeId;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{mpsc, oneshot, watch};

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
    pub shares: Mutex<BTreeMap<VolumeId, Mailbox>>,
}

pub(crate) struct Mailbox {
    pub calls: mpsc::Sender<Call>,
    pub repair: watch::Sender<Repair>,
}

/// The last repair of a share since this server got it. The API requests it, and the task of the share ends it.
#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) enum Repair {
    #[default]
    None,
    Requested,
    Succeeded {
        report: String,
    },
    Failed {
        cause: String,
    },
}

impl Server {
    pub fn shares(&self) -> MutexGuard<'_, BTreeMap<VolumeId, Mailbox>> {
        self.shares.lock()
    }

    /// Requests a repair if there was none, or `again`. `None`: this server does not hold the share.
    pub fn repair(&self, volume: VolumeId, again: bool) -> Option<Repair> {
        let repair = self.shares().get(&volume)?.repair.clone();
        if again || *repair.borrow() == Repair::None {
            repair.send_replace(Repair::Requested);
        }
        Some(repair.borrow().clone())
    }

    /// Waits while the share starts. `None`: this server does not hold it, or its process has ended meanwhile.
    pub async fn order(&self, volume: VolumeId, order: Order) -> Option<Status> {
        let share = self.shares().get(&volume)?.calls.clone();
        let (answer, answered) = oneshot::channel();
        share.send((order, answer)).await.ok()?;
        answered.await.ok()
    }
}
