//! [`Index`]: the ordered map of a service on its volume. It performs what `holdfast_service_journal` decides, and keeps
//! the checkpoints in a log-structured merge tree.
//!
//! It needs a runtime with several threads: a read of a page that is not cached blocks its thread, and the runtime gets
//! another one for that time.

#![forbid(unsafe_code)]

mod area;
mod block;
mod cache;
mod cursor;
mod device;
mod error;
mod extent_set;
mod filter;
mod format;
mod gaps;
mod index;
mod manifest;
mod policy;
mod redb_tree;
mod run_writer;
mod sorted_file;
mod steps;
mod tree;
mod tree_writer;
mod waiting_device;

pub use cache::Cache;
pub use device::Device;
pub use error::Error;
pub use index::{Config, Index};
