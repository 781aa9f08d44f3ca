//! [`WaitingDevice`]: a volume whose changes wait for space instead of failing, so that its index can always be read.
//!
//! An opening writes too, and must not wait. Its changes are deferred from the first one that finds no space: reads see
//! them, and they reach the volume in their order before any later change. A crash meanwhile is like one in the opening.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use holdfast_attach_handle::Error;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::device::{Device, WRITE_PAUSE};

pub(crate) struct WaitingDevice {
    device: Arc<dyn Device>,
    phase: Mutex<Phase>,
    /// A change stays here until the volume has it.
    deferred: Mutex<VecDeque<Change>>,
    /// Locked by the one caller that sends the deferred changes.
    sender: tokio::sync::Mutex<()>,
    /// Notified whenever a change has found no space.
    pub refusals: Notify,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Phase {
    Opening,
    Open,
    /// Nothing waits any more.
    Closed,
}

#[derive(Clone)]
enum Change {
    Write { offset: u64, data: Bytes },
    Discard { offset: u64, length: u64 },
}

impl WaitingDevice {
    pub fn new(device: Arc<dyn Device>) -> WaitingDevice {
        WaitingDevice {
            device,
            phase: Mutex::new(Phase::Opening),
            deferred: Mutex::default(),
            sender: tokio::sync::Mutex::default(),
            refusals: Notify::new(),
        }
    }

    pub fn enter(&self, phase: Phase) {
        *self.phase.lock() = phase;
    }

    fn phase(&self) -> Phase {
        *self.phase.lock()
    }

    fn first_deferred(&self) -> Option<Change> {
        self.deferred.lock().front().cloned()
    }

    async fn change(&self, change: Change) -> Result<(), Error> {
        if self.phase() == Phase::Opening {
            return self.send_or_defer(change).await;
        }
        self.send_deferred().await?;
        self.send_when_there_is_space(&change).await
    }

    async fn send_deferred(&self) -> Result<(), Error> {
        if self.first_deferred().is_some() {
            let _sender = self.sender.lock().await;
            while let Some(deferred) = self.first_deferred() {
                self.send_when_there_is_space(&deferred).await?;
                self.deferred.lock().pop_front();
            }
        }
        Ok(())
    }

    async fn send_or_defer(&self, change: Change) -> Result<(), Error> {
        if self.first_deferred().is_none() {
            match self.send(&change).await {
                Err(Error::NoSpace) => {}
                result => return result,
            }
        }
        self.deferred.lock().push_back(change);
        Ok(())
    }

    async fn send_when_there_is_space(&self, change: &Change) -> Result<(), Error> {
        while self.phase() != Phase::Closed {
            match self.send(change).await {
                Err(Error::NoSpace) => self.refusals.notify_one(),
                result => return result,
            }
            tokio::time::sleep(WRITE_PAUSE).await;
        }
        Err(Error::Released)
    }

    async fn send(&self, change: &Change) -> Result<(), Error> {
        match change {
            Change::Write { offset, data } => self.device.write(*offset, data.clone()).await,
            Change::Discard { offset, length } => self.device.discard(*offset, *length).await,
        }
    }
}

impl Device for WaitingDevice {
    fn size(&self) -> u64 {
        self.device.size()
    }

    fn read(&self, offset: u64, length: u32) -> BoxFuture<'_, Result<Bytes, Error>> {
        let deferred = self.deferred.lock().clone();
        if deferred.is_empty() {
            return self.device.read(offset, length);
        }
        Box::pin(async move {
            let mut bytes = self.device.read(offset, length).await?.to_vec();
            deferred.iter().for_each(|change| change.apply_to(&mut bytes, offset));
            Ok(bytes.into())
        })
    }

    fn write(&self, offset: u64, data: Bytes) -> BoxFuture<'_, Result<(), Error>> {
        self.change(Change::Write { offset, data }).boxed()
    }

    fn discard(&self, offset: u64, length: u64) -> BoxFuture<'_, Result<(), Error>> {
        self.change(Change::Discard { offset, length }).boxed()
    }

    fn confirm(&self) -> BoxFuture<'_, Result<(), Error>> {
        self.device.confirm()
    }

    fn try_write(&self, offset: u64, data: Bytes) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            self.send_deferred().await?;
            if self.phase() == Phase::Closed { Err(Error::Released) } else { self.device.write(offset, data).await }
        })
    }
}

impl Change {
    /// `bytes` were read at `read_offset`.
    fn apply_to(&self, bytes: &mut [u8], read_offset: u64) {
        let changed = match self {
            Change::Write { offset, data } => *offset..offset + data.len() as u64,
            Change::Discard { offset, length } => *offset..offset + length,
        };
        let start = changed.start.max(read_offset);
        let end = changed.end.min(read_offset + bytes.len() as u64);
        if start >= end {
            return;
        }
        let length = (end - start) as usize;
        let target = &mut bytes[(start - read_offset) as usize..][..length];
        match self {
            Change::Write { data, .. } => target.copy_from_slice(&data[(start - changed.start) as usize..][..length]),
            Change::Discard { .. } => target.fill(0),
        }
    }
}
