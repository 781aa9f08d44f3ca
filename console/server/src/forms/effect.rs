//! What an action will do, in words.

use holdfast_types::units::format_size;
use maud::{Markup, html};

use super::{Form, Subject};
use crate::action::{Action, Change, Target};
use crate::html::parts::{count, time};
use crate::pages::{nodes, volume};

impl Form<'_> {
    pub(super) fn effect(&self, action: &Action) -> Markup {
        let noun = if self.is_kubernetes { "claim" } else { "volume" };
        match action {
            Action::Create { name, size_bytes, namespace, class, .. } if self.is_kubernetes => html! {
                p { "Creates the claim " strong { (namespace) "/" (name) } " with " (format_size(*size_bytes)) " of the class " (class) "." }
                p { "Most classes create its volume only when the first pod uses it. It is listed here from then on." }
            },
            Action::Create { name, size_bytes, replicas, .. } => html! {
                p { "Creates the empty volume " strong { (name) } " with " (format_size(*size_bytes)) " and " (count(*replicas, "replica")) "." }
                (redundancy(*replicas))
            },
            Action::Volume(target, change) => self.effect_on_volume(target, change, noun),
            Action::Restore { backup, name, .. } => html! {
                p {
                    "Creates the " (noun) " " strong { (name) } " with " (format_size(backup.size_bytes)) " and the data of "
                    (backup.source) @if let Some(taken) = backup.taken { " as of " (time(taken)) } "."
                }
                p { "Nothing is overwritten. It can be used once all data is restored." }
            },
            Action::ReplaceDisk { node, disk } => html! {
                p { "Declares the disk " code { (disk) } " of " strong { (node) } " lost for ever. What is on it never counts again." }
                p { "Its replicas are created again from the others. It is refused while the node uses the disk, or if a volume would lose its quorum." }
                p { "To move the data off a disk that still works, drain the storage of its node instead." }
            },
            Action::Drain { node, .. } => html! {
                p { "Moves all replicas of " strong { (node) } " to other nodes. Each is copied before the old one is deleted, and volumes stay in use." }
                p {
                    "You can cancel it until the last one has moved. Then the "
                    @if self.is_kubernetes { "disks are" } @else { "node is" } " out of use for ever. A restart of the node needs no drain."
                }
                @if let Subject::Node(node) = self.subject { (nodes::drain(self.state, node)) }
            },
            Action::CancelDrain { node, .. } => html! {
                p { strong { (node) } " keeps the replicas that it still has, and takes new ones. What has moved stays where it is." }
            },
        }
    }

    fn effect_on_volume(&self, target: &Target, change: &Change, noun: &str) -> Markup {
        let title = html! { strong { (self.subject_title()) } };
        html! {
            @match change {
                Change::Snapshot { name } => {
                    p { "Keeps what " (title) " contains now as the snapshot " strong { (name) } ". The volume stays in use." }
                    p { "The snapshot has the state after a loss of power, and takes space only as the volume changes." }
                }
                Change::Clone { name, snapshot } => p {
                    "Creates the " (noun) " " strong { (name) } " with the content of "
                    @match snapshot {
                        Some(snapshot) => { "the snapshot " strong { (self.snapshot_title(snapshot)) } }
                        None => (title),
                    }
                    ". No data is copied, and both can be changed or deleted independently."
                },
                Change::Grow { size_bytes } => p {
                    "Grows " (title) " from " (format_size(target.size_bytes)) " to " (format_size(*size_bytes))
                    " while it stays in use. It cannot shrink again."
                },
                Change::Replicas { count } => {
                    p { "Changes the replicas of " (title) " from " (target.replicas) " to " (count) ", one at a time, while it stays in use." }
                    (redundancy(*count))
                }
                Change::Limits(limits) => p {
                    "Sets the limits of " (title) " to: " (volume::limits_text(limits)) ". Requests above a limit wait, and none fails."
                },
                Change::Class { name } => p { "Gives " (title) " the limits and the number of replicas of the class " strong { (name) } "." },
                Change::BackUp { store } => p {
                    "Takes a snapshot of " (title) ", and copies to " strong { (store) } " what is not there yet. The volume stays in use."
                },
                Change::DeleteSnapshot { name } => p {
                    "Deletes the snapshot " strong { (self.snapshot_title(name)) } " of " (title)
                    " for ever. The volume, its other snapshots and its clones do not change."
                },
                Change::Delete if self.is_kubernetes => {
                    p { "Deletes the claim " (title) ". Unless its reclaim policy is Retain, " strong { "its data is deleted for ever" } ". Its backups stay." }
                    p { "Kubernetes waits until no pod uses the claim. Its snapshots stay until they are deleted." }
                }
                Change::Delete => {
                    p { "Deletes " (title) " and " strong { "all its data for ever" } ". Its clones and its backups stay." }
                    p { "It is refused while the volume is attached or has snapshots." }
                }
            }
        }
    }
}

fn redundancy(replicas: u32) -> Markup {
    html! {
        p {
            @match replicas {
                1 => strong { "With one replica, the loss of one disk loses the data." },
                2 => strong { "With two replicas, it waits while either node is down." },
                3 | 4 => "It continues while one of its nodes is down.",
                _ => "It continues while two of its nodes are down.",
            }
        }
    }
}
