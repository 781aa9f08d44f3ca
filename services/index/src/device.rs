//! [`Device`]: a volume, or its twin in the tests of crashes.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::{BoxFuture, try_join_all};
use holdfast_attach_handle::{Error, Handle};
use holdfast_service_journal::BLOCK_BYTES;

use crate::format::Extent;

pub(crate) const REQUEST_BYTES_MAX: u64 = 1 << 20;
pub(crate) const DISCARD_BYTES_MAX: u64 = 64 << 20;
/// A write beyond the end is repeated for a minute, because the volume may be growing.
const WRITE_ATTEMPTS_MAX: u32 = 120;
pub(crate) const WRITE_PAUSE: Duration = Duration::from_millis(500);

/// The methods are those of [`Handle`].
pub trait Device: Send + Sync + 'static {
    fn size(&self) -> u64;
    fn read(&self, offset: u64, length: u32) -> BoxFuture<'_, Result<Bytes, Error>>;
    fn write(&self, offset: u64, data: Bytes) -> BoxFuture<'_, Result<(), Error>>;
    fn discard(&self, offset: u64, length: u64) -> BoxFuture<'_, Result<(), Error>>;
    fn confirm(&self) -> BoxFuture<'_, Result<(), Error>>;

    /// A write that does not wait for space.
    fn try_write(&self, offset: u64, data: Bytes) -> BoxFuture<'_, Result<(), Error>> {
        self.write(offset, data)
    }
}

impl Device for Handle {
    fn size(&self) -> u64 {
        Handle::size(self)
    }

    fn read(&self, offset: u64, length: u32) -> BoxFuture<'_, Result<Bytes, Error>> {
        Handle::read(self, offset, length).boxed()
    }

    fn write(&self, offset: u64, data: Bytes) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            for _ in 1..WRITE_ATTEMPTS_MAX {
                match Handle::write(self, offset, data.clone()).await {
                    Err(Error::OutOfRange) => tokio::time::sleep(WRITE_PAUSE).await,
                    result => return result,
                }
            }
            Handle::write(self, offset, data).await
        })
    }

    fn discard(&self, offset: u64, length: u64) -> BoxFuture<'_, Result<(), Error>> {
        Handle::discard(self, offset, length).boxed()
    }

    fn confirm(&self) -> BoxFuture<'_, Result<(), Error>> {
        Handle::confirm(self).boxed()
    }

    fn try_write(&self, offset: u64, data: Bytes) -> BoxFuture<'_, Result<(), Error>> {
        Handle::write(self, offset, data).boxed()
    }
}

/// Blocks this thread, without keeping other tasks of the runtime from running.
pub(crate) fn wait<T>(future: impl Future<Output = T>) -> T {
    tokio::task::block_in_place(|| futures_executor::block_on(future))
}

/// Reads them all at once, and joins their bytes. It blocks.
pub(crate) fn read_extents(device: &dyn Device, extents: &[Extent]) -> Result<Bytes, Error> {
    let requests = extents.iter().flat_map(|extent| pieces(*extent, REQUEST_BYTES_MAX));
    let mut parts = wait(try_join_all(requests.map(|piece| device.read(piece.offset, piece.length as u32))))?;
    Ok(if parts.len() == 1 { parts.remove(0) } else { parts.concat().into() })
}

pub(crate) fn pieces(extent: Extent, bytes_max: u64) -> impl Iterator<Item = Extent> {
    let offsets = (extent.offset..extent.end()).step_by(bytes_max as usize);
    offsets.map(move |offset| Extent { offset, length: bytes_max.min(extent.end() - offset) })
}

pub(crate) fn whole_blocks(part: Range<u64>) -> Range<u64> {
    part.start / BLOCK_BYTES * BLOCK_BYTES..part.end.next_multiple_of(BLOCK_BYTES)
}
