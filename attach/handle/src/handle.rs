//! [`Handle`]: one attached volume, as its callers see it.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use holdfast_encryption_cipher::{Cipher, VolumeKey};
use holdfast_types::block::{Geometry, Operation, REQUEST_BYTES_MAX};
use holdfast_types::id::VolumeId;
use holdfast_wire_protocol::session::{Epoch, Instance};
use tokio::sync::{Semaphore, oneshot, watch};

use crate::error::Error;
use crate::order::{Call, Caller, Mailbox, Opened, Order, State};

/// Unanswered requests of one handle: the window of a session.
pub const REQUESTS_MAX: usize = 1024;
/// Bytes of data in the unanswered requests of one handle: 64 requests of maximum length.
pub const BYTES_MAX: usize = 64 << 20;
/// A request counts as at least this long, so that one fair queue enforces both limits.
const ROOM_BYTES_MIN: u32 = (BYTES_MAX / REQUESTS_MAX) as u32;

const _: () = assert!(REQUEST_BYTES_MAX as usize <= BYTES_MAX, "the longest request has room");

/// An attached volume. Any number of threads may call it at the same time.
///
/// Offsets and lengths are multiples of the logical block size. Requests that are outstanding together take effect in
/// any order, each one atomically. Beyond [`REQUESTS_MAX`] or [`BYTES_MAX`], callers wait in the order of their
/// arrival.
///
/// A request is sent when its future is polled and there is room. From then on, dropping the future does not cancel it:
/// it stays outstanding, so it may overtake a later write of the same range, and its failure is only logged.
///
/// Dropping the handle is [`Handle::release`].
pub struct Handle {
    link: Link,
    epoch: Epoch,
    state: watch::Receiver<State>,
    room: Arc<Semaphore>,
    cipher: Option<Box<Cipher>>,
}

/// The way to one attachment in the event loop, which learns when this is dropped.
pub(crate) struct Link {
    pub mailbox: Arc<Mailbox>,
    pub volume: VolumeId,
    pub instance: Instance,
    pub has_handle: bool,
}

impl Handle {
    pub(crate) fn new(mut link: Link, Opened { epoch, state }: Opened, key: Option<VolumeKey>) -> Handle {
        link.has_handle = true;
        let block_bytes = state.borrow().geometry.logical_block_bytes;
        let cipher = key.map(|key| Box::new(Cipher::new(key, block_bytes)));
        Handle { link, epoch, state, room: Arc::new(Semaphore::new(BYTES_MAX)), cipher }
    }

    /// With it, this holder can resume the attachment after [`Handle::release`].
    pub fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// The size in bytes, as the volume's leader reported it last. It only rises.
    pub fn size(&self) -> u64 {
        self.geometry().size_bytes
    }

    pub fn logical_block_bytes(&self) -> u32 {
        self.geometry().logical_block_bytes
    }

    /// Waits until the handle has ended, and returns why: [`Error::Fenced`], or another of the final errors.
    ///
    /// A handle learns of a takeover from the answer to a request, so an idle one needs [`Handle::confirm`] for that.
    pub async fn fenced(&self) -> Error {
        let mut state = self.state.clone();
        let ended = state.wait_for(|state| state.end.is_some()).await;
        ended.ok().and_then(|state| state.end).unwrap_or(Error::Stopped)
    }

    /// Reads at most 1 MiB. Blocks that were never written, or discarded, are zero.
    pub async fn read(&self, offset: u64, length: u32) -> Result<Bytes, Error> {
        let data = self.request(Operation::Read { offset, length }).await?;
        let Some(cipher) = &self.cipher else { return Ok(data) };
        let mut data = BytesMut::from(data);
        cipher.decrypt(offset, &mut data);
        Ok(data.freeze())
    }

    /// Writes at most 1 MiB, and returns once it is durable on a quorum.
    pub async fn write(&self, offset: u64, data: Bytes) -> Result<(), Error> {
        self.request(Operation::Write { offset, data }).await.map(drop)
    }

    /// Frees at most 64 MiB, which read as zero afterwards.
    pub async fn discard(&self, offset: u64, length: u64) -> Result<(), Error> {
        self.request(Operation::Discard { offset, length }).await.map(drop)
    }

    /// Succeeds only if this handle had the volume at some instant after the call. It does not wait for other requests.
    pub async fn confirm(&self) -> Result<(), Error> {
        self.request(Operation::Flush).await.map(drop)
    }

    /// Waits for the outstanding requests, then ends the attachment in the cluster. Later requests fail. It continues
    /// if the future is dropped, and can be called again.
    ///
    /// # Errors
    /// The handle has ended in another way, or the cluster did not answer in time. It may still regard the volume as
    /// attached then.
    pub async fn detach(&self) -> Result<(), Error> {
        self.link.send(Call::Detach);
        match self.fenced().await {
            Error::Detached => Ok(()),
            error => Err(error),
        }
    }

    /// Ends the handle, but not the attachment: this holder keeps its epoch. Later requests fail; outstanding ones
    /// continue, for [`crate::Config::close_timeout`] at most. [`Handle::fenced`] returns when they are done.
    pub fn release(&self) {
        self.link.send(Call::Release);
    }

    fn geometry(&self) -> Geometry {
        self.state.borrow().geometry
    }

    async fn request(&self, mut operation: Operation) -> Result<Bytes, Error> {
        // The cipher and the transport rely on this check.
        self.geometry().check(&operation)?;
        let data_bytes = match &operation {
            Operation::Read { length, .. } => *length,
            Operation::Write { data, .. } => data.len() as u32,
            Operation::WriteZeroes { .. } | Operation::Discard { .. } | Operation::Flush => 0,
        };
        // The end of the attachment frees all room, so this wait ends with it.
        let room = Arc::clone(&self.room).acquire_many_owned(data_bytes.max(ROOM_BYTES_MIN)).await;
        let room = room.expect("the semaphore is never closed");
        // Only now, so that the limit also bounds the copies.
        if let (Some(cipher), Operation::Write { offset, data }) = (&self.cipher, &mut operation) {
            let mut ciphertext = BytesMut::from(std::mem::take(data));
            cipher.encrypt(*offset, &mut ciphertext);
            *data = ciphertext.freeze();
        }
        let (answer, answered) = oneshot::channel();
        self.link.send(Call::Request(operation, Caller { room, answer }));
        match answered.await {
            Ok(result) => result,
            Err(_) => Err(self.fenced().await),
        }
    }
}

impl Link {
    fn send(&self, call: Call) {
        self.mailbox.send(Order::Call { volume: self.volume, instance: self.instance, call });
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        self.send(if self.has_handle { Call::Release } else { Call::Abandon });
    }
}
