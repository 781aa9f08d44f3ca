//! The TLS of a link: both ends have to be servers of keyspaces of this cluster, for as long as it lasts.

use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, ensure};
use holdfast_service_names::KEYSPACE_POOL;
use holdfast_service_server::Config;
use holdfast_wire_transport::{PeerRole, pki};
use tokio::io::BufReader;
use tokio::net::TcpStream;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName};
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};

const CHECKED_EVERY: Duration = Duration::from_secs(5);
/// TLS itself asks its socket for 4 KiB at a time.
const READ_BYTES: usize = 32 << 10;

pub(super) type Stream = TlsStream<BufReader<TcpStream>>;

/// The certificate of the other server.
pub(super) struct Peer(CertificateDer<'static>);

impl Peer {
    fn of(stream: &Stream) -> Result<Peer> {
        let certificate = stream.get_ref().1.peer_certificates().and_then(<[_]>::first).context("no certificate")?;
        let bearer = pki::bearer_of(certificate)?;
        let is_of_pool = bearer.peer.role == PeerRole::Service && bearer.holder.as_deref() == Some(KEYSPACE_POOL);
        ensure!(is_of_pool, "the other end is no server of keyspaces");
        Ok(Peer(certificate.clone()))
    }

    /// Fails when it has expired, or its authority was replaced.
    pub async fn keep_checking(&self, config: &Config) -> Result<!> {
        let not_after = pki::validity_in(&self.0)?.not_after;
        loop {
            tokio::time::sleep(CHECKED_EVERY).await;
            let is_foreign = config.tls().is_ok_and(|tls| tls.roots().is_foreign(&self.0));
            ensure!(
                !is_foreign && SystemTime::now() < not_after,
                "the certificate of the other server is no longer valid"
            );
        }
    }
}

pub(super) async fn connect(config: &Config, stream: TcpStream) -> Result<(Peer, Stream)> {
    let connector = TlsConnector::from(config.tls().map_err(anyhow::Error::msg)?.client_of_any_role());
    let name = ServerName::from(stream.peer_addr()?.ip());
    let stream = connector.connect(name, BufReader::with_capacity(READ_BYTES, stream)).await?.into();
    Ok((Peer::of(&stream)?, stream))
}

pub(super) async fn accept(config: &Config, stream: TcpStream) -> Result<(Peer, Stream)> {
    let acceptor = TlsAcceptor::from(config.tls().map_err(anyhow::Error::msg)?.server());
    let stream = acceptor.accept(BufReader::with_capacity(READ_BYTES, stream)).await?.into();
    Ok((Peer::of(&stream)?, stream))
}
