//! [`Destination`]: an attached volume that a backup is restored to.

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_executor::block_on;
use holdfast_attach_handle::{Config, Handle, Volume, Volumes};
use holdfast_attach_peers::{AttachMode, NodeAddress, PeersConfig};
use holdfast_backup_mover::{Rewritable, Target};
use holdfast_encryption_cipher::VolumeKey;
use holdfast_wire_api::v1;

/// A request fails if the volume has no quorum for this long.
pub const UNAVAILABLE_AFTER: Duration = Duration::from_secs(120);
/// The volume may have just been created, and its replicas may still be starting.
const RESUME_TIMEOUT: Duration = UNAVAILABLE_AFTER.saturating_mul(2);
/// Several times as long as the election of a new leader takes. A complete restore has no request left by then.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Dropping it keeps the volume attached, and stops the threads of a failed or cancelled restore that still write.
pub struct Destination {
    handle: Arc<Handle>,
}

struct Writer(Arc<Handle>);

impl Destination {
    pub async fn attach(
        peers: PeersConfig,
        volume: Volume,
        mode: AttachMode,
        key: Option<VolumeKey>,
        attach_timeout: Duration,
    ) -> anyhow::Result<Destination> {
        let config =
            Config { peers, attach_timeout, close_timeout: CLOSE_TIMEOUT, request_timeout: Some(UNAVAILABLE_AFTER) };
        Ok(Destination { handle: Arc::new(Volumes::start(config)?.attach(volume, mode, key).await?) })
    }

    /// Opens a session of an epoch that the control API has granted. Its owner also ends it.
    pub async fn resume(peers: PeersConfig, grant: &v1::VolumeGrant) -> anyhow::Result<Destination> {
        let mut volume = Volume { id: grant.volume_id.parse()?, nodes: Vec::new() };
        for replica in &grant.replicas {
            volume.nodes.push(NodeAddress { node: replica.node_id.parse()?, address: replica.peer_address.parse()? });
        }
        let key = VolumeKey::from_field(&grant.volume_key).map_err(anyhow::Error::msg)?;
        Destination::attach(peers, volume, AttachMode::Resume { epoch: grant.epoch }, key, RESUME_TIMEOUT).await
    }

    pub fn target(&self) -> Arc<impl Rewritable + use<>> {
        Arc::new(Writer(Arc::clone(&self.handle)))
    }

    /// A function that reads up to 1 MiB, and blocks.
    pub fn reader(&self) -> impl Fn(Range<u64>) -> io::Result<Vec<u8>> + Clone + Send + use<> {
        let handle = Arc::clone(&self.handle);
        move |range| {
            let length = u32::try_from(range.end - range.start).map_err(io::Error::other)?;
            block_on(handle.read(range.start, length)).map(Vec::from).map_err(io::Error::other)
        }
    }

    /// Succeeds only if nobody else has had the volume since it was attached.
    pub async fn confirm(&self) -> Result<(), holdfast_attach_handle::Error> {
        self.handle.confirm().await
    }

    pub async fn detach(self) -> Result<(), holdfast_attach_handle::Error> {
        self.handle.detach().await
    }
}

impl Drop for Destination {
    fn drop(&mut self) {
        self.handle.release();
    }
}

impl Target for Writer {
    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        block_on(self.0.write(offset, Bytes::copy_from_slice(data))).map_err(io::Error::other)
    }
}

impl Rewritable for Writer {
    fn discard(&self, offset: u64, length: u64) -> io::Result<()> {
        block_on(self.0.discard(offset, length)).map_err(io::Error::other)
    }
}
