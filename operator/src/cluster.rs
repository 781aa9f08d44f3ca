//! Reconciles StorageClusters: validate, observe, plan, act, status. Only the second and fourth step do I/O.
//!
//! A reconcile runs all steps. It is triggered by changes of the object and of what it owns, by reports of storage
//! nodes ([`subscription`]), and by a timer. The pure [`mod@plan`] makes all decisions from one [`observed::Observed`],
//! and [`safety`] checks every step that could lose data. A reconcile that was interrupted at any point starts again
//! from the beginning.

pub mod access;
pub mod act;
mod balance;
pub mod bootstrap;
pub mod build;
mod capacity;
pub mod certificates;
pub mod context;
pub mod deletion;
mod disk_growth;
pub mod error;
pub mod files;
pub mod identities;
pub mod keys;
pub mod layout;
pub mod loss;
pub mod observe;
pub mod observed;
pub mod plan;
pub mod projecting;
pub mod projection;
pub mod reconcile;
pub mod record;
mod reserved_devices;
pub mod safety;
pub mod scale;
pub mod status;
pub mod storage;
pub mod subscription;
pub mod update;
pub mod validate;
pub mod version;
pub mod workloads;
