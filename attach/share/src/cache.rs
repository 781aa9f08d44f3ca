//! [`Cache`]: the names and attributes that the server has leased, and which of them the kernel has too.
//!
//! The kernel gets them for the rest of the term only. It cannot drop a name while a call waits in that directory, and such
//! a call may itself wait for another host's kernel. The end of the term resolves that. To make it rare, the kernel gets no
//! names of a directory that other hosts change, except those of its lasting subdirectories.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use holdfast_wire_share::file::{ACCESS_ACL, Attributes, Node};
use holdfast_wire_share::lease::{Item, LeasedFile, TERM};
use holdfast_wire_share::{Data, Name};
use lru::LruCache;

/// The server limits the files, but not the names of a directory.
const NAMES_MAX: usize = 1 << 16;
/// For this long after another host's change, a directory is contended, and a regular file is.
const DIRECTORY_CONTENDED_FOR: Duration = Duration::from_secs(30);
const FILE_CONTENDED_FOR: Duration = Duration::from_secs(2);
/// A subdirectory that has had its name for this long is unlikely to lose it.
const LASTING_AFTER: Duration = Duration::from_secs(10);
/// A process that is slow to read its reply makes the kernel keep a name longer.
const KERNEL_LAG_MAX: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(crate) struct Cache {
    /// The end of the term.
    pub ends_at: Duration,
    files: BTreeMap<Node, CachedFile>,
    directories: BTreeMap<Node, BTreeMap<Name, CachedName>>,
    /// The keys of `directories`, in the order of their use.
    name_order: LruCache<(Node, Name), ()>,
    /// The directories that were leased while they were empty, and the only names that they may have since.
    new_directories: BTreeSet<Node>,
    new_names: BTreeSet<(Node, Name)>,
    /// Until when the kernel may have each name.
    kernel_names: BTreeMap<Node, BTreeMap<Name, Duration>>,
    /// The same for attributes that came with a name. The kernel may not have made an inode of them yet.
    kernel_files: BTreeMap<Node, Duration>,
    contended_directories: BTreeMap<Node, Duration>,
    contended_files: BTreeMap<Node, Duration>,
}

#[derive(Debug)]
struct CachedFile {
    leased: LeasedFile,
    access_acl: Option<Data>,
}

#[derive(Debug)]
struct CachedName {
    node: Option<Node>,
    since: Duration,
}

impl Cache {
    pub fn new() -> Cache {
        Cache {
            ends_at: Duration::ZERO,
            files: BTreeMap::new(),
            directories: BTreeMap::new(),
            name_order: LruCache::unbounded(),
            new_directories: BTreeSet::new(),
            new_names: BTreeSet::new(),
            kernel_names: BTreeMap::new(),
            kernel_files: BTreeMap::new(),
            contended_directories: BTreeMap::new(),
            contended_files: BTreeMap::new(),
        }
    }

    /// In the second half of the term, a call goes to the server, and so renews it.
    pub fn may_answer(&self, now: Duration) -> bool {
        now + TERM / 2 < self.ends_at
    }

    pub fn file(&self, node: Node) -> Option<LeasedFile> {
        self.files.get(&node).map(|file| file.leased)
    }

    pub fn has(&self, attributes: &Attributes) -> bool {
        self.file(attributes.node).is_some_and(|file| file.attributes == *attributes)
    }

    /// The inner `None`: the file has no such ACL.
    pub fn acl(&self, node: Node, name: &[u8]) -> Option<Option<Data>> {
        let file = self.files.get(&node)?;
        if file.leased.has_acl { file.access_acl.clone().filter(|_| name == ACCESS_ACL).map(Some) } else { Some(None) }
    }

    /// The inner `None`: no file has the name.
    pub fn look_up(&mut self, parent: Node, name: &Name, now: Duration) -> Option<Option<Attributes>> {
        let key = (parent, name.clone());
        if self.new_directories.contains(&parent) && !self.new_names.contains(&key) {
            self.insert_name(parent, name, None, now);
        }
        let cached = self.directories.get(&parent)?.get(name)?;
        self.name_order.promote(&key);
        match cached.node {
            Some(node) => Some(Some(self.file(node)?.attributes)),
            None => Some(None),
        }
    }

    /// The kernel gets no attributes of such a file. Each recall would void a reply on its way, with the size in that.
    pub fn is_contended_file(&self, node: Node) -> bool {
        self.contended_files.contains_key(&node)
    }

    /// Until when the kernel may have got the attributes with a name.
    pub fn named_in_kernel_until(&self, node: Node) -> Duration {
        self.kernel_files.get(&node).copied().unwrap_or_default()
    }

    pub fn names_in_kernel_until(&self, directory: Node) -> Duration {
        self.kernel_names.get(&directory).and_then(|names| names.values().copied().max()).unwrap_or_default()
    }

    pub fn on_second(&mut self, now: Duration) {
        for names in self.kernel_names.values_mut() {
            names.retain(|_, until| *until + KERNEL_LAG_MAX > now);
        }
        self.kernel_names.retain(|_, names| !names.is_empty());
        for times in [&mut self.kernel_files, &mut self.contended_directories, &mut self.contended_files] {
            times.retain(|_, until| *until > now);
        }
    }

    /// The kernel has made this change itself. A rename gives one name the timeout of the other.
    pub fn on_own_change(&mut self, items: &[Item]) {
        let names = || {
            items
                .iter()
                .filter_map(|item| if let Item::Name(parent, name) = item { Some((parent, name)) } else { None })
        };
        if let Some(&until) = names().filter_map(|(parent, name)| self.kernel_names.get(parent)?.get(name)).max() {
            for (parent, name) in names() {
                self.kernel_names.entry(*parent).or_default().insert(name.clone(), until);
            }
        }
        items.iter().for_each(|item| self.remove(item));
    }

    /// Returns whether the kernel has to be notified.
    pub fn on_recall(&mut self, item: &Item, now: Duration) -> bool {
        let is_in_kernel = match item {
            Item::File(node) => {
                let was_contended = self.is_contended_file(*node);
                if was_contended || self.file(*node).is_some_and(|file| file.attributes.is_regular()) {
                    self.contended_files.insert(*node, now + FILE_CONTENDED_FOR);
                }
                !was_contended
            }
            Item::Name(parent, name) => {
                self.contended_directories.insert(*parent, now + DIRECTORY_CONTENDED_FOR);
                self.kernel_names.get_mut(parent).and_then(|names| names.remove(name)).is_some()
            }
            Item::Names(_) | Item::Everything => false,
        };
        self.remove(item);
        is_in_kernel
    }

    pub fn insert_file(&mut self, leased: LeasedFile) {
        self.files.insert(leased.attributes.node, CachedFile { leased, access_acl: None });
    }

    pub fn insert_empty_directory(&mut self, node: Node) {
        self.new_directories.insert(node);
    }

    pub fn insert_access_acl(&mut self, node: Node, acl: Data) {
        self.files.entry(node).and_modify(|file| file.access_acl = Some(acl));
    }

    pub fn insert_name(&mut self, parent: Node, name: &Name, node: Option<Node>, now: Duration) {
        let names = self.directories.entry(parent).or_default();
        names.entry(name.clone()).or_insert(CachedName { node, since: now }).node = node;
        self.name_order.put((parent, name.clone()), ());
        if self.name_order.len() > NAMES_MAX
            && let Some(((parent, name), ())) = self.name_order.pop_lru()
        {
            self.remove(&Item::Name(parent, name));
        }
    }

    /// Returns whether the kernel may keep this name and its file for the rest of the term.
    pub fn lend_name(&mut self, parent: Node, name: &Name, file: Option<&Attributes>, now: Duration) -> bool {
        let node = file.map(|file| file.node);
        let Some(cached) = self.directories.get(&parent).and_then(|names| names.get(name)) else { return false };
        let is_lasting = file.is_some_and(Attributes::is_directory) && cached.since + LASTING_AFTER <= now;
        if cached.node != node || self.contended_directories.contains_key(&parent) && !is_lasting {
            return false;
        }
        self.kernel_names.entry(parent).or_default().insert(name.clone(), self.ends_at);
        self.kernel_files.extend(node.map(|node| (node, self.ends_at)));
        true
    }

    pub fn remove(&mut self, item: &Item) {
        if *item == Item::Everything || self.new_directories.len() + self.new_names.len() > NAMES_MAX {
            self.new_directories.clear();
            self.new_names.clear();
        }
        match item {
            Item::File(node) => drop(self.files.remove(node)),
            Item::Name(parent, name) => {
                if self.new_directories.contains(parent) {
                    self.new_names.insert((*parent, name.clone()));
                }
                let Some(names) = self.directories.get_mut(parent) else { return };
                names.remove(name);
                if names.is_empty() {
                    self.directories.remove(parent);
                }
                self.name_order.pop(&(*parent, name.clone()));
            }
            Item::Names(parent) => {
                self.new_directories.remove(parent);
                for name in self.directories.remove(parent).unwrap_or_default().into_keys() {
                    self.name_order.pop(&(*parent, name));
                }
            }
            Item::Everything => {
                self.files.clear();
                self.directories.clear();
                self.name_order.clear();
            }
        }
    }
}
