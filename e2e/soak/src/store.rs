//! [`Store`]: what each kind of user makes of its volume or service, so that one workload verifies them all.

use std::time::Duration;

use anyhow::{Error, Result};
use holdfast_testkit_oracle::stamp::BLOCK_BYTES;

use crate::home::Home;
use crate::status::Operation;
use crate::world::World;

pub const ITEMS: u64 = 24;
pub const ITEM_BLOCKS: u64 = 4;
pub const ITEM_BYTES: usize = ITEM_BLOCKS as usize * BLOCK_BYTES;

/// Numbered items of equal size. A change that has returned is durable; one that has failed is whole or absent.
pub trait Store {
    fn write(&mut self, item: u64, data: &[u8]) -> Result<()>;

    /// It does not use the page cache. An item that does not exist has zeroes.
    fn read(&mut self, item: u64) -> Result<Vec<u8>>;

    fn delete(&mut self, item: u64) -> Result<()>;

    /// Frees what it no longer needs, checks its structure, and returns all items, past as many caches as it can.
    fn audit(&mut self) -> Result<Vec<u8>>;

    /// Whether the product may answer with this error while it has a problem. Any other error fails the run.
    fn may_refuse(&self, operation: Operation, error: &Error) -> bool;

    /// For a store that is also audited while conditions last.
    fn audit_interval(&self) -> Option<Duration> {
        None
    }

    fn read_all(&mut self) -> Result<Vec<u8>> {
        Ok((0..ITEMS).map(|item| self.read(item)).collect::<Result<Vec<_>>>()?.concat())
    }
}

/// A kind of user.
pub struct User {
    pub name: &'static str,
    /// Runs in the conductor, and returns the names of the user's volumes.
    pub create: fn(&World) -> Result<Vec<String>>,
    /// Runs in the process of the user.
    pub open: fn(&Home) -> Result<Box<dyn Store>>,
    /// How much more space than at the start its volumes may take after an audit.
    pub growth_mib_max: u64,
}
