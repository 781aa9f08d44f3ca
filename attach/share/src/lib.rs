//! The client of a share: between the kernel's FUSE requests and the server, without I/O.
//!
//! It sends again what has no answer, lets writes return before the server has them, and knows the open files and locks
//! of its host. It caches names and attributes under leases, and leaves the data to the kernel. All that the next agent
//! needs is in records, which the driver stores in memory that outlives it.
//!
//! Invariants:
//! 1. A change has its ticket in the records before it is sent, and keeps it until it is answered.
//! 2. A request of the kernel is in the records until its reply is written, or is in the records itself.
//! 3. A call about a file is sent only when the earlier writes to that file are answered. A rename or an unlock waits for
//!    the earlier writes to all files.
//! 4. A write that has returned and is then lost fails a later call on every handle that was open meanwhile.
//! 5. Neither it nor the kernel uses a name or attributes after it has confirmed their recall, or after the term of its leases.

#![forbid(unsafe_code)]

mod cache;
mod client;
mod file_queue;
mod state;

pub use client::{Client, Effects, KernelReply, Options};
pub use state::{Key, Records};
