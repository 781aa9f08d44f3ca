//! The gateway over three parts in memory, with signed requests, no sockets and a paused clock.

#![cfg(test)]

mod items;
mod limits;
mod parts;
mod protocol;
mod store;
mod tables;
