//! Whether the kernel's pages of a file are still right, and how they are dropped if not.
//!
//! An open drops them by a flag of its reply. A lock has no such flag, so its reply waits until the driver has dropped
//! them. The kernel is notified once about each version: every notification voids the attributes that are on their way to it.

use std::collections::BTreeMap;

use holdfast_attach_fuse::tree::Answer;
use holdfast_wire_share::file::{Attributes, Node};

use super::Client;
use crate::state::{Version, Work};

/// The most files whose version is known.
const FILES_MAX: usize = 65_536;

#[derive(Debug, Default)]
pub(super) struct Pages {
    files: BTreeMap<Node, (Version, Cached)>,
    /// What the driver drops at present, by the order of the call that asked first.
    dropping: BTreeMap<u64, (Node, Version)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Cached {
    Outdated,
    /// They are dropped when the open of this handle returns.
    DroppedByOpen(u64),
    Right,
}

impl Pages {
    pub fn forget_versions(&mut self) {
        self.files.clear();
    }

    /// The kernel uses the handle, so its open has returned.
    pub fn on_handle_used(&mut self, handle: u64, node: Node) {
        if let Some((_, cached)) = self.files.get_mut(&node)
            && *cached == Cached::DroppedByOpen(handle)
        {
            *cached = Cached::Right;
        }
    }
}

impl Client {
    /// The driver has dropped the pages that [`super::Effects::page_drops`] named with this number.
    pub fn on_pages_dropped(&mut self, number: u64) {
        let Some((node, version)) = self.pages.dropping.remove(&number) else { return };
        if let Some(known) = self.pages.files.get_mut(&node).filter(|known| known.0 == version) {
            known.1 = Cached::Right;
        }
        let waiting = self.state.calls.iter().filter(
            |(_, call)| matches!(call.work, Work::DropPages { node: of, version: at } if (of, at) == (node, version)),
        );
        for order in waiting.map(|(order, _)| *order).collect::<Vec<_>>() {
            self.finish(order, Answer::Done);
        }
    }

    /// Whether this open may keep the pages. An open sees what was closed before it.
    pub(super) fn keeps_pages(&mut self, handle: u64, attributes: &Attributes) -> bool {
        let cached = self.cached(attributes);
        if *cached == Cached::Outdated {
            *cached = Cached::DroppedByOpen(handle);
        }
        *cached == Cached::Right
    }

    /// Ends a call whose lock is granted, as soon as the kernel would show what the former holder has written.
    pub(super) fn finish_locking(&mut self, order: u64, attributes: &Attributes) {
        if *self.cached(attributes) == Cached::Right {
            return self.finish(order, Answer::Done);
        }
        let work = Work::DropPages { node: attributes.node, version: version_of(attributes) };
        let call = self.state.calls.change(order).expect("the caller has the call");
        (call.work, call.is_interrupted) = (work, false);
        self.interrupted_for.remove(&order);
        self.dispatch(vec![order]);
    }

    pub(super) fn drop_pages(&mut self, order: u64, node: Node, version: Version) {
        if self.pages.dropping.values().all(|dropping| *dropping != (node, version)) {
            self.pages.dropping.insert(order, (node, version));
            self.effects.page_drops.push((order, node));
        }
    }

    fn cached(&mut self, attributes: &Attributes) -> &mut Cached {
        let (files, node, version) = (&mut self.pages.files, attributes.node, version_of(attributes));
        if files.get(&node).is_none_or(|known| known.0 != version) {
            if files.len() >= FILES_MAX {
                files.pop_first();
            }
            files.insert(node, (version, Cached::Outdated));
            self.effects.replies.push((0, Answer::ExpireAttributes(node)));
        }
        &mut files.get_mut(&node).expect("inserted above").1
    }
}

fn version_of(attributes: &Attributes) -> Version {
    (attributes.size_bytes, attributes.modified, attributes.changed)
}
