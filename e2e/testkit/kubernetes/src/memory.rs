//! gRPC over connections in memory.

use std::io;

use futures::StreamExt as _;
use hyper_util::rt::TokioIo;
use tonic::codegen::http::Uri;
use tonic::transport::server::Router;
use tonic::transport::{Channel, Endpoint};

/// Size of the buffers of a connection.
const BUFFER_BYTES: usize = 1 << 16;

/// Each connection gets a server of its own.
pub fn channel(server: impl Fn() -> Router + Send + 'static) -> Channel {
    let connect = move |_: Uri| {
        let (ours, theirs) = tokio::io::duplex(BUFFER_BYTES);
        let incoming = futures::stream::iter([Ok::<_, io::Error>(theirs)]).chain(futures::stream::pending());
        tokio::spawn(server().serve_with_incoming(incoming));
        std::future::ready(Ok::<_, io::Error>(TokioIo::new(ours)))
    };
    Endpoint::from_static("http://memory").connect_with_connector_lazy(tower::service_fn(connect))
}
