//! [`serve`]: accepts connections, and passes their requests through the guard to the routes.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::http::header::SET_COOKIE;
use axum::http::{HeaderValue, Request, StatusCode};
use axum::response::{IntoResponse as _, Response};
use holdfast_wire_api::http::Places;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::net::TcpListener;
use tower::ServiceExt as _;

use crate::console::Console;
use crate::platform::Platform;
use crate::query::Query;
use crate::routes::Session;
use crate::{collector, guard, routes};

/// An open page keeps one or two. A further one replaces the oldest, whose page connects again.
const CONNECTIONS_MAX: usize = 512;
/// For the head of a request, and between two requests.
const REQUEST_WITHIN: Duration = Duration::from_secs(30);
/// The head of a request, with the cookies of other programs on the same host.
const HEAD_BYTES_MAX: usize = 32 << 10;
const ACCEPT_AGAIN_AFTER: Duration = Duration::from_millis(100);

/// Serves the console for the life of the process. Without Kubernetes, `listener` has to be on loopback.
pub async fn serve(listener: TcpListener, platform: Arc<dyn Platform>) -> ! {
    let console = Arc::new(Console::new(platform));
    tokio::select! {
        never = collector::run(Arc::clone(&console)) => never,
        never = accept(listener, console) => never,
    }
}

async fn accept(listener: TcpListener, console: Arc<Console>) -> ! {
    let (router, mut places) = (routes::router(Arc::clone(&console)), Places::new(CONNECTIONS_MAX));
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_AGAIN_AFTER).await;
            continue;
        };
        // Without it a response is only slower.
        let _ = stream.set_nodelay(true);
        let (router, console) = (router.clone(), Arc::clone(&console));
        let service = service_fn(move |request| answer(Arc::clone(&console), router.clone(), request));
        let connection = http1::Builder::new()
            .timer(TokioTimer::new())
            .header_read_timeout(REQUEST_WITHIN)
            .max_buf_size(HEAD_BYTES_MAX)
            .serve_connection(TokioIo::new(stream), service);
        places.give(tokio::spawn(connection).abort_handle());
    }
}

async fn answer(console: Arc<Console>, router: Router, request: Request<Incoming>) -> Result<Response, !> {
    let is_local = !console.platform.is_kubernetes();
    let mut response = match guard::check(request.method(), request.headers(), is_local) {
        Ok(()) => route(&console, router, request.map(Body::new)).await?,
        Err(why) => (StatusCode::FORBIDDEN, why).into_response(),
    };
    guard::protect(response.headers_mut());
    Ok(response)
}

/// Without Kubernetes, any address may have the secret, which is then exchanged for the cookie.
async fn route(console: &Console, router: Router, mut request: Request<Body>) -> Result<Response, !> {
    let query = Query::parse(request.uri().query().unwrap_or_default().as_bytes());
    let new_session = match query.raw("secret").filter(|_| !console.platform.is_kubernetes()) {
        Some(secret) => console.platform.log_in(secret).await.ok(),
        None => None,
    };
    let cookie = new_session.as_ref().map(|session| guard::cookie(request.headers(), session));
    let session = new_session.or_else(|| guard::session(request.headers()).map(str::to_owned));
    request.extensions_mut().insert(Session(session.unwrap_or_default()));
    let mut response = router.oneshot(request).await?;
    response.headers_mut().extend(cookie.and_then(|it| HeaderValue::try_from(it).ok()).map(|it| (SET_COOKIE, it)));
    Ok(response)
}
