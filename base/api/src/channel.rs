//! gRPC over the mutual TLS of the cluster. The certificate identifies the peer, not its host name.

use std::error::Error;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, SystemTime};

use crate::http::Places;
use holdfast_wire_transport::pki::Roots;
use holdfast_wire_transport::{Bearer, PeerRole, TlsConfigs, enrollment, names, pki};
use hyper_util::rt::TokioIo;
use rustix::net::sockopt;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName};
use tokio_rustls::rustls::{self, AlertDescription, ClientConfig, ServerConfig};
use tokio_rustls::{TlsAcceptor, TlsConnector, server};
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::server::Connected;
use tonic::transport::{Channel, Endpoint};

/// Time for the TCP connection and the TLS handshake together, for clients and servers.
const HANDSHAKE_WITHIN: Duration = Duration::from_secs(3);
/// Shorter, so that the error names DNS.
const RESOLVE_WITHIN: Duration = Duration::from_millis(2500);
/// A client gives up a connection on which the other kernel acknowledges nothing for this long.
const SILENCE_MAX: Duration = Duration::from_secs(6);
/// Maximum number of accepted connections in the TLS handshake. A further one replaces the oldest.
const HANDSHAKES_MAX: usize = 64;

/// The longest frame of HTTP/2 that a client accepts. With the default of 16 KiB, a snapshot is read in as many system calls.
const FRAME_BYTES: u32 = 256 << 10;
/// What a client takes from its socket at a time. TLS itself asks for 4 KiB.
const READ_BYTES: usize = 64 << 10;

/// Maximum number of bytes read from a connection after it was refused.
const REFUSED_BYTES_MAX: u64 = 64 << 10;

/// Placeholder server name. The TLS library requires one; it is neither sent nor checked.
const NO_NAME: &str = "holdfast";

/// How soon [`incoming_of_admins`] closes the connections of an authority that was replaced.
const TRUST_CHECKED_EVERY: Duration = Duration::from_secs(5);
/// Pause after a failed accept(2).
const ACCEPT_AGAIN_AFTER: Duration = Duration::from_millis(100);

#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    #[error("invalid address {address:?}")]
    Address { address: String },
    #[error("cannot connect to {address}: {source}")]
    Unreachable { address: String, source: tonic::transport::Error },
    #[error("cannot create a TLS configuration from the trusted authorities: {0}")]
    Tls(#[source] rustls::Error),
}

/// Connects to the control API of a storage node. `deadline` limits every call on the channel.
///
/// # Errors
/// No server listens at the address, or it is not a storage node with a certificate of a trusted authority.
pub async fn connect(address: &str, tls: &TlsConfigs, deadline: Duration) -> Result<Channel, ConnectError> {
    connect_to(address, NO_NAME, PeerRole::Node, tls.client(), deadline).await
}

/// Connects to a mover, to a server of a pool, or with [`PeerRole::NodeAgent`] to the CSI plugin of a host.
///
/// # Errors
/// No server listens at the address, or it has no certificate of this role from a trusted authority.
pub async fn connect_to_role(
    address: &str,
    role: PeerRole,
    tls: &TlsConfigs,
    deadline: Duration,
) -> Result<Channel, ConnectError> {
    connect_to(address, NO_NAME, role, tls.client_of_any_role(), deadline).await
}

/// Connects to the enrollment service at `address`, without a client certificate. `cluster` selects the storage
/// cluster, as returned by [`enrollment_name`]; `None` selects the server's default. `deadline` limits every call on
/// the channel.
///
/// # Errors
/// No server listens at the address, or it has no certificate of role admin from a trusted authority.
pub async fn connect_to_enroll(
    address: &str,
    cluster: Option<&str>,
    roots: &Roots,
    deadline: Duration,
) -> Result<Channel, ConnectError> {
    let tls = enrollment::client(roots, cluster.is_some()).map_err(ConnectError::Tls)?;
    connect_to(address, cluster.unwrap_or(NO_NAME), PeerRole::Admin, tls, deadline).await
}

/// The server name (SNI) that selects this StorageCluster.
pub fn enrollment_name(namespace: &str, name: &str) -> String {
    format!("{name}.{namespace}")
}

async fn connect_to(
    address: &str,
    server_name: &str,
    role: PeerRole,
    tls: Arc<ClientConfig>,
    deadline: Duration,
) -> Result<Channel, ConnectError> {
    let named = ServerName::try_from(server_name.to_owned());
    let name = named.map_err(|_| ConnectError::Address { address: server_name.to_owned() })?;
    let endpoint = Endpoint::from_shared(format!("http://{address}"))
        .map_err(|_| ConnectError::Address { address: address.to_owned() })?
        .connect_timeout(HANDSHAKE_WITHIN)
        .max_frame_size(FRAME_BYTES)
        .timeout(deadline);
    let target = address.to_owned();
    let connector = tower::service_fn(move |_| {
        let (tls, target, name) = (Arc::clone(&tls), target.clone(), name.clone());
        async move { tokio::time::timeout(HANDSHAKE_WITHIN, dial(&target, name, role, tls)).await? }
    });
    endpoint
        .connect_with_connector(connector)
        .await
        .map_err(|source| ConnectError::Unreachable { address: address.to_owned(), source })
}

/// Returns whether one end rejected the certificate of the other. A retry does not help then.
pub fn is_certificate_refused(error: &(dyn Error + 'static)) -> bool {
    let tls = match error.downcast_ref::<io::Error>() {
        // `io::Error::source` skips the error that it wraps.
        Some(error) => error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>()),
        None => error.downcast_ref::<rustls::Error>(),
    };
    match tls {
        Some(rustls::Error::InvalidCertificate(_) | rustls::Error::NoCertificatesPresented) => true,
        Some(rustls::Error::AlertReceived(alert)) => matches!(
            alert,
            AlertDescription::BadCertificate
                | AlertDescription::UnsupportedCertificate
                | AlertDescription::CertificateRevoked
                | AlertDescription::CertificateExpired
                | AlertDescription::CertificateUnknown
                | AlertDescription::UnknownCA
                | AlertDescription::AccessDenied
                | AlertDescription::DecryptError
        ),
        _ => error.source().is_some_and(is_certificate_refused),
    }
}

/// See [`names::resolve`].
pub async fn resolve(address: &str) -> io::Result<Vec<SocketAddr>> {
    if let Ok(literal) = address.parse() {
        return Ok(vec![literal]);
    }
    // Not a thread of the runtime, which would wait for the name server at its end.
    let ((sender, answer), name) = (tokio::sync::oneshot::channel(), address.to_owned());
    std::thread::Builder::new().name("resolve".into()).spawn(move || sender.send(names::resolve(&name)).is_ok())?;
    let late = || io::Error::new(io::ErrorKind::TimedOut, format!("DNS does not answer for {address}"));
    tokio::time::timeout(RESOLVE_WITHIN, answer).await.ok().and_then(Result::ok).ok_or_else(late)?
}

async fn dial(
    address: &str,
    name: ServerName<'static>,
    expected: PeerRole,
    tls: Arc<ClientConfig>,
) -> io::Result<TokioIo<Certified<tokio_rustls::client::TlsStream<BufReader<TcpStream>>, ()>>> {
    let stream = TcpStream::connect(&resolve(address).await?[..]).await?;
    stream.set_nodelay(true)?;
    // A call to a host that has died would otherwise wait for its whole deadline. The kernel of a busy one still answers.
    sockopt::set_socket_keepalive(&stream, true)?;
    sockopt::set_tcp_keepidle(&stream, SILENCE_MAX / 2)?;
    sockopt::set_tcp_keepintvl(&stream, Duration::from_secs(1))?;
    sockopt::set_tcp_user_timeout(&stream, SILENCE_MAX.as_millis() as u32)?;
    let mut stream = TlsConnector::from(tls).connect(name, BufReader::with_capacity(READ_BYTES, stream)).await?;
    let role = bearer(stream.get_ref().1.peer_certificates())?.peer.role;
    if role == expected {
        // In TLS 1.3 the server checks our certificate after our side has finished the handshake. Wait here for its
        // first data: either its first HTTP/2 frame or its alert. Later on, the alert would be an error without a type.
        stream.fill_buf().await?;
        let expiry = expiry_of(stream.get_ref().1.peer_certificates(), |_| std::future::pending());
        return Ok(TokioIo::new(Certified { stream, expiry, peer: () }));
    }
    let refusal = format!("{address} has a certificate of role {role}, not {expected}");
    Err(io::Error::new(io::ErrorKind::PermissionDenied, refusal))
}

fn bearer(certificates: Option<&[CertificateDer<'_>]>) -> io::Result<Bearer> {
    let refused = |reason: String| io::Error::new(io::ErrorKind::PermissionDenied, reason);
    let certificate = certificates.and_then(<[_]>::first).ok_or_else(|| refused("no certificate".into()))?;
    pki::bearer_of(certificate).map_err(|error| refused(error.to_string()))
}

type Expiry = Pin<Box<dyn Future<Output = ()> + Send + Sync>>;

/// A connection that is closed when the certificate of the peer expires.
pub struct Certified<S, P> {
    stream: S,
    expiry: Option<Expiry>,
    /// The identity of the peer, on the server side.
    peer: P,
}

/// Ends when the peer's certificate expires, or when `distrusted` ends. `None` if the peer has none.
fn expiry_of<D: Future<Output = ()> + Send + Sync + 'static>(
    certificates: Certificates<'_>,
    distrusted: impl FnOnce(CertificateDer<'static>) -> D,
) -> Option<Expiry> {
    let certificate = certificates?.first()?.clone().into_owned();
    let left = pki::validity_in(&certificate).ok()?.not_after.duration_since(SystemTime::now()).unwrap_or_default();
    let until = tokio::time::Instant::now() + left;
    let distrusted = distrusted(certificate);
    Some(Box::pin(async move { _ = tokio::time::timeout_at(until, distrusted).await }))
}

impl<S: AsyncRead + Unpin, P: Unpin> AsyncRead for Certified<S, P> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if let Some(expiry) = &mut self.expiry
            && expiry.as_mut().poll(cx).is_ready()
        {
            self.expiry = Some(Box::pin(std::future::poll_fn(|_| Poll::Ready(()))));
            let ended =
                io::Error::new(io::ErrorKind::ConnectionAborted, "the certificate of the peer is no longer valid");
            return Poll::Ready(Err(ended));
        }
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

impl<S: AsyncWrite + Unpin, P: Unpin> AsyncWrite for Certified<S, P> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, data)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

/// An accepted connection. [`Connected::connect_info`] gives every request the identity of its caller: a
/// [`Bearer`], or `()` for callers without a certificate.
pub type Accepted<P> = Certified<server::TlsStream<TcpStream>, P>;

impl<P: Clone + Send + Sync + 'static> Connected for Accepted<P> {
    type ConnectInfo = P;

    fn connect_info(&self) -> P {
        self.peer.clone()
    }
}

/// Accepts connections. TLS handshakes run concurrently, so that one that never finishes delays no other. Agents are
/// rejected, because they do not use the control API. Each handshake uses the current TLS configuration.
pub fn incoming(
    listener: TcpListener,
    tls: watch::Receiver<TlsConfigs>,
) -> ReceiverStream<io::Result<Accepted<Bearer>>> {
    let trust = tls.clone();
    let distrusted = move |certificate: CertificateDer<'static>| {
        let mut trust = trust.clone();
        async move {
            while trust.changed().await.is_ok() {
                if trust.borrow().roots().is_foreign(&certificate) {
                    return;
                }
            }
            std::future::pending().await
        }
    };
    accept(listener, distrusted, move || Some(tls.borrow().server()), judge)
}

/// Like [`incoming`], for a service that only the role admin may use. `tls` is asked for each new connection, and every few
/// seconds for each open one, so that it can read files that were replaced. While it returns `None`, new ones are closed.
pub fn incoming_of_admins(
    listener: TcpListener,
    tls: impl Fn() -> Option<TlsConfigs> + Send + Sync + 'static,
) -> ReceiverStream<io::Result<Accepted<Bearer>>> {
    incoming_judged(listener, tls, |certificates| bearer_among(certificates, &[PeerRole::Admin]))
}

/// Like [`incoming_of_admins`], also for servers of any pool. Each service has to check the [`Bearer`] of its requests.
pub fn incoming_of_admins_and_servers(
    listener: TcpListener,
    tls: impl Fn() -> Option<TlsConfigs> + Send + Sync + 'static,
) -> ReceiverStream<io::Result<Accepted<Bearer>>> {
    incoming_judged(listener, tls, |certificates| bearer_among(certificates, &[PeerRole::Admin, PeerRole::Service]))
}

fn bearer_among(certificates: Certificates<'_>, roles: &[PeerRole]) -> io::Result<Bearer> {
    let bearer = Some(bearer(certificates)?).filter(|bearer| roles.contains(&bearer.peer.role));
    bearer.ok_or_else(|| io::Error::new(io::ErrorKind::PermissionDenied, "this role does not use this service"))
}

fn incoming_judged(
    listener: TcpListener,
    tls: impl Fn() -> Option<TlsConfigs> + Send + Sync + 'static,
    judge: fn(Certificates<'_>) -> io::Result<Bearer>,
) -> ReceiverStream<io::Result<Accepted<Bearer>>> {
    let tls = Arc::new(tls);
    let trust = Arc::clone(&tls);
    let distrusted = move |certificate: CertificateDer<'static>| {
        let trust = Arc::clone(&trust);
        async move {
            loop {
                tokio::time::sleep(TRUST_CHECKED_EVERY).await;
                if trust().is_some_and(|trust| trust.roots().is_foreign(&certificate)) {
                    return;
                }
            }
        }
    };
    accept(listener, distrusted, move || Some(tls()?.server()), judge)
}

/// Like [`incoming`], for callers that have no certificate and must prove their identity in another way. `tls` comes
/// from [`enrollment::server`].
pub fn incoming_to_enroll(
    listener: TcpListener,
    tls: watch::Receiver<enrollment::Server>,
) -> ReceiverStream<io::Result<Accepted<()>>> {
    accept(listener, |_| std::future::pending(), move || Some(Arc::clone(&tls.borrow())), |_| Ok(()))
}

type Certificates<'a> = Option<&'a [CertificateDer<'a>]>;

fn judge(certificates: Certificates<'_>) -> io::Result<Bearer> {
    let bearer = bearer(certificates)?;
    match bearer.peer.role {
        PeerRole::Node | PeerRole::Admin | PeerRole::Mover | PeerRole::Service => Ok(bearer),
        PeerRole::Agent | PeerRole::NodeAgent => {
            Err(io::Error::new(io::ErrorKind::PermissionDenied, "agents do not use the control API"))
        }
    }
}

/// `distrusted` ends when the authority of a certificate is no longer trusted.
fn accept<P: Send + 'static, D: Future<Output = ()> + Send + Sync + 'static>(
    listener: TcpListener,
    distrusted: impl Fn(CertificateDer<'static>) -> D + Clone + Send + 'static,
    tls: impl Fn() -> Option<Arc<ServerConfig>> + Send + 'static,
    judge: fn(Certificates<'_>) -> io::Result<P>,
) -> ReceiverStream<io::Result<Accepted<P>>> {
    let (sender, receiver) = mpsc::channel(HANDSHAKES_MAX);
    let mut places = Places::new(HANDSHAKES_MAX);
    tokio::spawn(async move {
        loop {
            let accepted = tokio::select! { accepted = listener.accept() => accepted, () = sender.closed() => return };
            let stream = match accepted {
                Ok((stream, _)) => stream,
                Err(_) => {
                    // Usually the process has run out of descriptors. That passes, and a busy loop would not help.
                    tokio::time::sleep(ACCEPT_AGAIN_AFTER).await;
                    continue;
                }
            };
            let Some(tls) = tls() else { continue };
            let (acceptor, sender, distrusted) = (TlsAcceptor::from(tls), sender.clone(), distrusted.clone());
            let handshake = tokio::spawn(async move {
                let accepted_tls = tokio::time::timeout(HANDSHAKE_WITHIN, accept_tls(acceptor, stream)).await;
                if let Ok(Ok(stream)) = accepted_tls
                    && let Ok(peer) = judge(stream.get_ref().1.peer_certificates())
                {
                    let expiry = expiry_of(stream.get_ref().1.peer_certificates(), distrusted);
                    // Sending fails only if the server has stopped.
                    let _ = sender.send(Ok(Certified { stream, expiry, peer })).await;
                }
            });
            places.give(handshake.abort_handle());
        }
    });
    ReceiverStream::new(receiver)
}

/// The handshake of a server. A client that is refused gets the alert with the reason.
pub async fn accept_tls(acceptor: TlsAcceptor, stream: TcpStream) -> io::Result<server::TlsStream<TcpStream>> {
    stream.set_nodelay(true)?;
    match acceptor.accept(stream).into_fallible().await {
        Ok(stream) => Ok(stream),
        Err((error, mut stream)) => {
            // If a socket is closed with unread input, the kernel resets the connection and the client never receives
            // the alert with the reason.
            stream.shutdown().await?;
            tokio::io::copy(&mut stream.take(REFUSED_BYTES_MAX), &mut tokio::io::sink()).await?;
            Err(error)
        }
    }
}
