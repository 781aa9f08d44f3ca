//! TLS for enrollment: the client has no certificate yet, so only the server proves its identity.
//!
//! One server may sign for several storage clusters, each of which trusts its own authority. The client selects the
//! cluster by the server name in its TLS hello; without a server name it gets the certificate of the default one.

use std::collections::BTreeMap;
use std::sync::Arc;

use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::{ClientConfig, Error, ServerConfig};

use crate::crypto::provider;
use crate::pki::{Identity, Roots};
use crate::tls::{trusting, without_names, without_resumption};

/// The TLS configuration with which the server accepts connections.
pub type Server = Arc<ServerConfig>;

/// A client without a certificate, which checks the server's certificate against `roots`. With `sends_name`, it sends
/// the connection's server name.
///
/// # Errors
/// No configuration can be built from the authorities.
pub fn client(roots: &Roots, sends_name: bool) -> Result<Arc<ClientConfig>, Error> {
    let mut client = without_names(trusting(roots)?.with_no_client_auth());
    client.enable_sni = sends_name;
    Ok(Arc::new(client))
}

/// A server that requires no certificate. `unnamed`: which of `identities` is for clients that send no server name.
///
/// # Errors
/// An identity whose key cannot be used.
pub fn server(identities: &BTreeMap<String, Identity>, unnamed: &str) -> Result<Server, Error> {
    let provider = provider();
    let mut named = BTreeMap::new();
    for (name, identity) in identities {
        let key = CertifiedKey::from_der(identity.chain().to_vec(), identity.key(), &provider)?;
        named.insert(name.clone(), Arc::new(key));
    }
    let certificates = ByName { unnamed: named.get(unnamed).cloned(), named };
    let server = ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(certificates));
    Ok(Arc::new(without_resumption(server)))
}

#[derive(Debug)]
struct ByName {
    named: BTreeMap<String, Arc<CertifiedKey>>,
    unnamed: Option<Arc<CertifiedKey>>,
}

impl ResolvesServerCert for ByName {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        match hello.server_name() {
            Some(name) => self.named.get(name).cloned(),
            None => self.unnamed.clone(),
        }
    }
}
