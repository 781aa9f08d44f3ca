//! Health probes and metrics of a process: `/healthz`, `/readyz` and `/metrics` over plain HTTP, and nothing else.
//!
//! A process provides the content by [`Source`]. [`Page`] writes it in the OpenMetrics text format, which Prometheus
//! reads. The pages must contain no secrets, change nothing, and show nothing that other programs in the network must
//! not see.
//!
//! Invariants: the number and the duration of connections and the size of requests are limited, and no client can delay
//! the process.

mod page;
mod places;
mod server;

pub use page::{Distribution, Labels, Page};
pub use places::Places;
pub use server::{Source, listen, serve};
