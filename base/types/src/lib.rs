//! Types that storage nodes, attach agents and control planes share: identifiers, requests to a volume, positions in a log,
//! time, the reader of encoded fields, and containers for the path of requests. Values only: no I/O, clock
//! or randomness.

#![forbid(unsafe_code)]

pub mod block;
pub mod change;
pub mod device_rule;
pub mod fair_queue;
pub mod fields;
pub mod id;
pub mod log;
pub mod memory;
pub mod paths;
pub mod support;
pub mod time;
pub mod units;

// Released clients of the API name these by their former paths. The workspace itself is built without them, so that a
// new reason or service does not compile every user of this crate again.
#[cfg(not(any(holdfast_workspace, doc)))]
pub use {holdfast_reasons as reason, holdfast_service_names as service, holdfast_service_names::s3};
