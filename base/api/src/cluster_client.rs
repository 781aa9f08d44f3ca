//! Calls to the control API of a cluster. The client can start with any node: a node that is not the leader names the
//! leader, and the client continues there.
//!
//! [`Client`] calls the service `Cluster`, which the leader of the metadata plane answers, and those methods of the
//! service `Node` that only the leader of a volume answers. It contains no policy: callers decide what to request and
//! how to treat a refusal. The command line, the operator and the CSI driver use it.
//!
//! Invariants: every call ends within the client's timeouts. A call may reach several nodes, and one node twice, so
//! every call of the API must be safe to repeat.

mod client;
mod error;

use std::path::Path;

use holdfast_wire_transport::TlsConfigs;
use holdfast_wire_transport::pki::{Identity, PkiError, Roots};

pub use client::{Client, Times};
pub use error::CallError;

/// Why credentials cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum CredentialsError {
    #[error(transparent)]
    Pki(#[from] PkiError),
    #[error("cannot create a TLS configuration from the certificates: {0}")]
    Tls(String),
}

/// Creates the TLS configuration from PEM texts, such as those of a Secret.
///
/// # Errors
/// A text has invalid content, or the key belongs to another certificate.
pub fn tls_from_pem(certificate: &str, key: &str, roots: &str) -> Result<TlsConfigs, CredentialsError> {
    tls(&Identity::from_pem(certificate, key)?, &Roots::from_pem(roots)?)
}

/// Creates the TLS configuration from PEM files.
///
/// # Errors
/// Like [`tls_from_pem`], or a file cannot be read.
pub fn tls_from_files(certificate: &Path, key: &Path, roots: &Path) -> Result<TlsConfigs, CredentialsError> {
    tls(&Identity::load(certificate, key)?, &Roots::load(roots)?)
}

fn tls(identity: &Identity, roots: &Roots) -> Result<TlsConfigs, CredentialsError> {
    TlsConfigs::new(identity, roots).map_err(|error| CredentialsError::Tls(error.to_string()))
}
