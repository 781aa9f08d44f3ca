//! Leases: a host may cache what the server has shown it, until the server recalls that or the host's term ends.
//!
//! All leases of a host have one term. Each answer with a [`Lease`] renews it, from the time at which the call was sent.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::Name;
use crate::file::{Attributes, Node};

/// A silent host delays a change for this long, and a busy one renews its term twice in this time.
pub const TERM: Duration = Duration::from_millis(500);

/// What a host may cache of an answer.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lease {
    pub files: Vec<LeasedFile>,
    /// The name that was looked up or created, or the listed names.
    pub covers_names: bool,
    /// The directory that the call has created. It has no names but those that are recalled or reported as changed later.
    pub empty_directory: Option<Node>,
}

/// The host may also open this file without a call. It has to report that before it confirms a recall or removes a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeasedFile {
    pub attributes: Attributes,
    pub has_acl: bool,
}

/// Something that a host may have cached.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Item {
    /// The attributes, the ACLs and the content of a file of any type.
    File(Node),
    /// The file that has this name in a directory, or that none has it.
    Name(Node, Name),
    /// All names of a directory.
    Names(Node),
    /// What the host has got through its former connections.
    Everything,
}

impl Item {
    /// The file or the directory.
    pub fn node(&self) -> Option<Node> {
        match self {
            Item::File(node) | Item::Name(node, _) | Item::Names(node) => Some(*node),
            Item::Everything => None,
        }
    }

    /// Whether they are equal, or one is a name among the other's names.
    pub fn overlaps(&self, other: &Item) -> bool {
        match (self, other) {
            (Item::Names(directory), Item::Name(parent, _)) | (Item::Name(parent, _), Item::Names(directory)) => {
                directory == parent
            }
            _ => self == other,
        }
    }
}
