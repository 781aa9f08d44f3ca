//! The console in the browser: what it knows of a cluster, its pages, its actions, and its HTTP server.
//!
//! A [`Platform`] provides what differs with and without Kubernetes: who may see and do what, and how an action is carried
//! out. `collector` keeps the `state` current. Pages are functions of that state, and the browser replaces a page when the
//! server renders it differently.
//!
//! Invariants:
//! 1. Every page and every action has a [`Viewer`], and shows only what is in the viewer's scopes.
//! 2. A page whose data is not known to be current says so, and shows no state as good.
//! 3. Text reaches a page only through templates that escape it.

#![forbid(unsafe_code)]

mod action;
mod activity;
mod collector;
mod console;
mod forms;
mod guard;
mod html;
mod impact;
mod inventory;
mod load;
mod pages;
mod platform;
mod pools;
mod problems;
mod query;
mod routes;
pub mod scrape;
mod server;
mod services;
mod severity;
pub mod shell;
mod state;
#[cfg(test)]
mod testing;
mod trend;
mod viewer;

pub use action::{Action, Change, Kind, Refusal, Target};
pub use inventory::{Backup, BackupState, Claim, Inventory, Issue, RestoreTest, Schedule, ScheduledClaim, Store, Work};
pub use load::{Counters, Readings};
pub use platform::{Connection, Notes, Platform};
pub use server::serve;
pub use state::Event;
pub use viewer::{Denial, Scope, Viewer};

/// The port of the console, unless it is given another.
pub const PORT: u16 = 7780;
