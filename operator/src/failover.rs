//! Moves pods away from a Kubernetes node that died: fences the volumes that it has attached, then deletes the pods
//! that use them, so that they start elsewhere.
//!
//! A node counts as dead when two signals agree: its kubelet does not renew its Lease ([`heartbeats`]), and no storage
//! node is connected to its Holdfast agent ([`storage`]). A round for such a node consists of [`observe`], [`mod@plan`]
//! and [`act`]; [`run`] starts the rounds. Every operator does this, also those on standby, because the active one may
//! have died with the node. All steps are safe to repeat and name exactly what they change (an epoch, the UID of a
//! pod), so two operators do each other no harm.
//!
//! Invariants:
//! 1. A pod is removed only after the storage cluster has ended the epoch of each of its volumes. Whatever the node
//!    still does, its writes have no effect.
//! 2. Nothing is fenced while many nodes are silent, or before they were observed for long enough without a gap.
//! 3. A pod whose other volumes could still be written by the node is not deleted, unless its owner allows it.
//! 4. A volume is fenced only after all pods that use it are marked as terminating. So a kubelet that comes back ends
//!    them, even if no operator gets any further.
//! 5. Nothing on the Kubernetes node has to be undone: kubelet itself corrects what was written to a status.

pub mod act;
pub mod attachments;
pub mod error;
pub mod heartbeats;
pub mod kube_node;
pub mod kubelets;
pub mod observe;
pub mod plan;
pub mod pods;
pub mod run;
pub mod storage;
