//! TLS for the clients of a service, which are not Holdfast's processes. They check the name of the server, and their
//! certificates name a user. Each service has an authority of its own, which the cluster does not trust.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use rcgen::{CertificateParams, ExtendedKeyUsagePurpose, KeyUsagePurpose, SanType};
use rustls::ServerConfig;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;

use crate::crypto::{provider, provider_with_tls12};
use crate::pki::{self, Authority, PkiError, Roots, Validity};
use crate::tls::without_resumption;

/// Returns the certificate and its key, as PEM.
pub fn issue(authority: &Authority, user: &str, validity: Validity) -> Result<(String, String), PkiError> {
    let (certificate, key) = authority.sign_new_key(&params(user, validity, ExtendedKeyUsagePurpose::ClientAuth))?;
    Ok((certificate.pem(), key.serialize_pem()))
}

/// Whether a certificate can have this as the name or the address of a server.
pub fn is_server_name(name: &str) -> bool {
    ServerName::try_from(name).is_ok()
}

/// With a new key, for HTTP/2 and HTTP/1.1. It asks clients for a certificate.
pub fn server(authority: &Authority, names: &[String], needs_certificate: bool) -> Result<Arc<ServerConfig>, PkiError> {
    let verifier =
        WebPkiClientVerifier::builder_with_provider(Roots::from_pem(authority.certificate_pem())?.store(), provider());
    let verifier = if needs_certificate { verifier } else { verifier.allow_unauthenticated() };
    configure(provider(), verifier.build().map_err(failed)?, &issue_to_server(authority, names)?, &[b"h2", b"http/1.1"])
}

/// For HTTP/1.1, whose clients prove who they are in another way. `files`: a certificate with its chain, and its key, as PEM.
pub fn http_server(files: &(String, String)) -> Result<Arc<ServerConfig>, PkiError> {
    configure(provider_with_tls12(), WebPkiClientVerifier::no_client_auth(), files, &[b"http/1.1"])
}

/// Returns the certificate and its key, as PEM.
pub fn issue_to_server(authority: &Authority, names: &[String]) -> Result<(String, String), PkiError> {
    let alternative_name = |name: &String| match name.parse() {
        Ok(address) => Ok(SanType::IpAddress(address)),
        Err(_) => name.as_str().try_into().map(SanType::DnsName).map_err(failed),
    };
    let mut params = params("holdfast", authority.validity(), ExtendedKeyUsagePurpose::ServerAuth);
    params.subject_alt_names = names.iter().map(alternative_name).collect::<Result<_, _>>()?;
    let (certificate, key) = authority.sign_new_key(&params)?;
    Ok((certificate.pem(), key.serialize_pem()))
}

/// From yesterday on, for hosts whose clocks are behind.
pub fn validity(years: u32) -> Validity {
    const DAY: Duration = Duration::from_secs(24 * 60 * 60);
    Validity { not_before: SystemTime::now() - DAY, not_after: SystemTime::now() + 365 * years * DAY }
}

pub fn user_of(certificate: &CertificateDer<'_>) -> Option<String> {
    Some(pki::parse(certificate).ok()?.subject().iter_common_name().next()?.as_str().ok()?.to_owned())
}

/// The suites of the provider decide the versions of TLS.
fn configure(
    provider: Arc<CryptoProvider>,
    verifier: Arc<dyn ClientCertVerifier>,
    (chain, key): &(String, String),
    protocols: &[&[u8]],
) -> Result<Arc<ServerConfig>, PkiError> {
    let chain = CertificateDer::pem_slice_iter(chain.as_bytes()).collect::<Result<_, _>>().map_err(failed)?;
    let mut config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(failed)?
        .with_client_cert_verifier(verifier)
        .with_single_cert(chain, PrivateKeyDer::from_pem_slice(key.as_bytes()).map_err(failed)?)
        .map_err(failed)?;
    config.alpn_protocols = protocols.iter().map(|protocol| protocol.to_vec()).collect();
    Ok(Arc::new(without_resumption(config)))
}

fn failed(error: impl ToString) -> PkiError {
    PkiError::Issue { detail: error.to_string() }
}

fn params(name: &str, validity: Validity, purpose: ExtendedKeyUsagePurpose) -> CertificateParams {
    let mut params = pki::params(name, validity);
    (params.key_usages, params.extended_key_usages) = (vec![KeyUsagePurpose::DigitalSignature], vec![purpose]);
    params.use_authority_key_identifier_extension = true;
    params
}
