//! TLS for the clients of a service, which are not Holdfast's processes. They check the name of the server, and their
//! certificates name a user. Each service has an authority of its own, which the cluster does not trust.

use std::sync::Arc;

use rcgen::{CertificateParams, ExtendedKeyUsagePurpose, KeyUsagePurpose, SanType};
use rustls::ServerConfig;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::server::WebPkiClientVerifier;

use crate::crypto::provider;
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

/// With a new key, for HTTP/2 and HTTP/1.1.
pub fn server(authority: &Authority, names: &[String], needs_certificate: bool) -> Result<Arc<ServerConfig>, PkiError> {
    let failed = |error: &dyn std::error::Error| PkiError::Issue { detail: error.to_string() };
    let alternative_name = |name: &String| match name.parse() {
        Ok(address) => Ok(SanType::IpAddress(address)),
        Err(_) => name.as_str().try_into().map(SanType::DnsName).map_err(|error| failed(&error)),
    };
    let mut params = params("holdfast", authority.validity(), ExtendedKeyUsagePurpose::ServerAuth);
    params.subject_alt_names = names.iter().map(alternative_name).collect::<Result<_, _>>()?;
    let (certificate, key) = authority.sign_new_key(&params)?;
    let verifier =
        WebPkiClientVerifier::builder_with_provider(Roots::from_pem(authority.certificate_pem())?.store(), provider());
    let verifier = if needs_certificate { verifier } else { verifier.allow_unauthenticated() };
    let mut config = ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(|error| failed(&error))?
        .with_client_cert_verifier(verifier.build().map_err(|error| failed(&error))?)
        .with_single_cert(vec![certificate.der().clone()], PrivateKeyDer::Pkcs8(key.serialize_der().into()))
        .map_err(|error| failed(&error))?;
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    Ok(Arc::new(without_resumption(config)))
}

pub fn user_of(certificate: &CertificateDer<'_>) -> Option<String> {
    Some(pki::parse(certificate).ok()?.subject().iter_common_name().next()?.as_str().ok()?.to_owned())
}

fn params(name: &str, validity: Validity, purpose: ExtendedKeyUsagePurpose) -> CertificateParams {
    let mut params = pki::params(name, validity);
    (params.key_usages, params.extended_key_usages) = (vec![KeyUsagePurpose::DigitalSignature], vec![purpose]);
    params.use_authority_key_identifier_extension = true;
    params
}
