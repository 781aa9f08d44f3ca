//! [`Client`]: calls one endpoint, and connects again by itself.

use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, Result};
use futures::{Stream, StreamExt as _, stream};
use holdfast_wire_etcd::{Method, pb};
use hyper_util::rt::TokioIo;
use prost::Message;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tonic::client::Grpc;
use tonic::codegen::http::uri::{PathAndQuery, Uri};
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Status, Streaming};
use tonic_prost::ProstCodec;

/// The endpoints of a keyspace or of a cluster of etcd.
#[derive(Clone)]
pub struct Target {
    pub urls: Vec<String>,
    tls: Option<Arc<ClientConfig>>,
}

#[derive(Clone)]
pub struct Client(Grpc<Channel>);

impl Target {
    pub fn without_tls(urls: Vec<String>) -> Target {
        Target { urls, tls: None }
    }

    /// Trusts `ca.crt` in the first directory, and shows `tls.crt` and `tls.key` of the second.
    pub fn with_tls(urls: Vec<String>, trusted: &Path, own: &Path) -> Result<Target> {
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_file(trusted.join("ca.crt"))?)?;
        let (certificate, key) =
            (CertificateDer::from_pem_file(own.join("tls.crt"))?, PrivateKeyDer::from_pem_file(own.join("tls.key"))?);
        #[expect(deprecated, reason = "ring has no post-quantum key exchange; CONTRIBUTING.md says why it is used")]
        let builder = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()));
        let builder = builder.with_safe_default_protocol_versions()?.with_root_certificates(roots);
        let mut config = builder.with_client_auth_cert(vec![certificate], key)?;
        config.alpn_protocols = vec![b"h2".to_vec()];
        Ok(Target { urls, tls: Some(Arc::new(config)) })
    }

    /// A client of the endpoint with this number, counted round. It needs a runtime, and connects with its first call.
    pub fn client(&self, number: usize) -> Result<Client> {
        // The connector adds TLS.
        let endpoint = Endpoint::from_shared(self.urls[number % self.urls.len()].replace("https://", "http://"))?;
        let Some(tls) = self.tls.clone() else { return Ok(Client(Grpc::new(endpoint.connect_lazy()))) };
        let connector = tower::service_fn(move |uri: Uri| {
            let connector = TlsConnector::from(Arc::clone(&tls));
            async move {
                let stream = TcpStream::connect(uri.authority().context("the URL has no host")?.as_str()).await?;
                stream.set_nodelay(true)?;
                let name = ServerName::try_from(uri.host().unwrap_or_default().to_owned())?;
                anyhow::Ok(TokioIo::new(connector.connect(name, stream).await?))
            }
        });
        Ok(Client(Grpc::new(endpoint.connect_with_connector_lazy(connector))))
    }
}

impl Client {
    pub async fn call<A: Message + Default + 'static>(
        &self,
        method: Method,
        request: impl Message + 'static,
    ) -> Result<A, Status> {
        let path = PathAndQuery::from_static(method.grpc_path());
        Ok(self.ready().await?.unary(Request::new(request), path, ProstCodec::default()).await?.into_inner())
    }

    pub async fn stream<A: Message + Default + 'static>(
        &self,
        method: Method,
        requests: impl Stream<Item: Message + 'static> + Send + 'static,
    ) -> Result<Streaming<A>, Status> {
        let path = PathAndQuery::from_static(method.grpc_path());
        Ok(self.ready().await?.streaming(Request::new(requests), path, ProstCodec::default()).await?.into_inner())
    }

    /// Returns the revision.
    pub async fn put(&self, key: &str, value: impl Into<Vec<u8>>) -> Result<i64, Status> {
        let request = pb::PutRequest { key: key.to_owned().into(), value: value.into().into(), ..Default::default() };
        Ok(self.call::<pb::PutResponse>(Method::Put, request).await?.header.unwrap_or_default().revision)
    }

    /// Returns the revision of the read, and the key if it exists.
    pub async fn get(&self, key: &str) -> Result<(i64, Option<pb::KeyValue>), Status> {
        let request = pb::RangeRequest { key: key.to_owned().into(), ..Default::default() };
        let mut response: pb::RangeResponse = self.call(Method::Range, request).await?;
        Ok((response.header.unwrap_or_default().revision, response.kvs.pop()))
    }

    /// Creates `count` watchers of a prefix on one stream. Zero as `start_revision` is the next one.
    pub async fn watch(
        &self,
        prefix: &str,
        start_revision: i64,
        count: usize,
    ) -> Result<Streaming<pb::WatchResponse>, Status> {
        let (key, range_end) = (prefix.to_owned().into(), prefix_end(prefix).into());
        let creation = pb::WatchCreateRequest { key, range_end, start_revision, ..Default::default() };
        let request =
            pb::WatchRequest { request_union: Some(pb::watch_request::RequestUnion::CreateRequest(creation)) };
        self.stream(Method::Watch, stream::repeat(request).take(count).chain(stream::pending())).await
    }

    async fn ready(&self) -> Result<Grpc<Channel>, Status> {
        let mut grpc = self.0.clone().max_decoding_message_size(usize::MAX);
        grpc.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
        Ok(grpc)
    }
}

/// The first key after those with this prefix, which is not empty.
pub fn prefix_end(prefix: &str) -> Vec<u8> {
    let mut end = prefix.as_bytes().to_vec();
    end.iter_mut().next_back().into_iter().for_each(|last| *last += 1);
    end
}
