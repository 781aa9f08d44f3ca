//! Types that storage nodes, attach agents and control planes share: identifiers, requests to a volume, positions in a log,
//! time, reason codes, the reader of encoded fields, and containers for the path of requests. Values only: no I/O, clock
//! or randomness.

#![forbid(unsafe_code)]

pub mod block;
pub mod change;
pub mod device_rule;
pub mod fields;
pub mod id;
pub mod log;
pub mod memory;
pub mod paths;
pub mod reason;
pub mod s3;
pub mod service;
pub mod support;
pub mod time;
pub mod units;
