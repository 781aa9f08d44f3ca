//! [`Certificate`]: what `spec.tlsSecret` of a store gives its servers. Pure.

use holdfast_reasons::{Obstacle, Reason};
use k8s_openapi::api::core::v1::Secret;

/// Each field is PEM. All are empty if the store issues its own certificate.
#[derive(Default)]
pub struct Certificate {
    pub chain: String,
    pub key: String,
    authority: String,
}

impl Certificate {
    /// `name`: that of the spec. `secret`: the one with that name.
    pub fn read(namespace: &str, name: Option<&String>, secret: Option<&Secret>) -> Result<Certificate, Obstacle> {
        let Some(name) = name else { return Ok(Certificate::default()) };
        let file = |key| secret?.data.as_ref()?.get(key);
        let text = |key| file(key).map(|file| String::from_utf8_lossy(&file.0).into_owned()).unwrap_or_default();
        let certificate = Certificate { chain: text("tls.crt"), key: text("tls.key"), authority: text("ca.crt") };
        if certificate.chain.is_empty() || certificate.key.is_empty() {
            let message =
                format!("spec.tlsSecret: the namespace {namespace} has no Secret {name} with tls.crt and tls.key");
            return Err(Obstacle::new(Reason::InvalidSpec, message));
        }
        Ok(certificate)
    }

    /// What clients have to trust. `None`: the authorities of their system.
    pub fn authority(&self, store_authority: &str) -> Option<String> {
        let authority = if self.chain.is_empty() { store_authority } else { &self.authority };
        (!authority.is_empty()).then(|| authority.to_owned())
    }
}
