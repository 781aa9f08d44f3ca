//! [`Overlay`]: a FUSE file that shows a device to a tool, and keeps the tool's writes in memory.
//!
//! The file system is mounted at no path. A tool gets it as its standard input, so this process never waits for a request
//! that it has to answer itself. If this process dies, the tool gets errors, and cannot reach the device.

use std::fs::File;
use std::io::{self, IoSlice};
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::process::Stdio;
use std::thread;

use bytes::Bytes;
use holdfast_attach_fuse::wire::{Errno, Message, Operation, Reply};
use holdfast_attach_fuse::{Input as SessionInput, Session};
use holdfast_attach_kernel::loop_device::{self, DeviceError};
use holdfast_types::block::{Geometry, REQUEST_BYTES_MAX};
use rustix::event::{PollFd, PollFlags};

use super::undo::{BLOCK_BYTES, CHANGED_BLOCKS_MAX, Changes};

const FILE_NAME: &str = "volume";

/// Makes the standard input for one tool.
pub(super) type Input<'a> = &'a dyn Fn() -> io::Result<Stdio>;

pub(super) struct Overlay<'a> {
    device: &'a File,
    size_bytes: u64,
    /// Blocks from here on belong to no file system yet, so they are written to the device at once.
    used_bytes: u64,
    changes: Changes,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum OverlayError {
    /// No overlay can be used for this work on this host.
    #[error("{0}")]
    Unavailable(String),
    #[error(transparent)]
    Device(#[from] io::Error),
}

impl<'a> Overlay<'a> {
    pub fn new(device: &'a File, size_bytes: u64, used_bytes: u64) -> Overlay<'a> {
        Overlay { device, size_bytes, used_bytes, changes: Changes::new() }
    }

    /// Serves the file while `work` runs, which gets the path for its tools. Fails if any request has failed, whatever a
    /// tool has made of that.
    pub fn serve<T>(mut self, work: impl FnOnce(&Path, Input<'_>) -> T) -> Result<(T, Changes), OverlayError> {
        let unavailable = |error: DeviceError| OverlayError::Unavailable(error.text());
        let fuse = loop_device::open_fuse().map_err(unavailable)?;
        let mount = loop_device::mount(&fuse, REQUEST_BYTES_MAX).map_err(unavailable)?;
        let (ended, end) = io::pipe()?;
        thread::scope(|scope| {
            // The end of the thread closes `fuse`, which fails all further requests.
            let server = thread::Builder::new().name("overlay".into()).spawn_scoped(scope, move || {
                self.answer_requests(&fuse, &ended)?;
                Ok::<_, OverlayError>(self.changes)
            })?;
            let result = work(&Path::new("/proc/self/fd/0").join(FILE_NAME), &|| mount.try_clone().map(Stdio::from));
            drop(end);
            Ok((result, server.join().expect("the thread does not panic")?))
        })
    }

    fn answer_requests(&mut self, fuse: &OwnedFd, ended: &io::PipeReader) -> Result<(), OverlayError> {
        use rustix::io::Errno as Os;
        let geometry = Geometry { size_bytes: self.size_bytes, logical_block_bytes: 512 };
        let mut session = Session::new(FILE_NAME.into(), geometry);
        let mut buffer = vec![0; REQUEST_BYTES_MAX as usize + 4096];
        loop {
            let mut watched = [PollFd::new(ended, PollFlags::IN), PollFd::new(fuse, PollFlags::IN)];
            rustix::io::retry_on_intr(|| rustix::event::poll(&mut watched, None)).map_err(io::Error::from)?;
            if !watched[0].revents().is_empty() {
                return Ok(());
            }
            let length = match rustix::io::read(fuse, &mut buffer[..]) {
                Err(Os::AGAIN | Os::INTR | Os::NOENT) => continue,
                result => result.map_err(io::Error::from)?,
            };
            let Some(reply) = self.answer(&mut session, &Bytes::copy_from_slice(&buffer[..length]))? else { continue };
            match rustix::io::writev(fuse, &[IoSlice::new(&reply.header), IoSlice::new(&reply.data)]) {
                // The kernel may have withdrawn the request.
                Ok(_) | Err(Os::NOENT) => {}
                Err(error) => return Err(io::Error::from(error).into()),
            }
        }
    }

    /// The session gets no request for data, since the tools also write single fields, which it would refuse.
    fn answer(&mut self, session: &mut Session, request: &Bytes) -> Result<Option<Reply>, OverlayError> {
        let Message { unique, operation, .. } = Message::decode(request).map_err(io::Error::other)?;
        Ok(Some(match operation {
            Operation::Read { offset, size } => Reply::data(unique, self.read(offset, size.into())?),
            Operation::Write { offset, data } if offset.saturating_add(data.len() as u64) > self.size_bytes => {
                Reply::error(unique, Errno::Enospc)
            }
            Operation::Write { offset, data } => {
                self.write(offset, &data)?;
                Reply::written(unique, data.len() as u32)
            }
            // The tools write zeroes instead.
            Operation::Allocate { .. } => Reply::error(unique, Errno::Eopnotsupp),
            _ => match session.on_request(request).map_err(io::Error::other)? {
                SessionInput::Reply(reply) => reply,
                SessionInput::Requests(_) | SessionInput::Nothing | SessionInput::End => return Ok(None),
            },
        }))
    }

    fn read(&self, offset: u64, length: u64) -> io::Result<Bytes> {
        let end = offset.saturating_add(length).min(self.size_bytes);
        if offset >= end {
            return Ok(Bytes::new());
        }
        let first = offset - offset % BLOCK_BYTES as u64;
        let mut blocks = vec![0; ((end - first) as usize).next_multiple_of(BLOCK_BYTES)];
        self.device.read_exact_at(&mut blocks, first)?;
        for (at, block) in self.changes.range(first..end) {
            blocks[(at - first) as usize..][..BLOCK_BYTES].copy_from_slice(block);
        }
        Ok(Bytes::from(blocks).slice((offset - first) as usize..(end - first) as usize))
    }

    fn write(&mut self, offset: u64, data: &[u8]) -> Result<(), OverlayError> {
        let skipped = (offset % BLOCK_BYTES as u64) as usize;
        let first = offset - skipped as u64;
        let before = self.read(first, (skipped + data.len()).next_multiple_of(BLOCK_BYTES) as u64)?;
        let mut after = before.to_vec();
        after[skipped..][..data.len()].copy_from_slice(data);
        let blocks = before.chunks(BLOCK_BYTES).zip(after.chunks(BLOCK_BYTES));
        for (at, (before, after)) in (first..).step_by(BLOCK_BYTES).zip(blocks) {
            if before == after {
                continue;
            }
            if at >= self.used_bytes {
                self.device.write_all_at(after, at)?;
            } else {
                self.changes.insert(at, after.to_vec());
            }
        }
        if self.changes.len() > CHANGED_BLOCKS_MAX {
            return Err(OverlayError::Unavailable(format!("more than {CHANGED_BLOCKS_MAX} blocks have to change")));
        }
        Ok(())
    }
}
