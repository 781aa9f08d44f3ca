//! The HTTP API of DynamoDB for one table store. The server owns the sockets, and calls [`Gateway::answer`].
//!
//! The gateway authenticates and validates a request, calls the parts, and filters and projects what they return.
//! Rights and conditions are decided by the parts. Names and limits are those of Amazon's API reference for the
//! version 2012-08-10.

#![forbid(unsafe_code)]

mod authentication;
mod context;
mod gateway;
mod items;
mod operation;
mod refusal;
mod reply;
mod resources;
mod tables;
mod wire;

pub use gateway::{Gateway, refuse_plain_http};
pub use resources::Resources;
