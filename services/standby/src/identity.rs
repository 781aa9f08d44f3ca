//! The certificate with which a server belongs to its pool.

use holdfast_attach_peers::IdentityPaths;
use holdfast_wire_api::cluster_client::tls_from_files;
use holdfast_wire_transport::TlsConfigs;

/// Reads the files each time, since they are renewed.
///
/// # Errors
/// They are missing or unusable.
pub fn read_tls(IdentityPaths { certificate, key, roots }: &IdentityPaths) -> Result<TlsConfigs, String> {
    tls_from_files(certificate, key, roots).map_err(|error| error.to_string())
}
