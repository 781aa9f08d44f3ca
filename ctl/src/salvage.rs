//! The commands that bring back the data of volumes without a quorum. None of them ever runs by itself.

pub mod export;
pub mod import;
mod pieces;
pub mod revive;
pub mod running;
mod writing;
