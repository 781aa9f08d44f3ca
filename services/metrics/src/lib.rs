//! What the servers of all kinds of services report in the same way: their [`Requests`], and how full each service is.

#![forbid(unsafe_code)]

mod page;
mod requests;

pub use page::{Fill, Sample, add_services};
pub use requests::{ACCESS_LOG, Counts, Request, Requests};
