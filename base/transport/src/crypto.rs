//! The cryptographic provider of TLS; nothing else names it.

use std::sync::Arc;

use rustls::crypto::CryptoProvider;
use rustls::crypto::ring::cipher_suite::{
    TLS13_AES_128_GCM_SHA256, TLS13_AES_256_GCM_SHA384, TLS13_CHACHA20_POLY1305_SHA256,
};

pub(crate) fn provider() -> Arc<CryptoProvider> {
    // AES-128-GCM first: with the processor's support it is the fastest, and the client's order decides.
    let cipher_suites = vec![TLS13_AES_128_GCM_SHA256, TLS13_AES_256_GCM_SHA384, TLS13_CHACHA20_POLY1305_SHA256];
    Arc::new(CryptoProvider { cipher_suites, ..default_provider() })
}

/// Also with the suites of TLS 1.2, which all have forward secrecy. Proxies such as Envoy offer no later version by default.
pub(crate) fn provider_with_tls12() -> Arc<CryptoProvider> {
    Arc::new(default_provider())
}

#[expect(deprecated, reason = "ring has no post-quantum key exchange; CONTRIBUTING.md says why it is used")]
fn default_provider() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}
