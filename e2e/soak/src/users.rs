//! The kinds of users. A new one is a module with a [`User`], and an entry in [`ALL`].

mod backup;
mod bucket;
mod direct_io;
mod endpoints;
mod ext4;
mod files;
mod keyspace;
mod mirror;
mod raw;
mod share;
mod tables;
mod xfs;

use anyhow::{Context, Result};

use crate::store::User;
use crate::world::World;

pub const ALL: &[User] = &[
    ext4::USER,
    xfs::USER,
    raw::USER,
    share::USER,
    keyspace::USER,
    bucket::USER,
    tables::USER,
    backup::USER,
    mirror::USER,
];

/// Those whose service the cluster has.
pub fn served_by(world: &World) -> Vec<&'static User> {
    ALL.iter().filter(|user| world.has_tables || user.name != tables::USER.name).collect()
}

pub fn named(name: &str) -> Result<&'static User> {
    ALL.iter().find(|user| user.name == name).with_context(|| format!("there is no user {name}"))
}
