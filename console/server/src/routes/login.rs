//! Logging in and out.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::State;
use axum::http::header::SET_COOKIE;
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse as _, Redirect, Response};
use maud::html;
use tokio::time::timeout;

use super::{read_form, respond};
use crate::console::{Console, PLATFORM_WITHIN};
use crate::guard;
use crate::html::layout::{Frame, Page};
use crate::html::parts::{icon, sentence};
use crate::severity::Severity;
use crate::viewer::Denial;

pub async fn open(State(console): State<Arc<Console>>) -> Response {
    (StatusCode::OK, page(&console, "/", None)).into_response()
}

pub async fn submit(State(console): State<Arc<Console>>, headers: HeaderMap, body: Body) -> Result<Response, Response> {
    let form = read_form(body).await?;
    let next = Some(form.get("next")).filter(|next| is_own_path(next)).unwrap_or("/");
    let token = form.get("token");
    let token =
        token.split_once(' ').filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer")).map_or(token, |it| it.1);
    // A terminal may have broken it into lines.
    let token: String = token.split_whitespace().collect();
    match timeout(PLATFORM_WITHIN, console.platform.log_in(&token)).await {
        Ok(Ok(session)) => Ok(([(SET_COOKIE, guard::cookie(&headers, &session))], Redirect::to(next)).into_response()),
        Ok(Err(Denial::Unknown(why) | Denial::Unchecked(why))) => Err(page(&console, next, Some(&why))),
        Err(_) => Err(page(&console, next, Some("the API server did not answer within ten seconds"))),
    }
}

pub async fn end(State(console): State<Arc<Console>>, headers: HeaderMap) -> Response {
    console.platform.log_out(guard::session(&headers).unwrap_or_default());
    ([(SET_COOKIE, guard::cookie(&headers, ""))], Redirect::to("/login")).into_response()
}

/// `next`: the address to go on with.
pub fn page(console: &Console, next: &str, failure: Option<&str>) -> Response {
    let is_kubernetes = console.platform.is_kubernetes();
    let body = html! {
        h1 { "Log in" }
        @if let Some(failure) = failure {
            div.banner.critical role="alert" { (icon(Severity::Critical)) p { (sentence(failure)) } }
        }
        form.card.form id="login" method="post" action="/login" {
            input type="hidden" name="next" value=(next);
            div.field {
                label for="token" { @if is_kubernetes { "Token" } @else { "Secret" } }
                input id="token" name="token" type="password" autocomplete="off" aria-describedby="hint" autofocus;
                p.muted id="hint" {
                    @if is_kubernetes {
                        "A token that the API server of Kubernetes accepts, such as that of " code { "kubectl create token ACCOUNT" }
                        ". You see and do what it allows."
                    } @else {
                        "Open the whole address that " code { "holdfast ui" } " has printed, or paste its secret here."
                    }
                }
            }
            div.actions { button.primary { "Log in" } }
        }
    };
    respond(StatusCode::UNAUTHORIZED, &Page { title: "Log in".to_owned(), section: "", body }, &Frame::default())
}

/// Whether a browser stays at the console with this address.
fn is_own_path(address: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_graphic() && byte != b'\\';
    address.starts_with('/') && !address.starts_with("//") && address.bytes().all(is_plain)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_login_leads_to_no_other_site() {
        assert!(is_own_path("/volumes?q=a+b"));
        assert!(
            !["", "//example.com", "/\\example.com", "/\t/example.com", "https://example.com"]
                .into_iter()
                .any(is_own_path)
        );
    }
}
