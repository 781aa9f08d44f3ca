//! The parts of a table store at work. A [`HeldPart`] runs calls on the rows of one part, delivers its messages and keeps it up.
//! A [`Client`] brings the requests of a gateway to the parts that own their items.
//!
//! Volumes, connections, the date and randomness come through [`Storage`] and [`Holders`], so a simulation runs all of this.

#![forbid(unsafe_code)]

pub mod bugs;
mod client;
mod holder;
mod holders;
mod storage;
mod survey;

pub use client::{Check, Client, Freshness, Page, PageRequest, Selection, Status};
pub use holder::{HeldPart, Options};
pub use holders::{Holders, Unanswered};
pub use storage::Storage;
