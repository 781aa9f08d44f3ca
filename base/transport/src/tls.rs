//! TLS 1.3 over buffers: configuration from an identity and roots, and one session without a socket.
//!
//! Both ends present a certificate of a trusted authority. Server names and addresses are not checked: the peer's
//! identity is in its certificate and is checked with its hello, so that a refusal can state its reason. Sessions are
//! never resumed: a resumed session would stay valid after its certificate was replaced.

use std::sync::Arc;
use std::time::SystemTime;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{
    Resumption, UnbufferedClientConnection, WantsClientCert, verify_server_cert_signed_by_trust_anchor,
};
use rustls::crypto::{CryptoProvider, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoServerSessionStorage, ParsedCertificate, UnbufferedServerConnection, WebPkiClientVerifier};
use rustls::unbuffered::{
    ConnectionState, EncodeError, EncodeTlsData, EncryptError, InsufficientSizeError, UnbufferedStatus, WriteTraffic,
};
use rustls::{
    AlertDescription, ClientConfig, ConfigBuilder, DigitallySignedStruct, Error, RootCertStore, ServerConfig,
    SignatureScheme,
};

use crate::close::{CertificateRefusal, CloseReason, Refusal};
use crate::crypto::provider;
use crate::identity::Bearer;
use crate::outgoing::Outgoing;
use crate::pki::{self, Identity, Roots};

/// Plaintext of the largest TLS record.
pub(crate) const RECORD_BYTES: usize = 16 << 10;
/// Most bytes that handshake messages and alerts usually need at a time, to size buffers; the buffers grow if needed.
const HANDSHAKE_BYTES: usize = 4 << 10;

/// The configurations of both sides. A connection keeps the one that it began with.
#[derive(Clone)]
pub struct TlsConfigs {
    client: Arc<ClientConfig>,
    client_of_any_role: Arc<ClientConfig>,
    server: Arc<ServerConfig>,
    roots: Roots,
}

impl TlsConfigs {
    pub fn new(identity: &Identity, roots: &Roots) -> Result<TlsConfigs, Error> {
        let provider = provider();
        let client = trusting(roots)?.with_client_auth_cert(identity.chain().to_vec(), identity.key())?;
        let client = without_names(client);
        let verifier = WebPkiClientVerifier::builder_with_provider(roots.store(), Arc::clone(&provider))
            .build()
            .map_err(|error| Error::General(error.to_string()))?;
        let any_role = Some(Arc::clone(&verifier));
        let any_role =
            verifying(AuthorityVerifier { roots: roots.store(), provider: Arc::clone(&provider), any_role })?
                .with_client_auth_cert(identity.chain().to_vec(), identity.key())?;
        let server = ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&rustls::version::TLS13])?
            .with_client_cert_verifier(verifier)
            .with_single_cert(identity.chain().to_vec(), identity.key())?;
        Ok(TlsConfigs {
            client: Arc::new(client),
            client_of_any_role: Arc::new(without_names(any_role)),
            server: Arc::new(without_resumption(server)),
            roots: roots.clone(),
        })
    }

    pub fn roots(&self) -> &Roots {
        &self.roots
    }

    /// For other protocols with the same trust, such as the control API.
    pub fn client(&self) -> Arc<ClientConfig> {
        Arc::clone(&self.client)
    }

    /// Like [`TlsConfigs::client`], for a server whose certificate was issued for a client: a mover, or the CSI plugin
    /// with the certificate of its host's agent. The caller must check the role.
    pub fn client_of_any_role(&self) -> Arc<ClientConfig> {
        Arc::clone(&self.client_of_any_role)
    }

    /// Like [`TlsConfigs::client`], for the side that accepts.
    pub fn server(&self) -> Arc<ServerConfig> {
        Arc::clone(&self.server)
    }

    pub(crate) fn connect(&self) -> Result<TlsSession, Error> {
        // Required by the interface, but neither sent nor checked.
        let name = ServerName::try_from("holdfast").expect("a valid name");
        Ok(TlsSession { side: Side::Client(UnbufferedClientConnection::new(Arc::clone(&self.client), name)?) })
    }

    pub(crate) fn accept(&self) -> Result<TlsSession, Error> {
        TlsSession::accept_with(Arc::clone(&self.server))
    }
}

pub(crate) fn trusting(roots: &Roots) -> Result<ConfigBuilder<ClientConfig, WantsClientCert>, Error> {
    verifying(AuthorityVerifier { roots: roots.store(), provider: provider(), any_role: None })
}

fn verifying(verifier: AuthorityVerifier) -> Result<ConfigBuilder<ClientConfig, WantsClientCert>, Error> {
    Ok(ClientConfig::builder_with_provider(Arc::clone(&verifier.provider))
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier)))
}

pub(crate) fn without_resumption(mut server: ServerConfig) -> ServerConfig {
    server.session_storage = Arc::new(NoServerSessionStorage {});
    server.send_tls13_tickets = 0;
    server
}

pub(crate) fn without_names(mut client: ClientConfig) -> ClientConfig {
    client.resumption = Resumption::disabled();
    client.enable_sni = false;
    client
}

/// Accepts a server whose certificate was issued for servers by a trusted authority, under any name.
#[derive(Debug)]
struct AuthorityVerifier {
    roots: Arc<RootCertStore>,
    provider: Arc<CryptoProvider>,
    /// If set, it decides instead. The certificates of all roles are valid for clients.
    any_role: Option<Arc<dyn ClientCertVerifier>>,
}

impl ServerCertVerifier for AuthorityVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if let Some(verifier) = &self.any_role {
            return verifier
                .verify_client_cert(end_entity, intermediates, now)
                .map(|_| ServerCertVerified::assertion());
        }
        let certificate = ParsedCertificate::try_from(end_entity)?;
        let algorithms = self.provider.signature_verification_algorithms.all;
        verify_server_cert_signed_by_trust_anchor(&certificate, &self.roots, intermediates, now, algorithms)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _certificate: &CertificateDer<'_>,
        _signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(Error::General("TLS 1.2 is never offered".into()))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.provider.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}

enum Side {
    Client(UnbufferedClientConnection),
    Server(UnbufferedServerConnection),
}

/// One end of one TLS session; it has no sockets and no queues.
pub(crate) struct TlsSession {
    side: Side,
}

/// The result of [`TlsSession::decrypt`].
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Decrypted {
    /// Bytes at the front of the input that are processed.
    pub consumed: usize,
    /// The peer has announced that it sends nothing more.
    pub ended: bool,
}

/// What one call of the state machine of rustls asks for.
enum Step {
    Again,
    Rest,
    Ended,
}

impl TlsSession {
    pub fn accept_with(config: Arc<ServerConfig>) -> Result<TlsSession, Error> {
        Ok(TlsSession { side: Side::Server(UnbufferedServerConnection::new(config)?) })
    }

    pub fn is_handshaking(&self) -> bool {
        match &self.side {
            Side::Client(connection) => connection.is_handshaking(),
            Side::Server(connection) => connection.is_handshaking(),
        }
    }

    pub fn certificate(&self) -> Option<&CertificateDer<'static>> {
        let certificates = match &self.side {
            Side::Client(connection) => connection.peer_certificates(),
            Side::Server(connection) => connection.peer_certificates(),
        };
        certificates.and_then(<[_]>::first)
    }

    /// When the peer's certificate expires; only after the handshake.
    pub fn peer_expires_at(&self) -> Option<SystemTime> {
        Some(pki::validity_in(self.certificate()?).ok()?.not_after)
    }

    /// The identity in the peer's certificate; only after the handshake.
    pub fn peer(&self) -> Result<Bearer, CertificateRefusal> {
        let certificate = self.certificate().ok_or(CertificateRefusal::Missing)?;
        pki::bearer_of(certificate).map_err(|error| CertificateRefusal::NoIdentity { detail: error.to_string() })
    }

    /// Decrypts input from the socket in place; answers of the handshake are added to `out`, plaintext is passed to
    /// `plain`. On an error `out` contains the alert for the peer, and `plain` has received everything before the
    /// error.
    pub fn decrypt(
        &mut self,
        input: &mut [u8],
        out: &mut Outgoing,
        plain: &mut dyn FnMut(&[u8]),
    ) -> Result<Decrypted, CloseReason> {
        let mut decrypted = Decrypted { consumed: 0, ended: false };
        loop {
            let rest = &mut input[decrypted.consumed..];
            let (discard, step) = match &mut self.side {
                Side::Client(connection) => advance(connection.process_tls_records(rest), out, plain),
                Side::Server(connection) => advance(connection.process_tls_records(rest), out, plain),
            };
            decrypted.consumed += discard;
            match step {
                Ok(Step::Again) => {}
                Ok(Step::Rest) => return Ok(decrypted),
                Ok(Step::Ended) => decrypted.ended = true,
                Err(error) => {
                    self.take_alert(&mut input[decrypted.consumed..], out, plain);
                    return Err(reason(error));
                }
            }
        }
    }

    /// Adds the alerts after an error to `out`. The input must stay the same: the session remembers positions in it.
    /// The session must not be called again after its last alert: it would process the broken input once more.
    fn take_alert(&mut self, rest: &mut [u8], out: &mut Outgoing, plain: &mut dyn FnMut(&[u8])) {
        loop {
            let (_, step) = match &mut self.side {
                Side::Client(connection) if connection.wants_write() => {
                    advance(connection.process_tls_records(rest), out, plain)
                }
                Side::Server(connection) if connection.wants_write() => {
                    advance(connection.process_tls_records(rest), out, plain)
                }
                _ => return,
            };
            if step.is_err() {
                return;
            }
        }
    }

    /// Appends `plaintext` to `out` as one or more records. `leftover` is received input that is not yet a record.
    pub fn encrypt(&mut self, plaintext: &[u8], leftover: &mut [u8], out: &mut Outgoing) -> Result<(), CloseReason> {
        self.write(leftover, out, record_bytes(plaintext.len()), |traffic, space| traffic.encrypt(plaintext, space))
    }

    /// Adds the message that nothing more will be sent.
    pub fn end(&mut self, leftover: &mut [u8], out: &mut Outgoing) -> Result<(), CloseReason> {
        self.write(leftover, out, record_bytes(2), |traffic, space| traffic.queue_close_notify(space))
    }

    fn write(
        &mut self,
        leftover: &mut [u8],
        out: &mut Outgoing,
        guess: usize,
        mut write: impl FnMut(&mut dyn Traffic, &mut [u8]) -> Result<usize, EncryptError>,
    ) -> Result<(), CloseReason> {
        loop {
            let written = match &mut self.side {
                Side::Client(connection) => {
                    write_with(connection.process_tls_records(leftover), out, guess, &mut write)
                }
                Side::Server(connection) => {
                    write_with(connection.process_tls_records(leftover), out, guess, &mut write)
                }
            };
            if written? {
                return Ok(());
            }
        }
    }
}

/// Most bytes that `length` bytes of plaintext need: per record a header of 5, a type of 1 and a tag of 16; and space
/// for a key update before them.
fn record_bytes(length: usize) -> usize {
    length + (length / RECORD_BYTES + 1) * 22 + 64
}

/// What both sides can do once they may write; their types have nothing in common.
trait Traffic {
    fn encrypt(&mut self, plaintext: &[u8], out: &mut [u8]) -> Result<usize, EncryptError>;
    fn queue_close_notify(&mut self, out: &mut [u8]) -> Result<usize, EncryptError>;
}

impl<Data> Traffic for WriteTraffic<'_, Data> {
    fn encrypt(&mut self, plaintext: &[u8], out: &mut [u8]) -> Result<usize, EncryptError> {
        WriteTraffic::encrypt(self, plaintext, out)
    }

    fn queue_close_notify(&mut self, out: &mut [u8]) -> Result<usize, EncryptError> {
        WriteTraffic::queue_close_notify(self, out)
    }
}

/// Returns whether `write` was called; if not, TLS itself had something to send first, such as a key update.
fn write_with<Data>(
    status: UnbufferedStatus<'_, '_, Data>,
    out: &mut Outgoing,
    guess: usize,
    write: &mut impl FnMut(&mut dyn Traffic, &mut [u8]) -> Result<usize, EncryptError>,
) -> Result<bool, CloseReason> {
    let mut traffic = match status.state.map_err(reason)? {
        ConnectionState::WriteTraffic(traffic) => traffic,
        ConnectionState::EncodeTlsData(data) => return encode(data, out).map(|()| false).map_err(reason),
        ConnectionState::TransmitTlsData(data) => {
            data.done();
            return Ok(false);
        }
        other => return Err(CloseReason::Tls { detail: format!("cannot write in the state {other:?}") }),
    };
    let mut needed = guess;
    loop {
        match write(&mut traffic, out.spare(needed)) {
            Ok(written) => {
                out.filled(written);
                return Ok(true);
            }
            Err(EncryptError::InsufficientSize(InsufficientSizeError { required_size })) if required_size > needed => {
                needed = required_size;
            }
            Err(error) => return Err(CloseReason::Tls { detail: error.to_string() }),
        }
    }
}

fn encode<Data>(mut data: EncodeTlsData<'_, Data>, out: &mut Outgoing) -> Result<(), Error> {
    let mut needed = HANDSHAKE_BYTES;
    loop {
        match data.encode(out.spare(needed)) {
            Ok(written) => {
                out.filled(written);
                return Ok(());
            }
            Err(EncodeError::InsufficientSize(InsufficientSizeError { required_size })) if required_size > needed => {
                needed = required_size;
            }
            Err(error) => return Err(Error::General(error.to_string())),
        }
    }
}

fn advance<Data>(
    status: UnbufferedStatus<'_, '_, Data>,
    out: &mut Outgoing,
    plain: &mut dyn FnMut(&[u8]),
) -> (usize, Result<Step, Error>) {
    let mut discard = status.discard;
    let step = match status.state {
        Err(error) => Err(error),
        Ok(ConnectionState::ReadTraffic(mut traffic)) => loop {
            match traffic.next_record() {
                Some(Ok(record)) => {
                    discard += record.discard;
                    plain(record.payload);
                }
                Some(Err(error)) => break Err(error),
                None => break Ok(Step::Again),
            }
        },
        Ok(ConnectionState::EncodeTlsData(data)) => encode(data, out).map(|()| Step::Again),
        // The owner writes what is in `out` before anything else of this connection.
        Ok(ConnectionState::TransmitTlsData(data)) => {
            data.done();
            Ok(Step::Again)
        }
        Ok(ConnectionState::PeerClosed) => Ok(Step::Ended),
        Ok(ConnectionState::WriteTraffic(_) | ConnectionState::BlockedHandshake | ConnectionState::Closed) => {
            Ok(Step::Rest)
        }
        Ok(other) => Err(Error::General(format!("unexpected state {other:?}"))),
    };
    (discard, step)
}

fn reason(error: Error) -> CloseReason {
    match error {
        Error::InvalidCertificate(error) => CloseReason::Certificate(error.into()),
        Error::NoCertificatesPresented => CloseReason::Certificate(CertificateRefusal::Missing),
        Error::AlertReceived(alert) => CloseReason::Refused(match alert {
            // `DecryptError` means that one of the peer's authorities has the name of our issuer, but another key.
            AlertDescription::UnknownCA | AlertDescription::DecryptError => Refusal::UnknownAuthority,
            AlertDescription::CertificateExpired => Refusal::CertificateExpired,
            AlertDescription::BadCertificate
            | AlertDescription::UnsupportedCertificate
            | AlertDescription::CertificateUnknown
            | AlertDescription::CertificateRequired
            | AlertDescription::AccessDenied => Refusal::CertificateRefused,
            other => Refusal::Alert(other.into()),
        }),
        other => CloseReason::Tls { detail: other.to_string() },
    }
}

#[cfg(test)]
mod tests;
