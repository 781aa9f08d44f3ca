//! Sends and receives the frames of a link, and notices when the other server falls silent.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use bytes::{BufMut as _, Bytes};
use prost::Message as _;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::sync::{Semaphore, mpsc};

use super::frame::{Content, Frame};
use crate::budget::guarded;

/// The longest frame resumes all watchers of a keyspace.
const FRAME_BYTES_MAX: usize = 128 << 20;
/// Frames that are ready share a write up to this length.
const WRITTEN_BYTES: usize = 64 << 10;
const PART_BYTES: usize = 256 << 10;
/// So that long outputs take turns.
const QUEUED_PARTS_MAX: usize = 4;
const HEARTBEAT_EVERY: Duration = Duration::from_secs(1);
/// Counted and not timed, so that a pause of this process is not taken for silence of the other.
const MISSED_HEARTBEATS_MAX: u32 = 4;

/// Its queues need no limit, since each call has only a few frames under way, and their bytes are charged to it.
pub(super) struct Sender {
    short: mpsc::UnboundedSender<Frame>,
    long: mpsc::UnboundedSender<Frame>,
    parts: Arc<Semaphore>,
}

pub(super) struct Queues {
    short: mpsc::UnboundedReceiver<Frame>,
    long: mpsc::UnboundedReceiver<Frame>,
}

/// Short frames overtake long ones, so that short calls do not wait behind them.
#[derive(Clone, Copy)]
pub(super) enum Queue {
    Short,
    Long,
}

#[derive(Debug, thiserror::Error)]
#[error("the other server is silent")]
pub(crate) struct Silence;

impl Sender {
    pub fn new() -> (Sender, Queues) {
        let (short, short_queue) = mpsc::unbounded_channel();
        let (long, long_queue) = mpsc::unbounded_channel();
        let sender = Sender { short, long, parts: Arc::new(Semaphore::new(QUEUED_PARTS_MAX)) };
        (sender, Queues { short: short_queue, long: long_queue })
    }

    /// After the end of the link, the frame is dropped.
    pub fn send(&self, queue: Queue, call: u64, content: Content) {
        let frame = Frame { call, content: Some(content) };
        let _ = match queue {
            Queue::Short => self.short.send(frame),
            Queue::Long => self.long.send(frame),
        };
    }

    pub async fn send_in_parts(&self, call: u64, mut bytes: Bytes) {
        while !bytes.is_empty() {
            let turn = Arc::clone(&self.parts).acquire_owned().await;
            let part = bytes.split_to(bytes.len().min(PART_BYTES));
            self.send(Queue::Long, call, Content::Part(guarded(part, turn)));
        }
    }

    /// Runs the link until it fails.
    pub async fn exchange(
        &self,
        queues: Queues,
        stream: impl AsyncRead + AsyncWrite,
        mut on_frame: impl FnMut(u64, Content),
    ) -> Result<!> {
        let (mut reader, writer) = tokio::io::split(stream);
        let has_heard = AtomicBool::new(false);
        let reading = async {
            loop {
                if let Frame { call, content: Some(content) } = read_frame(&mut reader, &has_heard).await? {
                    on_frame(call, content);
                }
            }
        };
        tokio::select! {
            failed = reading => failed,
            failed = queues.write_to(writer) => failed,
            failed = self.send_heartbeats(&has_heard) => failed,
        }
    }

    async fn send_heartbeats(&self, has_heard: &AtomicBool) -> Result<!> {
        let mut missed = 0;
        while missed < MISSED_HEARTBEATS_MAX {
            tokio::time::sleep(HEARTBEAT_EVERY).await;
            let _ = self.short.send(Frame::default());
            missed = if has_heard.swap(false, Ordering::Relaxed) { 0 } else { missed + 1 };
        }
        Err(Silence.into())
    }
}

impl Queues {
    async fn write_to(mut self, mut writer: impl AsyncWrite + Unpin) -> Result<!> {
        loop {
            let first = tokio::select! {
                biased;
                Some(frame) = self.short.recv() => frame,
                Some(frame) = self.long.recv() => frame,
                else => bail!("the link was dropped"),
            };
            // The other calls that are ready add their frames meanwhile.
            tokio::task::yield_now().await;
            let mut bytes = Vec::new();
            append(&mut bytes, first);
            for queue in [&mut self.short, &mut self.long] {
                let end = bytes.len() + WRITTEN_BYTES;
                while bytes.len() < end
                    && let Ok(frame) = queue.try_recv()
                {
                    append(&mut bytes, frame);
                }
            }
            writer.write_all(&bytes).await?;
            writer.flush().await?;
        }
    }
}

/// Each has memory of its own, since parts of it may be kept for long.
pub(super) async fn read_frame(reader: &mut (impl AsyncRead + Unpin), has_heard: &AtomicBool) -> Result<Frame> {
    let length = reader.read_u32().await? as usize;
    ensure!(length <= FRAME_BYTES_MAX, "a frame has {length} bytes");
    has_heard.store(true, Ordering::Relaxed);
    let mut bytes = vec![0; length];
    for part in bytes.chunks_mut(WRITTEN_BYTES) {
        reader.read_exact(part).await?;
        has_heard.store(true, Ordering::Relaxed);
    }
    Ok(Frame::decode(Bytes::from(bytes))?)
}

fn append(bytes: &mut Vec<u8>, frame: Frame) {
    let length = frame.encoded_len();
    bytes.reserve(size_of::<u32>() + length);
    bytes.put_u32(length as u32);
    frame.encode(bytes).expect("a vector grows");
}

#[cfg(test)]
mod tests {
    use tokio::time::timeout;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn short_frames_overtake_long_ones_and_only_silence_ends_a_link() {
        let (mut here, mut there) = tokio::io::duplex(1024);
        let (sender, queues) = Sender::new();
        let (receiver, receiver_queues) = Sender::new();
        sender.send_in_parts(1, vec![0; PART_BYTES + 1].into()).await;
        sender.send(Queue::Short, 2, Content::Next(()));
        let mut calls = Vec::new();
        let started = tokio::time::Instant::now();
        let sending = timeout(60 * HEARTBEAT_EVERY, sender.exchange(queues, &mut here, |_, _| {}));
        let (_, Err(error)) =
            tokio::join!(sending, receiver.exchange(receiver_queues, &mut there, |call, _| calls.push(call)));
        assert_eq!(calls, [2, 1, 1]);
        assert!(error.is::<Silence>());
        assert!((61..=65).contains(&started.elapsed().as_secs()));
    }
}
