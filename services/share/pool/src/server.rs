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
    pub fsck: watch::Sender<Fsck>,
}

/// The last check or repair of a share since this server got it. The API requests it, and the task of the share ends it.
#[derive(Clone, Default)]
pub(crate) enum Fsck {
    #[default]
    None,
    Requested(FsckMode),
    /// With its report, or with why it has failed.
    Ended(FsckMode, Result<String, String>),
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum FsckMode {
    Check,
    Repair,
}

impl Fsck {
    pub fn requested(&self) -> Option<FsckMode> {
        if let Fsck::Requested(mode) = self { Some(*mode) } else { None }
    }
}

impl Server {
    pub fn shares(&self) -> MutexGuard<'_, BTreeMap<VolumeId, Mailbox>> {
        self.shares.lock()
    }

    /// Requests a check or a repair if the last one had another mode, or `again`. One that is under way ends first.
    /// `None`: this server does not hold the share.
    pub fn fsck(&self, volume: VolumeId, mode: FsckMode, again: bool) -> Option<Fsck> {
        let shares = self.shares();
        let fsck = &shares.get(&volume)?.fsck;
        let last = fsck.borrow().clone();
        match last {
            Fsck::Requested(_) => Some(last),
            Fsck::Ended(ended, _) if ended == mode && !again => Some(last),
            Fsck::None | Fsck::Ended(..) => {
                fsck.send_replace(Fsck::Requested(mode));
                Some(Fsck::Requested(mode))
            }
        }
    }

    /// Waits while the share starts. `None`: this server does not hold it, or its process has ended meanwhile.
    pub async fn order(&self, volume: VolumeId, order: Order) -> Option<Status> {
        let share = self.shares().get(&volume)?.calls.clone();
        let (answer, answered) = oneshot::channel();
        share.send((order, answer)).await.ok()?;
        answered.await.ok()
    }
}
