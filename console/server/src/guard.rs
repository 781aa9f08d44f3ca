//! What every request passes before a handler, and what every response gets. No I/O.

use axum::http::header::{COOKIE, HOST, ORIGIN};
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method};
use cookie::{Cookie, SameSite};

/// A page loads nothing from another origin, runs no script or style that is in its text, and is in no frame.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
                      form-action 'self'; base-uri 'none'; frame-ancestors 'none'";
const HEADERS: [(&str, &str); 6] = [
    ("content-security-policy", POLICY),
    ("x-content-type-options", "nosniff"),
    // With `no-referrer`, a browser would not send `Origin` with a form either.
    ("referrer-policy", "same-origin"),
    ("cross-origin-opener-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
    ("cache-control", "no-store"),
];

/// `is_local`: the console listens on loopback, so another name in `Host` is a site that has pointed its name there.
pub fn check(method: &Method, headers: &HeaderMap, is_local: bool) -> Result<(), &'static str> {
    let host = header(headers, HOST.as_str()).ok_or("The request has no Host.")?;
    if is_local && !["127.0.0.1", "localhost", "[::1]"].iter().any(|name| split_port(host).0.eq_ignore_ascii_case(name))
    {
        return Err("The console answers only at 127.0.0.1 and localhost.");
    }
    let is_own = match (header(headers, "sec-fetch-site"), header(headers, ORIGIN.as_str())) {
        (Some(site), _) => matches!(site, "same-origin" | "none"),
        // Browsers send the header above only to HTTPS and to loopback.
        (None, Some(origin)) => {
            origin.split_once("://").is_some_and(|(_, authority)| authority.eq_ignore_ascii_case(host))
        }
        (None, None) => true,
    };
    let follows_link = method == Method::GET && header(headers, "sec-fetch-dest") == Some("document");
    if is_own || follows_link { Ok(()) } else { Err("The console accepts no requests from other sites.") }
}

pub fn protect(headers: &mut HeaderMap) {
    headers.extend(HEADERS.map(|(name, value)| (HeaderName::from_static(name), HeaderValue::from_static(value))));
}

/// The value of the request's cookie.
pub fn session(headers: &HeaderMap) -> Option<&str> {
    let name = cookie_name(headers);
    let lines = headers.get_all(COOKIE).iter().filter_map(|value| value.to_str().ok());
    lines.flat_map(Cookie::split_parse).flatten().find(|cookie| cookie.name() == name)?.value_raw()
}

/// The value of `Set-Cookie` in the response to a request with these headers. An empty session removes the cookie.
pub fn cookie(headers: &HeaderMap, session: &str) -> String {
    let is_secure = header(headers, "x-forwarded-proto") == Some("https")
        || header(headers, ORIGIN.as_str()).is_some_and(|origin| origin.starts_with("https://"));
    let mut cookie = Cookie::build((cookie_name(headers), session))
        .path("/")
        .http_only(true)
        .same_site(SameSite::Lax)
        .secure(is_secure)
        .build();
    if session.is_empty() {
        cookie.make_removal();
    }
    cookie.to_string()
}

pub fn header<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
}

/// Browsers keep cookies by host, and two consoles on one host differ only in their ports.
fn cookie_name(headers: &HeaderMap) -> String {
    format!("holdfast-{}", split_port(header(headers, HOST.as_str()).unwrap_or_default()).1)
}

fn split_port(host: &str) -> (&str, u16) {
    host.rsplit_once(':').and_then(|(name, port)| Some((name, port.parse().ok()?))).unwrap_or((host, 0))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn passes(method: Method, is_local: bool, headers: &[(&'static str, &'static str)]) -> bool {
        let headers =
            headers.iter().map(|(name, value)| (HeaderName::from_static(name), HeaderValue::from_static(value)));
        check(&method, &headers.collect(), is_local).is_ok()
    }

    #[test]
    fn on_loopback_only_its_names_are_answered() {
        for (host, is_answered) in
            [("127.0.0.1:1", true), ("LocalHost", true), ("[::1]:1", true), ("localhost.example:1", false), ("", false)]
        {
            assert_eq!(passes(Method::GET, true, &[("host", host)]), is_answered, "{host}");
        }
    }

    #[test]
    fn another_site_can_only_link_to_a_page() {
        let (host, document) = (("host", "console.example"), ("sec-fetch-dest", "document"));
        assert!(passes(Method::GET, false, &[host, ("sec-fetch-site", "cross-site"), document]));
        assert!(passes(Method::POST, false, &[host, ("origin", "http://console.example")]));
        assert!(!passes(Method::GET, false, &[host, ("sec-fetch-site", "same-site"), ("sec-fetch-dest", "empty")]));
        assert!(!passes(Method::POST, false, &[host, ("sec-fetch-site", "same-site"), document]));
        assert!(!passes(Method::POST, false, &[host, ("origin", "http://console.example:8080")]));
        assert!(!passes(Method::POST, false, &[host, ("origin", "null")]));
    }
}
