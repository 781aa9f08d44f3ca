//! [`Files`]: finds the files of nodes, and answers queries about them. Any thread may use it.
//!
//! A node is the number and the generation of an inode. No symbolic link is followed, and only regular files and
//! directories are opened.

use std::collections::BTreeSet;
use std::fs::File;
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, AsRawFd as _, OwnedFd};

use holdfast_wire_share::file::{Attributes, Entry, Node, Query, Time, Usage, file_type, is_acl_name, is_xattr_name};
use holdfast_wire_share::message::Answer;
use holdfast_wire_share::{Data, Name};
use rustix::fs::{self, Mode, OFlags, RawDir, SeekFrom, Stat};
use rustix::io::{Errno, Result};

use super::HIDDEN_DIRECTORY;
use crate::sys;

const ROOT_INODE: u32 = 2;
/// `XATTR_SIZE_MAX` of Linux.
const XATTR_BUFFER_BYTES: usize = 64 << 10;

pub(crate) struct Files {
    root: OwnedFd,
    /// The inodes of the server's own files.
    hidden: BTreeSet<u32>,
}

impl Files {
    pub fn new(root: OwnedFd, hidden: BTreeSet<u32>) -> Files {
        Files { root, hidden }
    }

    pub fn check_access(&self) -> Result<()> {
        self.open(Node::ROOT, OFlags::PATH).map(drop)
    }

    /// The file as a path, which does not open it.
    pub fn find(&self, node: Node) -> Result<(OwnedFd, Attributes)> {
        let file = self.open(node, OFlags::PATH)?;
        let status = fs::fstat(&file)?;
        if status.st_nlink == 0 { Err(Errno::STALE) } else { Ok((file, attributes(node, &status))) }
    }

    pub fn open_regular(&self, node: Node, flags: OFlags) -> Result<File> {
        if self.find(node)?.1.is_regular() { self.open(node, flags).map(File::from) } else { Err(Errno::INVAL) }
    }

    /// The file as a path. A symbolic link has no extended attributes, and gives this error.
    pub fn find_for_xattrs(&self, node: Node, otherwise: Errno) -> Result<OwnedFd> {
        let (file, attributes) = self.find(node)?;
        if attributes.mode & file_type::MASK == file_type::SYMLINK { Err(otherwise) } else { Ok(file) }
    }

    pub fn has_acl(&self, node: Node) -> Result<bool> {
        Ok(self.xattr_names(node)?.split(|byte| *byte == 0).any(is_acl_name))
    }

    /// The directory in which this name is to change.
    pub fn parent(&self, parent: Node, name: &Name) -> Result<OwnedFd> {
        if is_hidden(parent, name) { Err(Errno::PERM) } else { self.open(parent, OFlags::PATH | OFlags::DIRECTORY) }
    }

    pub fn lookup(&self, parent: Node, name: &Name) -> Result<Attributes> {
        if is_hidden(parent, name) { Err(Errno::NOENT) } else { attributes_at(self.parent(parent, name)?, name) }
    }

    pub fn read(&self, node: Node, offset: u64, length: u32) -> Result<Data> {
        let (file, mut data) = (self.open_regular(node, OFlags::RDONLY)?, Vec::with_capacity(length as usize));
        while data.len() < length as usize {
            let position = offset + data.len() as u64;
            if rustix::io::pread(&file, rustix::buffer::spare_capacity(&mut data), position)? == 0 {
                break;
            }
        }
        data.truncate(length as usize);
        Ok(Data(data.into()))
    }

    pub fn query(&self, query: &Query) -> Result<Answer> {
        let data = |bytes: &[u8]| Answer::Data(Data::from(bytes));
        match *query {
            Query::ReadLink { node } => Ok(data(fs::readlinkat(self.find(node)?.0, "", Vec::new())?.as_bytes())),
            Query::ReadDirectory { node, offset, bytes_max, with_attributes } => {
                self.list(node, offset, bytes_max as usize, with_attributes).map(Answer::Entries)
            }
            Query::Xattr { node, ref name } => {
                let mut value = vec![0; XATTR_BUFFER_BYTES];
                let file = self.find_for_xattrs(node, Errno::NODATA)?;
                let length = fs::getxattr(path_of(&file), &name[..], &mut value[..])?;
                Ok(data(&value[..length]))
            }
            Query::XattrNames { node } => {
                let names = self.xattr_names(node)?;
                let shown =
                    names.split_inclusive(|byte| *byte == 0).filter(|name| is_xattr_name(&name[..name.len() - 1]));
                Ok(data(&shown.collect::<Vec<_>>().concat()))
            }
            Query::Seek { node, offset, finds_hole } => {
                let from = if finds_hole { SeekFrom::Hole(offset) } else { SeekFrom::Data(offset) };
                fs::seek(self.open_regular(node, OFlags::RDONLY)?, from).map(Answer::Offset)
            }
            Query::Usage => fs::fstatvfs(&self.root).map(|usage| {
                let (blocks, free_blocks, available_blocks) = (usage.f_blocks, usage.f_bfree, usage.f_bavail);
                Answer::Usage(Usage {
                    blocks,
                    free_blocks,
                    available_blocks,
                    inodes: usage.f_files,
                    free_inodes: usage.f_ffree,
                })
            }),
            Query::Lookup { .. } | Query::Attributes { .. } | Query::Read { .. } => {
                unreachable!("these have functions")
            }
        }
    }

    /// Each name ends with a zero byte.
    fn xattr_names(&self, node: Node) -> Result<Vec<u8>> {
        let file = self.open(node, OFlags::PATH)?;
        let path = path_of(&file);
        let mut names = vec![0; fs::listxattr_query(&path)?];
        if !names.is_empty() {
            fs::listxattr(&path, &mut names[..])?;
        }
        Ok(names)
    }

    /// The offsets are hashes of the names, so every server of the share understands them.
    fn list(&self, node: Node, offset: u64, mut bytes_left: usize, with_attributes: bool) -> Result<Vec<Entry>> {
        let directory = self.open(node, OFlags::DIRECTORY)?;
        fs::seek(&directory, SeekFrom::Start(offset))?;
        let (mut buffer, mut entries) = ([MaybeUninit::uninit(); 4096], Vec::new());
        let mut listing = RawDir::new(&directory, &mut buffer);
        while let Some(entry) = listing.next().transpose()? {
            let name = entry.file_name().to_bytes();
            if is_hidden(node, name) {
                continue;
            }
            let Some(left) = bytes_left.checked_sub(Entry::listed_bytes(name, with_attributes)) else { break };
            bytes_left = left;
            let has_attributes = with_attributes && !matches!(name, b"." | b"..");
            entries.push(Entry {
                name: Data::from(name),
                inode: if entry.ino() == u64::from(ROOT_INODE) { Node::ROOT.0 } else { entry.ino() },
                file_type: entry.file_type().as_raw_mode(),
                next_offset: entry.next_entry_cookie(),
                attributes: has_attributes.then(|| attributes_at(&directory, name).ok()).flatten(),
            });
        }
        Ok(entries)
    }

    fn open(&self, node: Node, flags: OFlags) -> Result<OwnedFd> {
        match node {
            // The generation 0 stands for any.
            Node::ROOT => sys::open_inode(&self.root, ROOT_INODE, 0, flags),
            _ if node.inode() <= ROOT_INODE || self.hidden.contains(&node.inode()) => Err(Errno::STALE),
            _ => sys::open_inode(&self.root, node.inode(), (node.0 >> 32) as u32, flags),
        }
    }
}

fn is_hidden(parent: Node, name: &[u8]) -> bool {
    parent == Node::ROOT && name == HIDDEN_DIRECTORY.as_bytes()
}

fn attributes_at(directory: impl AsFd, name: &[u8]) -> Result<Attributes> {
    attributes_of(&fs::openat(directory, name, OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty())?)
}

pub(super) fn attributes_of(file: &OwnedFd) -> Result<Attributes> {
    let status = fs::fstat(file)?;
    Ok(attributes(Node(u64::from(sys::generation(file)?) << 32 | status.st_ino), &status))
}

/// For the system calls that take no descriptor of a path.
pub(super) fn path_of(file: &OwnedFd) -> String {
    format!("/proc/self/fd/{}", file.as_raw_fd())
}

#[allow(clippy::unnecessary_cast, reason = "the types of the fields differ between architectures")]
fn attributes(node: Node, status: &Stat) -> Attributes {
    let time = |seconds, nanoseconds| Time { seconds, nanoseconds: nanoseconds as u32 };
    Attributes {
        node,
        size_bytes: status.st_size as u64,
        blocks: status.st_blocks as u64,
        accessed: time(status.st_atime, status.st_atime_nsec),
        modified: time(status.st_mtime, status.st_mtime_nsec),
        changed: time(status.st_ctime, status.st_ctime_nsec),
        mode: status.st_mode,
        // Without the hidden directory. A directory with too many others to count has 1.
        links: status.st_nlink as u32 - u32::from(node == Node::ROOT && status.st_nlink > 2),
        user: status.st_uid,
        group: status.st_gid,
        device: status.st_rdev as u32,
    }
}
