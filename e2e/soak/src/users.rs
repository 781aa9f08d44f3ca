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
mod xfs;

use anyhow::{Context, Result};

use crate::store::User;

pub const ALL: &[User] =
    &[ext4::USER, xfs::USER, raw::USER, share::USER, keyspace::USER, bucket::USER, backup::USER, mirror::USER];

pub fn named(name: &str) -> Result<&'static User> {
    ALL.iter().find(|user| user.name == name).with_context(|| format!("there is no user {name}"))
}
