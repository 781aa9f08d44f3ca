//! [`Leases`]: what the host of a session may have cached. A change recalls that while it is committed.
//!
//! The lease on a file ends with its recall. That on the names of a directory stays, and each changed name is recalled.

use std::collections::BTreeMap;
use std::time::Duration;

use holdfast_wire_share::file::{Attributes, Node};
use holdfast_wire_share::lease::{Item, Lease, LeasedFile, TERM};
use holdfast_wire_share::message::Reply;
use lru::LruCache;

use super::{Connection, Effect, Server};
use crate::tree::Tree;

/// The server waits this much longer than the term, because a kernel counts from when it has read a reply.
pub(super) const TERM_AT_SERVER: Duration = TERM.saturating_add(Duration::from_millis(50));
/// A host that was idle for this long loses a directory at its next change, and is not sent the following ones.
const IDLE_AFTER: Duration = Duration::from_secs(10);
/// The most leases of one session, and of all together.
const SESSION_LEASES_MAX: usize = 1 << 16;
const SHARE_LEASES_MAX: usize = 1 << 19;
/// So many of the oldest leases end together at the limit.
const EVICTED_AT_ONCE: usize = 256;

pub(super) struct Leases {
    /// The session's connection, if that knows leases.
    pub connection: Option<Connection>,
    /// When the host's term ends at the latest.
    pub ends_at: Duration,
    held: LruCache<Leased, ()>,
    /// The files whose recall is not confirmed, with its number. The host may have opened them.
    recalled_files: BTreeMap<Node, u64>,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Leased {
    File(Node),
    Names(Node),
}

impl Leases {
    pub fn new(connection: Option<Connection>, ends_at: Duration) -> Leases {
        Leases { connection, ends_at, held: LruCache::unbounded(), recalled_files: BTreeMap::new() }
    }

    pub fn may_have_opened(&self, node: Node) -> bool {
        self.held.contains(&Leased::File(node)) || self.recalled_files.contains_key(&node)
    }

    /// Whether a process of the host may be between the lookup of a name in this directory and its use.
    pub fn uses_names(&self, directory: Node, now: Duration) -> bool {
        !self.is_idle(now) && self.held.contains(&Leased::Names(directory))
    }

    /// Returns whether the session had a lease on the file.
    pub fn end_file(&mut self, node: Node) -> bool {
        self.held.pop(&Leased::File(node)).is_some()
    }

    fn is_idle(&self, now: Duration) -> bool {
        self.ends_at + IDLE_AFTER < now
    }

    /// The recalls that a change of these items needs. Files are apart, since a host forgets them without any wait.
    fn take_outdated(&mut self, items: &[Item], now: Duration) -> [Vec<Item>; 2] {
        let is_leased_file = |item: &&Item| matches!(item, Item::File(node) if self.end_file(*node));
        let files = items.iter().filter(is_leased_file).cloned().collect();
        let mut names: Vec<Item> = items.iter().filter(|item| matches!(item, Item::Name(..))).cloned().collect();
        let directories: Vec<Node> = names.iter().filter_map(Item::node).collect();
        if !directories.iter().any(|directory| self.held.contains(&Leased::Names(*directory))) {
            names.clear();
        } else if self.is_idle(now) {
            directories.iter().for_each(|directory| _ = self.held.pop(&Leased::Names(*directory)));
            names = directories.into_iter().map(Item::Names).collect();
        }
        [files, names]
    }

    fn take_oldest(&mut self) -> Vec<Item> {
        let item = |(leased, ())| match leased {
            Leased::File(node) => Item::File(node),
            Leased::Names(node) => Item::Names(node),
        };
        std::iter::from_fn(|| self.held.pop_lru()).take(EVICTED_AT_ONCE).map(item).collect()
    }
}

impl<T: Tree> Server<T> {
    /// Renews the term of a session, and leases these files and the names of these directories to it.
    pub(super) fn lease(&mut self, index: usize, files: &[Attributes], directories: &[Node]) -> Option<Lease> {
        self.sessions[&index].leases.connection?;
        let leases_max = SESSION_LEASES_MAX.min(SHARE_LEASES_MAX / self.sessions.len());
        while self.sessions[&index].leases.held.len() >= leases_max {
            let items = self.session_mut(index).leases.take_oldest();
            self.void_held_leases(&items);
            self.recall(index, items);
        }
        let mut lease = Lease { covers_names: !directories.is_empty(), ..Lease::default() };
        // A lease on a file with a hidden link would keep that link.
        for &attributes in files.iter().filter(|file| !self.hidden_links.contains(file.node)) {
            lease.files.extend(self.tree.has_acl(attributes.node).map(|has_acl| LeasedFile { attributes, has_acl }));
        }
        let ends_at = self.now + TERM_AT_SERVER;
        let leases = &mut self.session_mut(index).leases;
        leases.ends_at = ends_at;
        let files = lease.files.iter().map(|file| Leased::File(file.attributes.node));
        for leased in files.chain(directories.iter().copied().map(Leased::Names)) {
            leases.held.put(leased, ());
        }
        Some(lease)
    }

    /// The session with this index has changed these items in the present batch.
    pub(super) fn on_changed(&mut self, index: usize, items: &[Item]) {
        self.batch.changed.extend(items.iter().cloned());
        self.void_held_leases(items);
        let mut recalls = Vec::new();
        for (other, session) in self.sessions.iter_mut().filter(|(other, _)| **other != index) {
            let outdated = session.leases.take_outdated(items, self.now);
            recalls.extend(outdated.into_iter().filter(|items| !items.is_empty()).map(|items| (*other, items)));
        }
        recalls.into_iter().for_each(|(other, items)| self.recall(other, items));
    }

    pub(super) fn on_recalled(&mut self, index: usize, number: u64) {
        let leases = &mut self.sessions.get_mut(&index).expect("the caller has a session").leases;
        for (node, _) in leases.recalled_files.extract_if(.., |_, recall| *recall == number) {
            self.hidden_links.on_unused(node);
        }
        self.recalls.confirm(index, number);
    }

    pub(super) fn recall(&mut self, index: usize, items: Vec<Item>) {
        let leases = &mut self.sessions.get_mut(&index).expect("the caller has a session").leases;
        let number = self.recalls.add(index, &items, Some(leases.ends_at).filter(|ends_at| *ends_at > self.now));
        for item in &items {
            if let Item::File(node) = item {
                leases.recalled_files.insert(*node, number);
            }
        }
        self.effects
            .extend(leases.connection.map(|connection| Effect::Reply(connection, Reply::Recall { number, items })));
    }
}
