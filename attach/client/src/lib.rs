//! The client of one volume: it requests or resumes the epoch, opens a session, sends every request to the leader,
//! resends unanswered requests to the next leader, and fails permanently once fenced.
//!
//! It has no connections, no clock and no device: its driver (the agent, or the simulator's workload) owns the
//! connections, reads the time, and executes the [`ClientEffect`]s in order. The same calls give the same effects.
//!
//! Invariants:
//! 1. A mutation never changes its sequence number. A resend repeats it, so the mutation takes effect at most once.
//! 2. At most [`holdfast_wire_protocol::session::SESSION_WINDOW`] sequences lie between the oldest unanswered mutation
//!    and the newest.
//! 3. Every submitted request is completed exactly once: by an answer, by fencing, by the end of the attachment, or by
//!    the time limit if one is configured.
//! 4. An answer of a lower term than the highest one seen changes nothing.
//! 5. Without outstanding requests there is no deadline: an idle volume uses no CPU time.

#![forbid(unsafe_code)]

mod client;
mod effect;
mod locality;
mod options;
mod outstanding;
mod reach;
mod search;

pub use client::{Client, FormattedBusy, Phase, Status};
pub use effect::ClientEffect;
pub use options::{ClientOptions, Mode};
