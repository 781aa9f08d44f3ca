//! Reconciles Volumes: turns each object into requests to the metadata plane, and the result into its status.
//!
//! The volume has the name of the object. A Volume is reconciled when the object or its attachment in Kubernetes
//! changes. Idle volumes are also reconciled in turn, at a rate that costs only a few requests a second for all of
//! them. A reconcile consists of [`observe`], [`mod@plan`], [`act`] and [`status`]; the second and the last are pure.
//! [`adopt`] creates objects for volumes that have none.
//!
//! Invariants:
//! 1. Data is deleted only while the object is being deleted, no PersistentVolume needs it and no node has the volume
//!    attached. The volume is deleted by its identifier if that is known. A deletion that comes too early is not
//!    postponed: the volume is kept, and its object is created again.
//! 2. A volume that existed and is missing is never silently created again: an empty volume in place of the data would
//!    hide the loss.
//! 3. A volume without an object gets one; it is never deleted because its object is missing.
//! 4. An object changes to another volume only if that names the former one in a label, as `volume salvage --replace`
//!    does, and Kubernetes has the former one attached nowhere.

pub mod act;
pub mod adopt;
mod content;
pub mod error;
pub mod health;
pub mod observe;
pub mod plan;
mod pods;
mod policy;
mod ports;
pub mod reconcile;
pub mod status;
