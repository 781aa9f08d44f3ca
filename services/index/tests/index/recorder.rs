//! [`Recorder`]: a volume in memory that notes its requests.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use futures::future::BoxFuture;
use holdfast_attach_handle::Error;
use holdfast_service_index::Device;
use holdfast_testkit_random::Prng;
use parking_lot::Mutex;

use crate::holder::TREE_OFFSET;

pub const BLOCK: usize = 4096;

pub type Blocks = BTreeMap<u64, Bytes>;

#[derive(Clone)]
pub enum Change {
    Write(u64, Bytes),
    Discard(std::ops::Range<u64>),
}

#[derive(Clone)]
pub enum Event {
    Sent(usize, Change),
    Done(usize),
    /// The number of the first state that a crash may leave from now on.
    Acknowledged(usize),
}

#[derive(Default)]
pub struct Recorder {
    pub blocks: Mutex<Blocks>,
    pub events: Mutex<Vec<Event>>,
    pub is_full: AtomicBool,
    /// The disks have only their headroom left.
    pub reports_full: AtomicBool,
    /// Writes to the tree fail when it has this much.
    pub allocated_bytes_max: OnceLock<usize>,
    /// The next write to the tree finds no space.
    pub refuses_once: AtomicBool,
    /// The end of the ring.
    tree_offset: u64,
    /// The space behind the ring.
    pub tree_bytes: AtomicU64,
    pub reads: AtomicU64,
}

impl Change {
    pub fn apply(&self, blocks: &mut Blocks) {
        match self {
            Change::Write(offset, data) => {
                blocks.extend((*offset..).step_by(BLOCK).zip(data.chunks(BLOCK).map(|block| data.slice_ref(block))));
            }
            Change::Discard(range) => blocks.extract_if(range.clone(), |_, _| true).for_each(drop),
        }
    }
}

impl Event {
    pub fn commits_tree(&self) -> bool {
        matches!(self, Event::Sent(_, Change::Write(0, bytes)) if bytes.len() > BLOCK)
    }
}

impl Recorder {
    pub fn new(blocks: Blocks, tree_bytes: u64) -> Arc<Recorder> {
        Recorder::with_tree_at(TREE_OFFSET, blocks, tree_bytes)
    }

    pub fn with_tree_at(tree_offset: u64, blocks: Blocks, tree_bytes: u64) -> Arc<Recorder> {
        Arc::new(Recorder {
            blocks: Mutex::new(blocks),
            tree_offset,
            tree_bytes: tree_bytes.into(),
            ..Recorder::default()
        })
    }

    /// What a successor would find now.
    pub fn copy(&self) -> Arc<Recorder> {
        Recorder::with_tree_at(self.tree_offset, self.blocks.lock().clone(), self.tree_bytes.load(Ordering::Relaxed))
    }

    /// What the tree takes on the disks.
    pub fn allocated_bytes(&self) -> usize {
        self.blocks.lock().range(self.tree_offset..).count() * BLOCK
    }

    pub fn note(&self, event: impl FnOnce(usize) -> Event) -> usize {
        let mut events = self.events.lock();
        let number = events.len();
        events.push(event(number));
        number
    }

    /// Stays in flight for a few polls, so that requests overlap and end in another order.
    fn change(&self, change: Change) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            if self.is_full.load(Ordering::Relaxed) {
                return Err(Error::NoSpace);
            }
            let number = self.note(|number| Event::Sent(number, change.clone()));
            let mut polls = 1 + Prng::new(number as u64).below(4);
            std::future::poll_fn(|context| {
                context.waker().wake_by_ref();
                polls -= 1;
                if polls == 0 { std::task::Poll::Ready(()) } else { std::task::Poll::Pending }
            })
            .await;
            change.apply(&mut self.blocks.lock());
            self.note(|_| Event::Done(number));
            Ok(())
        })
    }
}

impl Device for Recorder {
    fn size(&self) -> u64 {
        self.tree_offset + self.tree_bytes.load(Ordering::Relaxed)
    }

    fn read(&self, offset: u64, length: u32) -> BoxFuture<'_, Result<Bytes, Error>> {
        self.reads.fetch_add(1, Ordering::Relaxed);
        let mut bytes = vec![0; length as usize];
        for (at, block) in self.blocks.lock().range(offset..offset + u64::from(length)) {
            bytes[(at - offset) as usize..][..BLOCK].copy_from_slice(block);
        }
        Box::pin(std::future::ready(Ok(bytes.into())))
    }

    fn write(&self, offset: u64, data: Bytes) -> BoxFuture<'_, Result<(), Error>> {
        assert!(offset.is_multiple_of(BLOCK as u64) && data.len().is_multiple_of(BLOCK) && data.len() <= 1 << 20);
        assert!(offset + data.len() as u64 <= self.size(), "a write lies beyond the end of the volume");
        let is_at_limit = || self.allocated_bytes_max.get().is_some_and(|bytes| self.allocated_bytes() >= *bytes);
        if offset >= self.tree_offset && (is_at_limit() || self.refuses_once.swap(false, Ordering::Relaxed)) {
            return Box::pin(std::future::ready(Err(Error::NoSpace)));
        }
        self.change(Change::Write(offset, data))
    }

    fn discard(&self, offset: u64, length: u64) -> BoxFuture<'_, Result<(), Error>> {
        self.change(Change::Discard(offset..offset + length))
    }

    fn confirm(&self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(std::future::ready(Ok(())))
    }
}
