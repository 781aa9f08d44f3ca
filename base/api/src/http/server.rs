//! [`serve`]: accepts connections and answers their requests.

use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use http_body_util::Full;
use hyper::body::{Bytes, Incoming};
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::http::request::Parts;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::net::TcpListener;

use super::page::Page;
use super::places::Places;

/// Maximum number of connections. A further one replaces the oldest.
const CONNECTIONS_MAX: usize = 32;
/// Time for a client to send the head of a request, for each request on a connection.
const REQUEST_WITHIN: Duration = Duration::from_secs(5);
/// Maximum size of the head of a request. A scraper sends a few hundred bytes; this is the smallest value that hyper
/// accepts.
const REQUEST_BYTES_MAX: usize = 8 << 10;
/// Maximum lifetime of a connection.
const CONNECTION_MAX: Duration = Duration::from_secs(300);
/// Pause after a failed accept(2). Usually the process has run out of descriptors. That passes, and a busy loop would
/// not help.
const ACCEPT_AGAIN_AFTER: Duration = Duration::from_millis(100);
const METRICS_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// The state that a process reports. All methods are called often, and must limit their own duration.
pub trait Source: Send + Sync + 'static {
    /// Returns an error with the reason if a restart of the process would help.
    fn health(&self) -> impl Future<Output = Result<(), String>> + Send;
    /// Returns an error with the reason if the process is not ready yet.
    fn readiness(&self) -> impl Future<Output = Result<(), String>> + Send {
        self.health()
    }
    /// Returns the current metrics.
    fn metrics(&self) -> impl Future<Output = Page> + Send;
}

/// Listens on `address`; `[::]` stands for every address of the host, IPv4 and IPv6.
pub fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let listener = holdfast_wire_transport::listen(address)?;
    listener.set_nonblocking(true)?;
    TcpListener::from_std(listener)
}

/// Serves connections for the life of the process.
pub async fn serve<S: Source>(listener: TcpListener, source: Arc<S>) -> ! {
    let mut places = Places::new(CONNECTIONS_MAX);
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_AGAIN_AFTER).await;
            continue;
        };
        let source = Arc::clone(&source);
        let connection = tokio::spawn(async move {
            let service = service_fn(move |request: Request<Incoming>| {
                let source = Arc::clone(&source);
                // The body is ignored: a GET request has none.
                let (head, _) = request.into_parts();
                async move { Ok::<_, !>(answer(&head, &*source).await) }
            });
            let connection = http1::Builder::new()
                .timer(TokioTimer::new())
                .header_read_timeout(REQUEST_WITHIN)
                .max_buf_size(REQUEST_BYTES_MAX)
                .serve_connection(TokioIo::new(stream), service);
            // Malformed requests and early disconnects are not logged.
            let _ = tokio::time::timeout(CONNECTION_MAX, connection).await;
        });
        places.give(connection.abort_handle());
    }
}

async fn answer<S: Source>(head: &Parts, source: &S) -> Response<Full<Bytes>> {
    match (&head.method, head.uri.path()) {
        (&Method::GET, "/healthz") => verdict(source.health().await),
        (&Method::GET, "/readyz") => verdict(source.readiness().await),
        (&Method::GET, "/metrics") => {
            let mut response = plain(StatusCode::OK, source.metrics().await.text());
            response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(METRICS_TYPE));
            response
        }
        (&Method::GET, _) => plain(StatusCode::NOT_FOUND, "only /healthz, /readyz, /metrics are served\n".into()),
        _ => plain(StatusCode::METHOD_NOT_ALLOWED, "only GET is supported\n".into()),
    }
}

fn verdict(result: Result<(), String>) -> Response<Full<Bytes>> {
    match result {
        Ok(()) => plain(StatusCode::OK, "ok\n".into()),
        Err(reason) => plain(StatusCode::SERVICE_UNAVAILABLE, format!("{reason}\n")),
    }
}

fn plain(status: StatusCode, body: String) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::new(Bytes::from(body)));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
    response
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpStream;

    use super::*;

    /// Far more than the turns of the runtime that an answer takes.
    const TIME_LIMIT_STEPS: u32 = 100;

    struct Unhealthy;

    impl Source for Unhealthy {
        async fn health(&self) -> Result<(), String> {
            Err("it hangs".into())
        }

        async fn metrics(&self) -> Page {
            let mut page = Page::new();
            page.gauge("holdfast_up", "Whether it is up", [(Vec::new(), 1.0)]);
            page
        }
    }

    async fn ask(request: &str) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(serve(listener, Arc::new(Unhealthy)));
        let mut stream = TcpStream::connect(address).await.unwrap();
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.unwrap();
        answer
    }

    #[tokio::test]
    async fn idle_connections_do_not_delay_others() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(serve(listener, Arc::new(Unhealthy)));
        let mut silent = Vec::new();
        for _ in 0..4 * CONNECTIONS_MAX {
            silent.push(TcpStream::connect(address).await.unwrap());
        }
        let mut stream = TcpStream::connect(address).await.unwrap();
        stream.write_all(b"GET /healthz HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n").await.unwrap();
        let mut answer = String::new();
        // This is too early for any of the idle connections to have timed out. The server shares this thread, and a
        // stall of the thread uses up only one step.
        let time_limit = async {
            for _ in 0..TIME_LIMIT_STEPS {
                tokio::time::sleep(REQUEST_WITHIN / 2 / TIME_LIMIT_STEPS).await;
            }
        };
        tokio::select! {
            result = stream.read_to_string(&mut answer) => drop(result.unwrap()),
            () = time_limit => panic!("the request waits for idle connections"),
        }
        assert!(answer.contains("it hangs"), "{answer}");
    }

    #[tokio::test]
    async fn only_health_readiness_and_metrics_are_served() {
        for (asked, status, part) in [
            ("GET /healthz", "503", "it hangs"),
            ("GET /readyz", "503", "it hangs"),
            ("GET /metrics", "200", "# TYPE holdfast_up gauge"),
            ("GET /", "404", "served"),
            ("POST /healthz", "405", "GET"),
        ] {
            let answer = ask(&format!("{asked} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")).await;
            assert!(answer.starts_with(&format!("HTTP/1.1 {status}")) && answer.contains(part), "{asked}: {answer}");
        }
    }

    #[tokio::test]
    async fn an_invalid_request_is_answered_with_an_error() {
        assert!(ask("nonsense\r\n\r\n").await.starts_with("HTTP/1.1 400"));
    }
}
