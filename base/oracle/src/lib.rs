//! What a volume may contain after the requests of its clients.
//!
//! [`stamp`] has the data that tests write: each block names the write that it belongs to. [`checker`] knows the
//! requests and their answers, and checks every read: the simulator and the tests of real clusters use it.
//!
//! It is for tests that see a volume from outside, where requests are in flight at the same time and some are never
//! answered, so that several contents are valid. Some tests have models of their own, because they know more or less:
//!
//! - Tests of the store, the volume and the client know the log, in which the writes have one order. There is one valid
//!   content, an array of blocks, and they compare it after each entry.
//! - The writer of the tests on Kubernetes is restarted on other hosts, where it has only the volume itself. It writes
//!   in a fixed order, so that the last write determines the content of all blocks. It shares the stamps.

#![forbid(unsafe_code)]

pub mod checker;
pub mod stamp;
