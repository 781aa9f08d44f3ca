//! The index on a volume in memory, with such short checkpoints and files that a few rows make a deep tree.

#![allow(clippy::unwrap_used, reason = "tests")]

mod crashes;
mod formats;
mod full_disks;
mod holder;
mod prefetching;
mod recorder;
mod simulation;
mod space;
