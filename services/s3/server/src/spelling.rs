//! Spells the standard headers of responses as Amazon S3 does, since some clients compare their names exactly. All others stay
//! in lower case, since other clients take the names of metadata as they arrive.

use hyper::http::Extensions;
use hyper::server::conn::http1::Builder;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::sync::OnceCell;

const NAMES: [&str; 14] = [
    "Accept-Ranges",
    "Cache-Control",
    "Connection",
    "Content-Disposition",
    "Content-Encoding",
    "Content-Language",
    "Content-Length",
    "Content-Range",
    "Content-Type",
    "Date",
    "ETag",
    "Expires",
    "Last-Modified",
    "Location",
];

static SPELLING: OnceCell<Extensions> = OnceCell::const_new();

/// A response with these extensions has that spelling.
pub(crate) async fn standard_spelling() -> &'static Extensions {
    SPELLING.get_or_init(parse_example).await
}

/// hyper has no public type for a spelling, but passes on that of a message which it has parsed, as a proxy needs it.
async fn parse_example() -> Extensions {
    let example = format!("GET / HTTP/1.0\r\n{}\r\n", NAMES.map(|name| format!("{name}: 0\r\n")).concat());
    let extensions = Mutex::new(Extensions::new());
    let service = service_fn(|request: hyper::Request<_>| {
        *extensions.lock() = request.into_parts().0.extensions;
        std::future::ready(Ok::<_, !>(hyper::Response::new(String::new())))
    });
    let stream = TokioIo::new(tokio::io::join(std::io::Cursor::new(example), tokio::io::sink()));
    let serving = Builder::new().preserve_header_case(true).half_close(true).serve_connection(stream, service);
    serving.await.expect("the example is a valid request");
    extensions.into_inner()
}
