//! Chunks compared with a naive oracle, on a disk that loses power and has corrupt blocks.

mod clone;
mod crash;
mod damage;
mod full;
mod golden;
mod harness;
mod headers;
mod install;
mod oracle;
mod owners;
mod pacing;
mod payload;
mod readers;
mod repair;
mod snapshot;
mod space;
