//! Whether the kernel's pages of a file are still right, and how they are dropped if not.
//!
//! An open drops them by a flag of its reply. Other replies have no such flag, and wait until the driver has dropped them:
//!
//! - A granted lock waits for every open file that another host has changed, because a mapping asks for no attributes.
//! - A larger size waits if the file has been read. The kernel pads the last page with zeroes, and raises the size before it
//!   drops that page.
//!
//! Each notification voids the attributes that are on their way to the kernel, so the size follows in one of its own.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_attach_fuse::tree::Answer;
use holdfast_wire_share::file::{Attributes, Node, Query};
use lru::LruCache;

use super::{Client, KernelReply, Notified};
use crate::state::{Call, Sequel, Version, Work};

/// The most files whose version is known. One is forgotten earlier when the kernel has dropped it.
const FILES_MAX: usize = 1 << 18;

#[derive(Debug)]
pub(super) struct Pages {
    versions: LruCache<Node, (Version, Cached)>,
    open_files: BTreeMap<Node, OpenFile>,
    /// The open files that another host may have changed since their pages were checked.
    unchecked: BTreeSet<Node>,
    /// The calls that check pages for a lock, and the granted locks that wait for those up to an order.
    checks: BTreeSet<u64>,
    waiting_locks: BTreeMap<u64, u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Cached {
    Outdated,
    /// They are dropped when the open of this handle returns.
    DroppedByOpen(u64),
    Right,
}

#[derive(Debug, Default)]
struct OpenFile {
    /// The last that the server has shown.
    attributes: Option<Attributes>,
    /// A cached page may be padded from here on.
    padded_from: Option<u64>,
    /// The kernel's size of the file is at most this.
    kernel_bytes_max: u64,
    reads: u64,
}

/// What a drop of pages achieves.
#[derive(Debug)]
pub(super) struct PageDrop {
    order: u64,
    node: Node,
    attributes: Option<Attributes>,
    reads: u64,
    stage: Stage,
}

#[derive(Clone, Copy, Debug)]
enum Stage {
    Dropping,
    /// Page faults, splices and appends go by the kernel's size, and do not ask for it.
    RaisingSize,
    /// That has left an empty last page, at which the kernel would split its reads.
    DroppingAgain,
}

impl OpenFile {
    fn size_bytes(&self) -> u64 {
        self.attributes.map_or(0, |attributes| attributes.size_bytes)
    }
}

impl Pages {
    /// The former agent has left these files open.
    pub fn new(open: impl Iterator<Item = Node>) -> Pages {
        Pages {
            versions: LruCache::unbounded(),
            open_files: open
                .map(|node| {
                    (node, OpenFile { padded_from: Some(0), kernel_bytes_max: u64::MAX, ..OpenFile::default() })
                })
                .collect(),
            unchecked: BTreeSet::new(),
            checks: BTreeSet::new(),
            waiting_locks: BTreeMap::new(),
        }
    }

    pub fn may_be_padded(&self, node: Node) -> bool {
        self.open_files.get(&node).is_some_and(|file| file.padded_from.is_some())
    }

    /// Whether the kernel would take padding for data if it got these attributes.
    pub fn would_expose_padding(&self, attributes: &Attributes) -> bool {
        self.open_files
            .get(&attributes.node)
            .and_then(|file| file.padded_from)
            .is_some_and(|from| from < attributes.size_bytes)
    }

    pub fn are_right(&self, attributes: &Attributes) -> bool {
        self.versions.peek(&attributes.node) == Some(&(version_of(attributes), Cached::Right))
    }

    pub fn is_unchecked(&self, node: Node) -> bool {
        self.unchecked.contains(&node)
    }

    /// A crash of the server may have taken back the time of a write, and recalls were missed.
    pub fn on_disconnected(&mut self) {
        self.versions.clear();
        self.waiting_locks.clear();
        self.unchecked.extend(self.open_files.keys());
    }

    pub fn on_forgotten(&mut self, node: Node) {
        self.versions.pop(&node);
    }

    pub fn on_opened(&mut self, node: Node) {
        self.open_files.entry(node).or_default();
    }

    pub fn on_closed(&mut self, node: Node) {
        self.open_files.remove(&node);
        self.unchecked.remove(&node);
    }

    /// Another host has changed the file, or could do so without a recall.
    pub fn on_changed_elsewhere(&mut self, node: Node) {
        if self.open_files.contains_key(&node) {
            self.unchecked.insert(node);
        }
    }

    /// The kernel uses the handle, so its open has returned.
    pub fn on_handle_used(&mut self, handle: u64, node: Node) {
        if let Some((_, cached)) = self.versions.get_mut(&node)
            && *cached == Cached::DroppedByOpen(handle)
        {
            *cached = Cached::Right;
        }
    }

    pub fn on_read(&mut self, node: Node) {
        let Some(file) = self.open_files.get_mut(&node) else { return };
        file.reads += 1;
        file.padded_from = file.padded_from.or(Some(file.size_bytes()));
    }

    pub fn on_write(&mut self, node: Node, end_bytes: u64) {
        self.open_files.entry(node).and_modify(|file| file.kernel_bytes_max = file.kernel_bytes_max.max(end_bytes));
    }

    /// Returns whether this reply to the kernel may lower its size. `is_final`: no write is under way.
    pub fn on_size_shown(&mut self, attributes: &Attributes, is_final: bool) -> bool {
        let Some(file) = self.open_files.get_mut(&attributes.node) else { return false };
        let may_shrink = attributes.size_bytes < file.kernel_bytes_max;
        if is_final {
            file.kernel_bytes_max = attributes.size_bytes;
        }
        may_shrink
    }

    /// Returns whether the permissions of the file are as before, as far as that is known.
    pub fn on_attributes(&mut self, attributes: &Attributes) -> bool {
        let Some(file) = self.open_files.get_mut(&attributes.node) else { return true };
        file.padded_from = file.padded_from.map(|from| from.min(attributes.size_bytes));
        file.kernel_bytes_max = file.kernel_bytes_max.max(attributes.size_bytes);
        let permissions = |of: &Attributes| [of.mode, of.user, of.group];
        file.attributes.replace(*attributes).is_none_or(|former| permissions(&former) == permissions(attributes))
    }

    fn cached(&mut self, node: Node, version: Version) -> &mut Cached {
        if self.versions.len() >= FILES_MAX {
            self.versions.pop_lru();
        }
        let known = self.versions.get_or_insert_mut(node, || (version, Cached::Outdated));
        if known.0 != version {
            *known = (version, Cached::Outdated);
        }
        &mut known.1
    }
}

impl Client {
    /// Whether this open may keep the pages. An open sees what was closed before it.
    pub(super) fn keeps_pages(&mut self, handle: u64, attributes: &Attributes) -> bool {
        let node = attributes.node;
        let cached = self.pages.cached(node, version_of(attributes));
        if *cached == Cached::Right {
            self.pages.on_read(node);
            return true;
        }
        if *cached == Cached::Outdated {
            *cached = Cached::DroppedByOpen(handle);
            if !self.has_version_2 {
                self.effects.replies.push(KernelReply::new(0, Answer::ExpireAttributes(node)));
            }
        }
        false
    }

    /// Ends a call whose lock is granted, as soon as the kernel would show what the former holder has written.
    pub(super) fn finish_locking(&mut self, order: u64, attributes: &Attributes) {
        self.pages.on_attributes(attributes);
        self.continue_as(order, Work::Granted { node: attributes.node, version: version_of(attributes) });
    }

    pub(super) fn on_granted(&mut self, order: u64, node: Node, version: Version) {
        let mut checks = Vec::new();
        // After a restart of the agent, the size of the locked file is not known either.
        let is_known = self.pages.open_files.get(&node).is_some_and(|file| file.attributes.is_some());
        if is_known && *self.pages.cached(node, version) != Cached::Right {
            checks.push(Work::DropPages { node, then: Sequel::Reply(Answer::Done) });
        }
        // Without recalls, each lock would have to ask about all open files.
        let unchecked =
            self.pages.unchecked.extract_if(.., |other| if *other == node { !is_known } else { self.has_version_2 });
        checks.extend(unchecked.map(|node| Work::Query { query: Query::Attributes { node }, size_max: None }));
        for work in checks {
            self.pages.checks.insert(self.state.head.last_order + 1);
            self.add_call(Call::new(None, None, work), None);
        }
        self.pages.waiting_locks.insert(order, self.state.head.last_order);
        self.finish_checked_locks();
    }

    /// Returns whether this call checks pages, and they have to be dropped.
    pub(super) fn on_checked(&mut self, order: u64, attributes: &Attributes) -> bool {
        if !self.pages.checks.contains(&order) {
            return false;
        }
        self.expect_recall(attributes);
        *self.pages.cached(attributes.node, version_of(attributes)) != Cached::Right
    }

    /// Without a lease, no recall will say when the pages of this open file are outdated.
    pub(super) fn expect_recall(&mut self, attributes: &Attributes) {
        if !self.cache.has(attributes) {
            self.pages.on_changed_elsewhere(attributes.node);
        }
    }

    pub(super) fn on_call_ended(&mut self, order: u64) {
        self.pages.waiting_locks.remove(&order);
        if self.pages.checks.remove(&order) {
            self.finish_checked_locks();
        }
    }

    pub(super) fn drop_pages(&mut self, order: u64, node: Node) {
        // The calls take their way again with each connection.
        if self
            .notifications
            .values()
            .any(|notified| matches!(notified, Notified::Pages(begun) if begun.order == order))
        {
            return;
        }
        // After a restart of the agent, only the waiting reply has the size.
        if let Work::DropPages { then: Sequel::Reply(Answer::Attributes(shown) | Answer::Entry(shown)), .. } =
            &self.state.calls[&order].work
        {
            self.pages.open_files.entry(node).and_modify(|file| _ = file.attributes.get_or_insert(shown.attributes));
        }
        let file = self.pages.open_files.get(&node);
        let attributes = file.and_then(|file| file.attributes);
        let page_drop =
            PageDrop { order, node, attributes, reads: file.map_or(0, |file| file.reads), stage: Stage::Dropping };
        self.notify(Answer::DropPages(node), Notified::Pages(page_drop));
    }

    pub(super) fn on_pages_notified(&mut self, page_drop: PageDrop) {
        let node = page_drop.node;
        let next = match (page_drop.stage, self.pages.open_files.get_mut(&node)) {
            (Stage::Dropping, Some(file)) => {
                let size_bytes =
                    page_drop.attributes.map_or(0, |attributes| attributes.size_bytes).min(file.size_bytes());
                file.padded_from = (file.reads != page_drop.reads).then_some(size_bytes);
                (size_bytes > 0).then_some((Answer::GrowFile(node, size_bytes), Stage::RaisingSize))
            }
            (Stage::RaisingSize, _) => Some((Answer::DropPages(node), Stage::DroppingAgain)),
            (Stage::Dropping | Stage::DroppingAgain, _) => None,
        };
        match next {
            Some((notification, stage)) => self.notify(notification, Notified::Pages(PageDrop { stage, ..page_drop })),
            None => self.on_pages_dropped(page_drop),
        }
    }

    /// Whether the reply to this read, which has found nothing, has to wait for an earlier one of the same file.
    ///
    /// No notification lowers the kernel's size. It takes that from the first short read, and ignores those under way.
    pub(super) fn awaits_earlier_read(&self, order: u64) -> bool {
        let file = self.state.calls[&order].file();
        let earlier = self.progress.sent.range(..order).filter_map(|(earlier, _)| self.state.calls.get(earlier));
        earlier.filter(|call| call.is_read()).any(|call| call.file() == file)
    }

    fn on_pages_dropped(&mut self, PageDrop { order, node, attributes, .. }: PageDrop) {
        if let Some((version, cached)) = self.pages.versions.get_mut(&node)
            && attributes.as_ref().map(version_of) == Some(*version)
        {
            *cached = Cached::Right;
        }
        let Some(Work::DropPages { then, .. }) = self.state.calls.get(&order).map(|call| call.work.clone()) else {
            return;
        };
        match then {
            Sequel::Reply(answer) => self.finish(order, answer),
            // As a new call, it waits for the writes of the pages that were dirty.
            Sequel::Query(query) => {
                let unique = self.state.calls.change(order).and_then(|call| call.unique.take());
                self.finish(order, Answer::Done);
                self.add_call(Call::new(unique, None, Work::Query { query, size_max: None }), None);
            }
        }
    }

    fn finish_checked_locks(&mut self) {
        let first_check = self.pages.checks.first().copied().unwrap_or(u64::MAX);
        for (order, _) in self.pages.waiting_locks.extract_if(.., |_, last| *last < first_check).collect::<Vec<_>>() {
            self.finish(order, Answer::Done);
        }
    }
}

fn version_of(attributes: &Attributes) -> Version {
    (attributes.size_bytes, attributes.modified, attributes.changed)
}
