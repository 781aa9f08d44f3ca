//! [`Viewer`]: who has requested a page, and what that person may see.

use std::collections::BTreeSet;

#[derive(Clone, Debug)]
pub struct Viewer {
    /// `None`: the platform has no users.
    pub user: Option<String>,
    /// The value of the cookie.
    pub session: String,
    /// Storage nodes, disks, and the problems of the cluster as a whole.
    pub sees_cluster: bool,
    pub volumes: Scope,
    pub buckets: Scope,
    pub backups: Scope,
    pub mirrors: Scope,
}

/// The objects of one kind that a viewer may see.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Scope {
    /// Also those without a namespace.
    All,
    Namespaces(BTreeSet<String>),
}

/// Why a request has no viewer.
#[derive(Clone, Debug)]
pub enum Denial {
    /// It has no valid credential.
    Unknown(String),
    /// The credential or the rights could not be checked.
    Unchecked(String),
}

impl Viewer {
    /// Has no name, and sees everything.
    pub fn unrestricted() -> Viewer {
        Viewer {
            user: None,
            session: String::new(),
            sees_cluster: true,
            volumes: Scope::All,
            buckets: Scope::All,
            backups: Scope::All,
            mirrors: Scope::All,
        }
    }
}

impl Scope {
    pub fn includes(&self, namespace: Option<&str>) -> bool {
        match self {
            Scope::All => true,
            Scope::Namespaces(namespaces) => namespace.is_some_and(|namespace| namespaces.contains(namespace)),
        }
    }

    pub fn is_empty(&self) -> bool {
        matches!(self, Scope::Namespaces(namespaces) if namespaces.is_empty())
    }
}
