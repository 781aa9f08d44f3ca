//! A link carries the calls of all connections of one server to the holder of one keyspace.
//!
//! It goes to the port of the keyspace, which network policies already open between the servers. After the greeting it has
//! TLS with the certificate of the pool on both sides, because the holder believes what it says about callers.

mod calling;
mod frame;
mod serving;
mod socket;
mod trust;

pub(crate) use calling::{Link, connect};
pub(crate) use serving::serve;
pub(crate) use socket::Silence;
