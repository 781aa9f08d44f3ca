//! Tests of transports over real sockets.

mod narrow;
mod sleeping;
mod slow_link;
mod sockets;
