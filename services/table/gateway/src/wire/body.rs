//! [`Reception`]: reads the bodies of requests.
//!
//! A signature covers the body, so a sender is not authenticated until all of it has come. Such bodies have a small
//! account of their own, and pay only for what has arrived. When it runs out, slow senders lose their place.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::BodyExt as _;
use hyper::body::Body;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use crate::refusal::{Code, Refusal, Result};
use crate::resources::{Account, Lease, Resources};

const BODY_BYTES_MAX: usize = 16 << 20;
/// A body of this size is always received. Like the buffer of its connection, it is bounded by the number of those.
const FREE_BYTES: usize = 16 << 10;
/// This leaves the unverified bodies of a store a fifth of the memory, which holds three of the largest.
const RESERVE_FACTOR: usize = 4;
const SLOW_AFTER: Duration = Duration::from_secs(1);
const RECEPTION_TIME_MAX: Duration = Duration::from_secs(60);
const DRAIN_TIME_MAX: Duration = Duration::from_secs(5);

pub struct Reception {
    memory: Arc<Account>,
    shortage: Notify,
}

impl Reception {
    pub fn new(resources: &Arc<Resources>) -> Self {
        Self { memory: Account::new(resources, RESERVE_FACTOR), shortage: Notify::new() }
    }

    /// Returns the whole body, and the lease to keep until it is verified.
    pub async fn receive(&self, body: &mut (impl Body<Data = Bytes> + Unpin)) -> Result<(Vec<u8>, Lease)> {
        let lease = self.memory.lease();
        let patience = async {
            sleep(SLOW_AFTER).await;
            let _ = timeout(RECEPTION_TIME_MAX - SLOW_AFTER, self.shortage.notified()).await;
        };
        let text = tokio::select! {
            biased;
            text = self.collect(body, &lease) => text?,
            () = patience => return Err(incomplete()),
        };
        Ok((text, lease))
    }

    async fn collect(&self, body: &mut (impl Body<Data = Bytes> + Unpin), lease: &Lease) -> Result<Vec<u8>> {
        let announced_bytes = body.size_hint().exact().map_or(BODY_BYTES_MAX, |bytes| bytes as usize);
        check_size(announced_bytes)?;
        let mut text = Vec::new();
        while let Some(data) = next_data(body).await? {
            let bytes = text.len() + data.len();
            check_size(bytes)?;
            if bytes > text.capacity() {
                let capacity = (2 * text.capacity()).min(announced_bytes).max(bytes);
                if capacity > FREE_BYTES {
                    let further_bytes = capacity - text.capacity().max(FREE_BYTES);
                    lease.charge(further_bytes).inspect_err(|_| self.shortage.notify_waiters())?;
                }
                text.reserve_exact(capacity - text.len());
            }
            text.extend_from_slice(&data);
        }
        Ok(text)
    }
}

/// Discards the rest of a body, since most clients read no refusal before they have sent all. Returns whether it ended.
pub async fn drain(body: &mut (impl Body<Data = Bytes> + Unpin)) -> bool {
    if body.is_end_stream() {
        return true;
    }
    let discard = async {
        let mut bytes = 0;
        while bytes <= 2 * BODY_BYTES_MAX {
            match next_data(body).await {
                Ok(Some(data)) => bytes += data.len(),
                end => return end.is_ok(),
            }
        }
        false
    };
    timeout(DRAIN_TIME_MAX, discard).await.unwrap_or(false)
}

async fn next_data(body: &mut (impl Body<Data = Bytes> + Unpin)) -> Result<Option<Bytes>> {
    let frame = body.frame().await.transpose().map_err(|_| incomplete())?;
    Ok(frame.map(|frame| frame.into_data().unwrap_or_default()))
}

fn check_size(bytes: usize) -> Result<()> {
    if bytes > BODY_BYTES_MAX {
        return Err(Code::RequestEntityTooLarge.with(format!("Request size exceeded {BODY_BYTES_MAX} bytes")));
    }
    Ok(())
}

fn incomplete() -> Refusal {
    Code::RequestTimeout.with("The body of the request did not arrive in time: repeat the request")
}
