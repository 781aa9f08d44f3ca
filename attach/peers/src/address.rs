//! Where a storage node listens.

use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::str::FromStr;

use holdfast_attach_handover::NodeEntry;
use holdfast_types::id::NodeId;
use serde::{Deserialize, Serialize};

/// Longest DNS name, with the dot at its end.
const HOST_BYTES_MAX: usize = 254;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NodeAddress {
    pub node: NodeId,
    pub address: Address,
}

/// `192.0.2.1:7000`, `[2001:db8::1]:7000`, `name:7000`, or `unix:/path` for a node on this host.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum Address {
    Tcp(SocketAddr),
    /// A host name and a port; resolved again for each attempt to connect, since pods keep their names but not their
    /// addresses.
    Name(String),
    Unix(PathBuf),
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid address {0:?}: HOST:PORT or unix:/PATH is expected")]
pub struct ParseAddressError(String);

impl NodeAddress {
    /// From the fields of the control API.
    pub fn parse(node: &str, address: &str) -> Result<NodeAddress, String> {
        let (node, address) = (node.parse::<NodeId>(), address.parse::<Address>());
        Ok(NodeAddress {
            node: node.map_err(|error| error.to_string())?,
            address: address.map_err(|error| error.to_string())?,
        })
    }
}

impl NodeEntry for NodeAddress {
    fn parse(node: NodeId, address: &str) -> Option<NodeAddress> {
        Some(NodeAddress { node, address: address.parse().ok()? })
    }

    fn node(&self) -> NodeId {
        self.node
    }
}

impl FromStr for Address {
    type Err = ParseAddressError;

    fn from_str(text: &str) -> Result<Address, ParseAddressError> {
        let parsed = match text.strip_prefix("unix:") {
            Some(path) if path.starts_with('/') => Some(Address::Unix(path.into())),
            Some(_) => None,
            None => text.parse().ok().map(Address::Tcp).or_else(|| is_name(text).then(|| Address::Name(text.into()))),
        };
        parsed.ok_or_else(|| ParseAddressError(text.chars().take(120).collect()))
    }
}

/// Whether the text is a DNS name with a port; without a port, there is nothing to connect to.
fn is_name(text: &str) -> bool {
    let Some((host, port)) = text.rsplit_once(':') else { return false };
    let fits = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-');
    let named = (1..=HOST_BYTES_MAX).contains(&host.len()) && host.bytes().all(fits);
    named && port.parse::<u16>().is_ok_and(|port| port > 0)
}

impl TryFrom<String> for Address {
    type Error = ParseAddressError;

    fn try_from(text: String) -> Result<Address, ParseAddressError> {
        text.parse()
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Address::Tcp(address) => address.fmt(f),
            Address::Name(name) => name.fmt(f),
            Address::Unix(path) => write!(f, "unix:{}", path.display()),
        }
    }
}

impl From<Address> for String {
    fn from(address: Address) -> String {
        address.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_round_trip_and_invalid_ones_are_refused() {
        for text in ["192.0.2.1:7000", "[2001:db8::1]:7000", "a-0.nodes.ns.svc:7700", "unix:/run/holdfast/node.sock"] {
            assert_eq!(text.parse::<Address>().map(String::from), Ok(text.to_owned()));
        }
        for text in ["", "node-1", "node-1:", "node 1:7", "a:0", ":7", "192.0.2.1", "unix:relative", "/run/node.sock"] {
            assert!(text.parse::<Address>().is_err(), "{text}");
        }
    }
}
