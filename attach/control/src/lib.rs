//! The control socket of an agent: one JSON object per line in, one per line out, in order.
//!
//! `{"version":1,"command":"attach","volume":{...},"wait_ms":30000}` is answered once the device is served or cannot
//! be; `{"version":1,"command":"detach","volume":"<id>","force":false,"keep":false,"wait_ms":30000}` once the volume is
//! detached, or, with `keep`, once this host has released the volume and remains its holder. With `force` it also
//! succeeds if the cluster does not answer: the result is then `{"unconfirmed_writes":N}`, and the cluster still
//! regards this host as the holder. `{"version":1,"command":"set-formatted","volume":"<id>","formatted":"formatting"}`
//! is answered once a quorum has recorded the state; `{"version":1,"command":"status"}` and
//! `{"version":1,"command":"shutdown"}` immediately. In a status, `has_keeper` reports whether every device would
//! outlive this agent, and `device_warning`, if present, why devices can hang on this host. An answer is
//! `{"version":1,"result":...}` or `{"version":1,"error":{"code":"...","message":"..."}}`. A command that is not finished
//! after `wait_ms` continues in the background; the answer is then the error `pending`.
//!
//! `{"version":1,"command":"set-when-full","volume":"<id>","when_full":"wait"}` sets [`WhenFull`] for a device, and is
//! answered immediately. It holds until the device is removed, also for the next agent.
//!
//! `{"version":1,"command":"mount-share","share":{...}}` mounts a share, and `shares` in the status shows whether its server
//! answers. It ends when it is unmounted, or at once with `{"version":1,"command":"stop-share","volume":"<id>"}`.

#![forbid(unsafe_code)]

mod answer;
mod client;
mod command;
mod share;
mod spec;
mod status;
mod when_full;

pub use answer::{Abandoned, Code, Failure};
pub use client::{ANSWER_BYTES_MAX, CallError, call, call_for_descriptor, parse_answer};
pub use command::{CONTROL_VERSION, Command};
pub use share::{SHARE_CACHE_MS, ShareSpec, ShareStatus};
pub use spec::{VOLUMES_MAX, VolumeSpec};
pub use status::{AgentStatus, FormattedState, VolumeState, VolumeStatus};
pub use when_full::WhenFull;
