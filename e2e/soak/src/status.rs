//! The records between the conductor and the process of a user.

use std::collections::BTreeMap;
use std::time::SystemTime;

use anyhow::Result;
use serde::{Deserialize, Serialize};

use crate::home::Home;

/// The record with the latest [`Order`] to all users.
pub const ORDER: &str = "order";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Order {
    /// Write once more, open the store again, and verify all of it. The number distinguishes it from the last order.
    Audit(usize),
    /// Lose a write on purpose, require that an audit finds that, and end.
    LoseWrite,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Operation {
    Write,
    Read,
    Delete,
    Audit,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Status {
    pub writes: u64,
    pub refusals: u64,
    pub last_refusal: String,
    /// For each kind of operation that is running or was refused, the first attempt after its last success.
    pub waits: BTreeMap<Operation, SystemTime>,
    pub completed_order: Option<Order>,
    pub failure: Option<String>,
}

impl Status {
    pub fn load(home: &Home, user: &str) -> Result<Status> {
        home.load(&format!("{user}.status"))
    }

    pub fn waiting_since(&self) -> Option<SystemTime> {
        self.waits.values().min().copied()
    }

    pub fn save(&self, home: &Home, user: &str) -> Result<()> {
        home.save(&format!("{user}.status"), self)
    }
}
