//! The configuration of a server.

use std::net::SocketAddr;
use std::path::PathBuf;

use holdfast_attach_peers::IdentityPaths;
use holdfast_daemon_standby::read_tls;
use holdfast_encryption_keyring::KeySources;
use holdfast_wire_transport::TlsConfigs;

#[derive(Clone, Debug)]
pub struct Config {
    pub pool: &'static str,
    /// Where its API listens, and where others reach it. The clients of its services use other ports of this address.
    pub listen: SocketAddr,
    pub http: Option<SocketAddr>,
    /// Control APIs of some storage nodes.
    pub api: Vec<String>,
    /// Has the certificate of the pool, under the names of [`IdentityPaths::of_agent`].
    pub pki: PathBuf,
    pub keys: KeySources,
    /// Otherwise it only passes requests on to the holders.
    pub takes_volumes: bool,
}

impl Config {
    /// Reads the files again, since they are renewed.
    ///
    /// # Errors
    /// They are missing or unusable.
    pub fn tls(&self) -> Result<TlsConfigs, String> {
        read_tls(&self.identity())
    }

    pub(crate) fn identity(&self) -> IdentityPaths {
        IdentityPaths::of_agent(&self.pki, self.pool)
    }
}
