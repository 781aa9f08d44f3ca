//! [`Volumes`]: starts the event loop, and attaches volumes.

use std::collections::BTreeSet;
use std::sync::Arc;

use holdfast_attach_handover::NODES_MAX;
use holdfast_attach_peers::AttachMode;
use holdfast_encryption_cipher::VolumeKey;
use holdfast_wire_protocol::session::Instance;
use tokio::sync::oneshot;

use crate::config::{Config, Volume};
use crate::error::{AttachError, StartError};
use crate::event_loop::EventLoop;
use crate::handle::{Handle, Link};
use crate::order::{Attach, Mailbox, Order};

/// The volumes of one holder, which share one thread and one connection to each storage node.
///
/// Handles outlive it. The thread ends when it and all handles are dropped, and their requests are done.
#[derive(Clone)]
pub struct Volumes {
    mailbox: Arc<Mailbox>,
}

impl Volumes {
    /// Reads the certificate and starts the thread. It connects only when a volume is attached.
    pub fn start(config: Config) -> Result<Volumes, StartError> {
        Ok(Volumes { mailbox: Arc::new(EventLoop::start(config)?) })
    }

    /// Opens a session of the volume. `key` is that of an encrypted volume; nothing here can check that it is the right
    /// one, or that a volume without one is not encrypted.
    ///
    /// If a former handle of the volume is still being detached or released, this waits for it first. If the future is
    /// dropped, a new epoch that the cluster grants all the same is ended again.
    pub async fn attach(
        &self,
        mut volume: Volume,
        mode: AttachMode,
        key: Option<VolumeKey>,
    ) -> Result<Handle, AttachError> {
        // A node that lost its replica is listed twice while a new replica is created on it.
        let mut listed_nodes = BTreeSet::new();
        volume.nodes.retain(|entry| listed_nodes.insert(entry.node));
        if !(1..=NODES_MAX).contains(&volume.nodes.len()) {
            return Err(AttachError::Nodes(volume.nodes.len()));
        }
        let mut random = [0; 16];
        getrandom::fill(&mut random).map_err(AttachError::Random)?;
        let instance = Instance(u128::from_le_bytes(random));
        let link = Link { mailbox: Arc::clone(&self.mailbox), volume: volume.id, instance, has_handle: false };
        let (answer, answered) = oneshot::channel();
        self.mailbox.send(Order::Attach(Attach { volume, mode, instance, answer }));
        let opened = answered.await.map_err(|_| AttachError::Stopped)??;
        Ok(Handle::new(link, opened, key))
    }
}
