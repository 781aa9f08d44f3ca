//! The names by which volumes and servers belong to a pool.
//!
//! A volume of a service has the label [`SERVICE_LABEL`] with the value `POOL/NAME/PART`. A server holds volumes under the
//! name `POOL/ADDRESS/LIFE`, so the holder of a volume says where its server is.

#![forbid(unsafe_code)]

pub mod hold;
mod kind;
pub mod s3;
pub mod s3_layout;
pub mod tables;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::ops::{Range, RangeInclusive};

pub use kind::{Kind, Part};

/// Only the servers of the pool that this label names attach the volume.
pub const SERVICE_LABEL: &str = "holdfast.dev/service";

/// Begins the name of a mirror as the holder of a volume. No server and no Kubernetes node gets a volume from it.
pub const MIRROR_HOLDER_PREFIX: &str = "mirror/";

/// The pool whose servers have the shares.
pub const SHARE_POOL: &str = "shares";

/// The port of the API of its servers, unless they are given another.
pub const SHARES_API_PORT: u16 = 7773;
/// The journal and the records of the sessions take a fourth of this.
pub const SHARE_BYTES_MIN: u64 = 32 << 20;

/// The pool whose servers have the keyspaces.
pub const KEYSPACE_POOL: &str = "keyspaces";
/// As for shares.
pub const KEYSPACES_API_PORT: u16 = 7775;
/// The pool whose servers have the S3 stores.
pub const S3_POOL: &str = "s3";
/// As for shares.
pub const S3_API_PORT: u16 = 7777;
/// The pool whose servers have the table stores.
pub const TABLES_POOL: &str = "tables";
/// As for shares.
pub const TABLES_API_PORT: u16 = 7781;

/// A new share has one inode for this many bytes, as a decimal number. It is also an annotation of its Volume object.
pub const BYTES_PER_INODE_LABEL: &str = "holdfast.dev/bytes-per-inode";
/// A file with data takes a block, so more inodes than blocks are of little use.
pub const BYTES_PER_INODE: RangeInclusive<u64> = 4 << 10..=1 << 20;
pub const BYTES_PER_INODE_EXPECTED: &str = "4Ki to 1Mi are allowed";

/// The TCP port at which every server of the pool accepts the clients of a keyspace or a store.
pub const PORT_LABEL: &str = "holdfast.dev/port";
/// The ports that those get unless they name one. They lie below those that Linux and Kubernetes give out.
pub const CLIENT_PORTS: Range<u16> = 20_000..30_000;
/// The ring of the journal, and room for a checkpoint beside its predecessor.
const KEYSPACE_FIXED_BYTES: u64 = 192 << 20;
/// Pages of a tree may be half empty, and a long value takes the next power of two.
const KEYSPACE_BYTES_PER_BYTE: u64 = 4;

/// The label of the service with this name.
pub fn service_label(pool: &str, name: &str) -> (String, String) {
    part_label(pool, name, 0)
}

/// The label of one volume of a service that has several.
pub fn part_label(pool: &str, name: &str, part: u8) -> (String, String) {
    (SERVICE_LABEL.to_owned(), format!("{pool}/{name}/{part}"))
}

/// The name of the service and the number of the part, from the value of a label of this pool.
pub fn part_in<'a>(pool: &str, label: &'a str) -> Option<(&'a str, u8)> {
    let (name, part) = label.strip_prefix(pool)?.strip_prefix('/')?.split_once('/')?;
    Some((name, part.parse().ok()?))
}

/// The size of the volume of a keyspace with this quota. The volume is thin.
pub fn keyspace_volume_bytes(quota_bytes: u64) -> u64 {
    (quota_bytes.div_ceil(1024).saturating_mul(1024 * KEYSPACE_BYTES_PER_BYTE)).saturating_add(KEYSPACE_FIXED_BYTES)
}

pub fn keyspace_quota_bytes(volume_bytes: u64) -> u64 {
    volume_bytes.saturating_sub(KEYSPACE_FIXED_BYTES) / KEYSPACE_BYTES_PER_BYTE
}

pub fn port_of<'a>(labels: impl IntoIterator<Item = (&'a String, &'a String)>) -> Option<u16> {
    labels.into_iter().find(|(key, _)| *key == PORT_LABEL)?.1.parse().ok().filter(|port| *port > 0)
}

/// A port for a new service. It depends on the name, so that two that are created at once hardly get the same.
pub fn free_port(name: &str, taken: &BTreeSet<u16>) -> Option<u16> {
    let first = twox_hash::XxHash3_64::oneshot(name.as_bytes()) as usize % CLIENT_PORTS.len();
    CLIENT_PORTS.skip(first).chain(CLIENT_PORTS).find(|port| !taken.contains(port))
}

/// The pool that a volume with these labels belongs to.
pub fn pool_of<'a>(labels: impl IntoIterator<Item = (&'a String, &'a String)>) -> Option<&'a str> {
    Some(labels.into_iter().find(|(key, _)| *key == SERVICE_LABEL)?.1.split_once('/')?.0)
}

/// The name of a server as a holder. `address` is that of its API, and `life` differs for each process.
pub fn server_name(pool: &str, address: SocketAddr, life: u32) -> String {
    format!("{pool}/{address}/{life:08x}")
}

/// The address of a holder that is a server of this pool.
pub fn server_address(pool: &str, holder: &str) -> Option<SocketAddr> {
    holder.strip_prefix(pool)?.strip_prefix('/')?.split_once('/')?.0.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_belongs_only_to_the_pool_with_exactly_its_name() {
        let address = "[2001:db8::1]:7773".parse().unwrap();
        let holder = server_name("shares", address, 7);
        assert_eq!(server_address("shares", &holder), Some(address));
        assert_eq!(server_address("share", &holder), None);
        assert_eq!(server_address("shares", "shares"), None);
        assert_eq!(pool_of(&std::collections::BTreeMap::from([service_label(SHARE_POOL, "a")])), Some(SHARE_POOL));
    }

    #[test]
    fn the_volume_of_a_keyspace_gives_back_its_quota_in_whole_kibibytes() {
        assert_eq!(keyspace_quota_bytes(keyspace_volume_bytes(2 << 30)), 2 << 30);
        assert_eq!(keyspace_quota_bytes(keyspace_volume_bytes(1_000_000)), 977 << 10);
    }

    #[test]
    fn the_search_for_a_free_port_wraps_around_and_ends() {
        let mut taken: BTreeSet<u16> = CLIENT_PORTS.collect();
        assert_eq!(free_port("a", &taken), None);
        taken.remove(&CLIENT_PORTS.start);
        assert_eq!(free_port("a", &taken), Some(CLIENT_PORTS.start));
    }
}
