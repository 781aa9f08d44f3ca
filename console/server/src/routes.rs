//! The addresses of the console, and [`Visit`], without which no handler gets at the state.

mod actions;
mod login;
mod views;

use std::sync::Arc;

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::extract::{FromRequestParts, Path};
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::http::request::Parts;
use axum::response::{Html, IntoResponse as _, Response};
use axum::routing::{get, post};
use tokio::time::timeout;

use self::views::{View, show};
use crate::console::{Console, PLATFORM_WITHIN};
use crate::guard;
use crate::html::layout::{self, Frame, Page};
use crate::pools::POOLS;
use crate::query::Query;
use crate::viewer::{Denial, Viewer};

/// A token with many groups has some kilobytes.
const FORM_BYTES_MAX: usize = 64 << 10;

/// The value of the cookie; empty if there is none.
#[derive(Clone)]
pub struct Session(pub String);

/// A request of a viewer whose credential is valid.
struct Visit {
    console: Arc<Console>,
    viewer: Viewer,
    path: String,
    query: Query,
    /// The version of the page that the browser has, if it asks for the next one.
    seen: Option<String>,
}

pub fn router(console: Arc<Console>) -> Router {
    let asset = |kind: &'static str, text: &'static str| get(move || async move { ([(CONTENT_TYPE, kind)], text) });
    POOLS
        .iter()
        .fold(Router::new(), |router, pool| {
            router.route(pool.address, get(move |visit| show(visit, View::Services(pool))))
        })
        .route("/", get(|visit| show(visit, View::Overview)))
        .route("/volumes", get(|visit| show(visit, View::Volumes)))
        .route("/volumes/{name}", get(|visit, Path(name)| show(visit, View::Volume(name))))
        .route("/nodes", get(|visit| show(visit, View::Nodes)))
        .route("/nodes/{name}", get(|visit, Path(name)| show(visit, View::Node(name))))
        .route("/mirrors", get(|visit| show(visit, View::Mirrors)))
        .route("/backups", get(|visit| show(visit, View::Backups)))
        .route("/export/{file}", get(views::export))
        .route("/actions/{kind}", get(actions::open).post(actions::submit))
        .route("/login", get(login::open).post(login::submit))
        .route("/logout", post(login::end))
        .route("/healthz", get(|| async { "ok\n" }))
        .route("/assets/console.css", asset("text/css; charset=utf-8", include_str!("../assets/console.css")))
        .route("/assets/console.js", asset("text/javascript; charset=utf-8", include_str!("../assets/console.js")))
        .route("/assets/icon.svg", asset("image/svg+xml", include_str!("../assets/icon.svg")))
        .fallback(|visit| show(visit, View::Unknown))
        .with_state(console)
}

impl FromRequestParts<Arc<Console>> for Visit {
    type Rejection = Response;

    async fn from_request_parts(parts: &mut Parts, console: &Arc<Console>) -> Result<Visit, Response> {
        let session = parts.extensions.get::<Session>().map_or("", |session| &session.0);
        let query = Query::parse(parts.uri.query().unwrap_or_default().as_bytes()).with("secret", "");
        let path = parts.uri.path().to_owned();
        let viewer = console.viewer(session).await.map_err(|denial| match denial {
            Denial::Unknown(why) => login::page(console, &query.address(&path), (!session.is_empty()).then_some(&*why)),
            Denial::Unchecked(why) => {
                let page = layout::message("Your rights cannot be checked", &why);
                respond(StatusCode::SERVICE_UNAVAILABLE, &page, &Frame { is_live: true, ..Frame::default() })
            }
        })?;
        let seen = guard::header(&parts.headers, "holdfast-seen").map(str::to_owned);
        Ok(Visit { console: Arc::clone(console), viewer, path, query, seen })
    }
}

impl Visit {
    /// A page that does not change by itself.
    fn respond(&self, status: StatusCode, page: &Page) -> Response {
        respond(status, page, &Frame { viewer: Some(&self.viewer), ..Frame::default() })
    }
}

fn respond(status: StatusCode, page: &Page, frame: &Frame<'_>) -> Response {
    (status, Html(layout::render(page, frame))).into_response()
}

async fn read_form(body: Body) -> Result<Query, Response> {
    match timeout(PLATFORM_WITHIN, to_bytes(body, FORM_BYTES_MAX)).await {
        Ok(Ok(bytes)) => Ok(Query::parse(&bytes)),
        Ok(Err(_)) => Err((StatusCode::PAYLOAD_TOO_LARGE, "A form has at most 64 KiB.").into_response()),
        Err(_) => Err((StatusCode::REQUEST_TIMEOUT, "The form did not arrive within ten seconds.").into_response()),
    }
}
