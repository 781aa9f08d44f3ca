//! [`Index`]: the ordered map of a service on its volume. It performs what `holdfast_service_journal` decides, and keeps
//! the checkpoints in redb.
//!
//! It needs a runtime with several threads: a read of a page that is not cached blocks its thread, and the runtime gets
//! another one for that time.

#![forbid(unsafe_code)]

mod backend;
mod device;
mod error;
mod extents;
mod index;
mod tree;
mod waiting_device;

pub use device::Device;
pub use error::Error;
pub use index::{Config, Index};
