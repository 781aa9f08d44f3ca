//! Files as both ends see them: what can be asked about them, and how they can be changed.

use serde::{Deserialize, Serialize};

use crate::{Data, Name};

/// The longest read, write or append.
pub const DATA_BYTES_MAX: usize = 1 << 20;
/// The longest value of an extended attribute: the request has to fit into the record of a session.
pub const XATTR_BYTES_MAX: usize = 2048;
/// The extended attribute with the POSIX ACL of a file. Version 2.
pub const ACCESS_ACL: &[u8] = b"system.posix_acl_access";
/// The same for the ACL that a directory gives to new files.
const DEFAULT_ACL: &[u8] = b"system.posix_acl_default";
/// The namespace of all other extended attributes.
const XATTR_PREFIX: &[u8] = b"user.";
const XATTR_NAME_BYTES_MAX: usize = 255;

/// `S_IF*` of Linux `include/uapi/linux/stat.h`.
pub mod file_type {
    pub const MASK: u32 = 0o170_000;
    pub const DIRECTORY: u32 = 0o040_000;
    pub const REGULAR: u32 = 0o100_000;
    pub const SYMLINK: u32 = 0o120_000;
}

/// The upper half of [`NewFile::mode`]. A server of version 1 ignores it.
pub mod creation {
    /// The permissions that the umask has removed begin at this bit. A default ACL overrules the umask.
    pub const UMASK_SHIFT: u32 = 16;
    /// If the name has a regular file that the user may evidently read and write, that file is opened.
    pub const OPENS_EXISTING: u32 = 1 << 25;
    /// That file is emptied.
    pub const TRUNCATES: u32 = 1 << 26;
}

/// Identifies a file for its whole life, to every server of the share. Its lower half is the number of the inode.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Node(pub u64);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Time {
    pub seconds: i64,
    pub nanoseconds: u32,
}

/// As in `struct stat`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attributes {
    pub node: Node,
    pub size_bytes: u64,
    /// In units of 512 bytes.
    pub blocks: u64,
    pub accessed: Time,
    pub modified: Time,
    pub changed: Time,
    /// Type and permissions.
    pub mode: u32,
    pub links: u32,
    pub user: u32,
    pub group: u32,
    pub device: u32,
}

/// A name in a directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// May be `.` or `..`.
    pub name: Data,
    pub inode: u64,
    /// The type, as in a mode.
    pub file_type: u32,
    /// Where the listing continues after this entry.
    pub next_offset: u64,
    pub attributes: Option<Attributes>,
}

pub const BLOCK_BYTES: u32 = 4096;

/// As in `struct statfs`, in blocks of [`BLOCK_BYTES`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Usage {
    pub blocks: u64,
    pub free_blocks: u64,
    pub available_blocks: u64,
    pub inodes: u64,
    pub free_inodes: u64,
}

/// A call that changes nothing, and so can be repeated.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Query {
    Lookup {
        parent: Node,
        name: Name,
    },
    Attributes {
        node: Node,
    },
    ReadLink {
        node: Node,
    },
    /// Lists the entries from `offset` on whose [`Entry::listed_bytes`] fit into `bytes_max`.
    ReadDirectory {
        node: Node,
        offset: u64,
        bytes_max: u32,
        with_attributes: bool,
    },
    Xattr {
        node: Node,
        name: Data,
    },
    /// The answer has a zero byte after each name.
    XattrNames {
        node: Node,
    },
    Usage,
    Read {
        node: Node,
        offset: u64,
        length: u32,
    },
    /// The next hole, or else the next data, from `offset` on. Version 2.
    Seek {
        node: Node,
        offset: u64,
        finds_hole: bool,
    },
}

/// A call that has to take effect exactly once.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    /// Fails if the name exists.
    Create {
        parent: Node,
        name: Name,
        file: NewFile,
    },
    Link {
        node: Node,
        parent: Node,
        name: Name,
    },
    Remove {
        parent: Node,
        name: Name,
        is_directory: bool,
    },
    Rename {
        parent: Node,
        name: Name,
        new_parent: Node,
        new_name: Name,
        target: RenameTarget,
    },
    SetAttributes {
        node: Node,
        new: NewAttributes,
    },
    /// Without a value, the attribute is removed. With `must_exist`, it has to exist before, or not to exist.
    SetXattr {
        node: Node,
        name: Data,
        value: Option<Data>,
        must_exist: Option<bool>,
    },
    /// `mode` as for `fallocate`.
    Allocate {
        node: Node,
        offset: u64,
        length: u64,
        mode: u32,
    },
    Append {
        node: Node,
        data: Data,
    },
    /// Creates an open regular file without a name, as if it were in this directory. Version 2.
    CreateUnnamed {
        parent: Node,
        file: NewFile,
    },
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewFile {
    /// Type and permissions, and the bits of [`creation`].
    pub mode: u32,
    pub user: u32,
    pub group: u32,
    /// The number of a device.
    pub device: u32,
    /// The target of a symbolic link.
    pub target: Data,
    /// The session has the new file open.
    pub is_open: bool,
}

/// What a rename does to a file that has the new name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RenameTarget {
    Replace,
    Refuse,
    Exchange,
}

/// What is `None` stays as it is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewAttributes {
    pub size_bytes: Option<u64>,
    pub mode: Option<u32>,
    pub user: Option<u32>,
    pub group: Option<u32>,
    pub accessed: Option<NewTime>,
    pub modified: Option<NewTime>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum NewTime {
    /// By the clock of the server.
    Now,
    At(Time),
}

impl Node {
    pub const ROOT: Node = Node(1);

    pub fn inode(self) -> u32 {
        self.0 as u32
    }
}

impl Attributes {
    pub fn is_regular(&self) -> bool {
        self.mode & file_type::MASK == file_type::REGULAR
    }

    pub fn is_directory(&self) -> bool {
        self.mode & file_type::MASK == file_type::DIRECTORY
    }
}

impl NewFile {
    pub fn type_and_permissions(&self) -> u32 {
        self.mode & ((1 << creation::UMASK_SHIFT) - 1)
    }

    pub fn masked_permissions(&self) -> u32 {
        self.mode >> creation::UMASK_SHIFT & 0o777
    }
}

impl Entry {
    /// What an entry counts in a listing: as much as the kernel needs for it, with or without its attributes.
    pub fn listed_bytes(name: &[u8], with_attributes: bool) -> usize {
        usize::from(with_attributes) * 128 + 24 + name.len().next_multiple_of(8)
    }
}

impl Query {
    /// The file whose content or attributes it shows.
    pub fn file(&self) -> Option<Node> {
        match self {
            Query::Attributes { node } | Query::Read { node, .. } | Query::Seek { node, .. } => Some(*node),
            Query::Lookup { .. }
            | Query::ReadLink { .. }
            | Query::ReadDirectory { .. }
            | Query::Xattr { .. }
            | Query::XattrNames { .. }
            | Query::Usage => None,
        }
    }
}

impl Change {
    /// The file whose content or attributes it changes, if it names one.
    pub fn file(&self) -> Option<Node> {
        match self {
            Change::Link { node, .. }
            | Change::SetAttributes { node, .. }
            | Change::SetXattr { node, .. }
            | Change::Allocate { node, .. }
            | Change::Append { node, .. } => Some(*node),
            Change::Create { .. } | Change::CreateUnnamed { .. } | Change::Remove { .. } | Change::Rename { .. } => {
                None
            }
        }
    }

    /// The names that it changes, each with its directory.
    pub fn names(&self) -> Vec<(Node, &Name)> {
        match self {
            Change::Create { parent, name, .. }
            | Change::Link { parent, name, .. }
            | Change::Remove { parent, name, .. } => {
                vec![(*parent, name)]
            }
            Change::Rename { parent, name, new_parent, new_name, .. } => vec![(*parent, name), (*new_parent, new_name)],
            Change::SetAttributes { .. }
            | Change::SetXattr { .. }
            | Change::Allocate { .. }
            | Change::Append { .. }
            | Change::CreateUnnamed { .. } => Vec::new(),
        }
    }
}

/// Whether a share can have an extended attribute with this name.
pub fn is_xattr_name(name: &[u8]) -> bool {
    let is_of_user = name.starts_with(XATTR_PREFIX) && name.len() <= XATTR_NAME_BYTES_MAX && !name.contains(&0);
    is_of_user || is_acl_name(name)
}

pub fn is_acl_name(name: &[u8]) -> bool {
    name == ACCESS_ACL || name == DEFAULT_ACL
}
