//! The names by which volumes and servers belong to a pool.
//!
//! A volume of a service has the label [`SERVICE_LABEL`] with the value `POOL/NAME/PART`. A server holds volumes under the
//! name `POOL/ADDRESS/LIFE`, so the holder of a volume says where its server is.

use std::net::SocketAddr;

/// Only the servers of the pool that this label names attach the volume.
pub const SERVICE_LABEL: &str = "holdfast.dev/service";

/// The pool whose servers have the shares.
pub const SHARE_POOL: &str = "shares";

/// The journal and the records of the sessions take a fourth of this.
pub const SHARE_BYTES_MIN: u64 = 32 << 20;

/// The label of the share with this name.
pub fn share_label(name: &str) -> (String, String) {
    (SERVICE_LABEL.to_owned(), format!("{SHARE_POOL}/{name}/0"))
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
        assert_eq!(pool_of(&std::collections::BTreeMap::from([share_label("a")])), Some(SHARE_POOL));
    }
}
