//! Servers that the tests of backups and of encryption run, on the host and in pods.

#![forbid(unsafe_code)]

pub mod kms;
pub mod proxy;
