//! [`Action`]: a change that a viewer requests, with checked values.

use holdfast_views::Limits;

use crate::inventory::{Backup, Claim};

#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    /// `namespace` and `class` are empty without Kubernetes; with it, the class decides the number of replicas.
    Create {
        name: String,
        size_bytes: u64,
        replicas: u32,
        namespace: String,
        class: String,
    },
    Volume(Target, Change),
    Restore {
        backup: Backup,
        name: String,
        class: String,
    },
    ReplaceDisk {
        node: String,
        disk: String,
    },
    /// `disks`: the active ones of the node.
    Drain {
        node: String,
        disks: Vec<String>,
    },
    /// `disks`: those that are being removed. `is_whole`: the node itself is.
    CancelDrain {
        node: String,
        disks: Vec<String>,
        is_whole: bool,
    },
}

/// The volume of an action.
#[derive(Clone, Debug, PartialEq)]
pub struct Target {
    pub id: String,
    pub name: String,
    pub size_bytes: u64,
    pub replicas: u32,
    pub claim: Option<Claim>,
}

/// Snapshots have their names in the storage cluster.
#[derive(Clone, Debug, PartialEq)]
pub enum Change {
    Snapshot { name: String },
    Clone { name: String, snapshot: Option<String> },
    Grow { size_bytes: u64 },
    Replicas { count: u32 },
    Limits(Limits),
    Class { name: String },
    BackUp { store: String },
    DeleteSnapshot { name: String },
    Delete,
}

/// An action without its values.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    Create,
    Snapshot,
    Clone,
    Grow,
    Replicas,
    Limits,
    Class,
    BackUp,
    DeleteSnapshot,
    Delete,
    Restore,
    ReplaceDisk,
    Drain,
    CancelDrain,
}

/// Each kind with the end of its address, and the text of its button.
const KINDS: [(Kind, &str, &str); 14] = [
    (Kind::Create, "create", "Create volume"),
    (Kind::Snapshot, "snapshot", "Take snapshot"),
    (Kind::Clone, "clone", "Clone"),
    (Kind::Grow, "grow", "Grow"),
    (Kind::Replicas, "replicas", "Change replicas"),
    (Kind::Limits, "limits", "Change limits"),
    (Kind::Class, "class", "Change class"),
    (Kind::BackUp, "backup", "Back up"),
    (Kind::DeleteSnapshot, "delete-snapshot", "Delete snapshot"),
    (Kind::Delete, "delete", "Delete volume"),
    (Kind::Restore, "restore", "Restore"),
    (Kind::ReplaceDisk, "replace-disk", "Replace disk"),
    (Kind::Drain, "drain", "Drain storage"),
    (Kind::CancelDrain, "cancel-drain", "Cancel drain"),
];

/// Why an action is not carried out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    /// The field of the form that is wrong, if one is.
    pub field: Option<&'static str>,
    pub message: String,
}

impl Action {
    pub fn kind(&self) -> Kind {
        match self {
            Action::Create { .. } => Kind::Create,
            Action::Volume(_, Change::Snapshot { .. }) => Kind::Snapshot,
            Action::Volume(_, Change::Clone { .. }) => Kind::Clone,
            Action::Volume(_, Change::Grow { .. }) => Kind::Grow,
            Action::Volume(_, Change::Replicas { .. }) => Kind::Replicas,
            Action::Volume(_, Change::Limits(_)) => Kind::Limits,
            Action::Volume(_, Change::Class { .. }) => Kind::Class,
            Action::Volume(_, Change::BackUp { .. }) => Kind::BackUp,
            Action::Volume(_, Change::DeleteSnapshot { .. }) => Kind::DeleteSnapshot,
            Action::Volume(_, Change::Delete) => Kind::Delete,
            Action::Restore { .. } => Kind::Restore,
            Action::ReplaceDisk { .. } => Kind::ReplaceDisk,
            Action::Drain { .. } => Kind::Drain,
            Action::CancelDrain { .. } => Kind::CancelDrain,
        }
    }

    pub fn namespace(&self) -> Option<&str> {
        match self {
            Action::Create { namespace, .. } => Some(&**namespace).filter(|namespace| !namespace.is_empty()),
            Action::Volume(target, _) => target.claim.as_ref().map(|claim| &*claim.namespace),
            Action::Restore { backup, .. } => backup.namespace.as_deref(),
            Action::ReplaceDisk { .. } | Action::Drain { .. } | Action::CancelDrain { .. } => None,
        }
    }
}

impl Kind {
    pub(crate) fn all() -> impl Iterator<Item = Kind> {
        KINDS.iter().map(|(kind, ..)| *kind)
    }

    pub(crate) fn slug(self) -> &'static str {
        self.row().1
    }

    pub(crate) fn title(self) -> &'static str {
        self.row().2
    }

    /// Whether it destroys data or gives up a disk, so that the viewer has to type a name.
    pub(crate) fn is_irreversible(self) -> bool {
        matches!(self, Kind::Delete | Kind::DeleteSnapshot | Kind::ReplaceDisk | Kind::Drain)
    }

    fn row(self) -> &'static (Kind, &'static str, &'static str) {
        KINDS.iter().find(|(kind, ..)| *kind == self).expect("the table has every kind")
    }
}

impl Refusal {
    pub fn new(message: impl ToString) -> Refusal {
        Refusal { field: None, message: message.to_string() }
    }

    pub fn of_field(field: &'static str, message: impl ToString) -> Refusal {
        Refusal { field: Some(field), message: message.to_string() }
    }
}
