//! The calls of an index, on rows in memory. The invariants are checked after every change.

#![allow(clippy::unwrap_used, reason = "tests")]

mod access;
mod expiry;
mod formats;
mod index;
mod listing;
mod policies;
mod quotas;
mod space;
mod uploads;
