//! [`HiddenLinks`]: a file that loses its last name stays for as long as a host may use it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use holdfast_wire_share::Errno;
use holdfast_wire_share::file::{Attributes, Change, Node, Usage};

use super::sessions::Session;
use super::{Failed, Server, checked};
use crate::tree::Tree;

/// For this long, a process that has looked up the name can still open the file.
const GRACE: Duration = Duration::from_secs(2);
/// With less than this part of its blocks or inodes free, a share keeps no file for a silent host.
const LOW_SPACE_DIVISOR: u64 = 10;

#[derive(Default)]
pub(super) struct HiddenLinks {
    files: BTreeSet<Node>,
    /// Those that stay until this time, also if nobody has them open.
    graced_until: BTreeMap<Node, Duration>,
    /// Those that may have become unneeded.
    to_check: BTreeSet<Node>,
    is_space_low: bool,
}

impl HiddenLinks {
    pub fn new(files: BTreeSet<Node>) -> HiddenLinks {
        HiddenLinks { to_check: files.clone(), files, ..HiddenLinks::default() }
    }

    pub fn contains(&self, node: Node) -> bool {
        self.files.contains(&node)
    }

    pub fn may_release(&self) -> bool {
        !self.to_check.is_empty()
    }

    pub fn insert(&mut self, node: Node) {
        self.files.insert(node);
    }

    /// One session does not use the file any more.
    pub fn on_unused(&mut self, node: Node) {
        self.to_check.extend(self.files.get(&node));
    }

    pub fn check_all(&mut self) {
        self.to_check.clone_from(&self.files);
    }

    pub fn end_grace(&mut self, now: Duration) {
        self.to_check.extend(self.graced_until.extract_if(.., |_, until| *until <= now).map(|(node, _)| node));
    }

    pub fn on_usage(&mut self, usage: &Usage, are_disks_full: bool) {
        let was_low = self.is_space_low;
        self.is_space_low = are_disks_full
            || usage.available_blocks < usage.blocks / LOW_SPACE_DIVISOR
            || usage.free_inodes < usage.inodes / LOW_SPACE_DIVISOR;
        if self.is_space_low && !was_low {
            self.graced_until.clear();
            self.check_all();
        }
    }

    fn keeps_files_for(&self, session: &Session) -> bool {
        !(session.is_gone() || self.is_space_low && session.is_silent())
    }
}

impl<T: Tree> Server<T> {
    /// To be called before this change of a session takes a name from the file.
    pub(super) fn keep_if_needed(&mut self, index: usize, change: &Change, file: &Attributes) -> Result<(), Errno> {
        let node = file.node;
        if file.is_directory() || file.links != 1 {
            return Ok(());
        }
        let sessions = || self.sessions.iter().filter(|(_, session)| self.hidden_links.keeps_files_for(session));
        // The remover has reported the files that it has opened under a lease.
        let is_open =
            sessions().any(
                |(other, session)| {
                    if *other == index { session.may_have_reported(node) } else { session.may_have_open(node) }
                },
            );
        let may_be_opened = match change {
            // A user who removes a file from a full share wants its space at once.
            Change::Remove { .. } if self.hidden_links.is_space_low => false,
            Change::Remove { parent, .. } => {
                sessions().any(|(other, session)| *other != index && session.leases.uses_names(*parent, self.now))
            }
            _ => true,
        };
        let is_needed = is_open && file.is_regular();
        if !is_needed && !may_be_opened {
            return Ok(());
        }
        match self.tree.keep(node) {
            Err(Errno::NOSPC) if !is_needed => return Ok(()),
            result => result?,
        }
        self.hidden_links.insert(node);
        if may_be_opened {
            self.hidden_links.graced_until.insert(node, self.now + GRACE);
        }
        Ok(())
    }

    pub(super) fn release_unneeded_links(&mut self) -> Result<(), Failed> {
        for node in std::mem::take(&mut self.hidden_links.to_check) {
            let links = &self.hidden_links;
            let is_needed = links.graced_until.contains_key(&node)
                || self.sessions.values().any(|session| links.keeps_files_for(session) && session.may_have_open(node));
            if !is_needed {
                self.release_link(node)?;
            }
        }
        Ok(())
    }

    pub(super) fn release_link(&mut self, node: Node) -> Result<(), Failed> {
        if self.hidden_links.contains(node) && checked(self.tree.release(node))?.is_ok() {
            self.hidden_links.files.remove(&node);
            // ext4 frees the blocks with its next commit.
            if self.hidden_links.is_space_low {
                self.write_record(0)?;
            }
        }
        Ok(())
    }
}
