//! The services in the archive of a release. `cargo xtask keep` fills them with the released program, and stores what each
//! `read` returns. A test calls the same `read` with the present program, and compares.
//!
//! So what a `read` returns must not depend on the host or the time, and must keep its form.

#![forbid(unsafe_code)]

pub mod buckets;
pub mod keyspace;
pub mod mirror;
pub mod share;

/// The name of the keyspace and of the S3 store, which `dev up` creates.
const FIRST: &str = "default";

/// Bytes that compress well, and differ for each name.
fn content(name: &str, bytes: usize) -> Vec<u8> {
    format!("the content of {name}; ").into_bytes().into_iter().cycle().take(bytes).collect()
}

/// A short text itself, or else its length and its checksum.
fn summary(bytes: &[u8]) -> String {
    if bytes.len() <= 2048 {
        return String::from_utf8_lossy(bytes).into_owned();
    }
    format!("{} bytes with the CRC-32C {:08x}", bytes.len(), crc32c::crc32c(bytes))
}
