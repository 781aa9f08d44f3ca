//! CORS: the rules of a bucket, preflights, and the headers of all other responses, errors included.

use holdfast_s3_data::Client;
use holdfast_s3_engine::access::Caller;
use holdfast_s3_engine::settings::{Configuration, ConfigurationKind, CorsRule, GetConfiguration};
use holdfast_s3_engine::{Code, Result};
use hyper::http::request::Parts;

use crate::request::Request;
use crate::response::{Answer, Response};
use crate::text;
use crate::xml::Element;

const RULES_MAX: usize = 100;
/// Of each kind in a rule, and of the headers in a preflight.
const NAMES_MAX: usize = 100;
const METHODS: [&str; 5] = ["GET", "HEAD", "PUT", "POST", "DELETE"];
const VARY: &str = "Origin, Access-Control-Request-Headers, Access-Control-Request-Method";

pub async fn get(request: &mut Request<'_>) -> Answer {
    let Some(Configuration::Cors(rules)) = request.configuration(ConfigurationKind::Cors).await? else {
        return Err(Code::NoSuchCORSConfiguration.with("the bucket has no rules for CORS").into());
    };
    Ok(Response::xml("CORSConfiguration", |xml| {
        for rule in &rules {
            xml.nested("CORSRule", |xml| {
                xml.maybe("ID", rule.id.as_ref())
                    .each("AllowedOrigin", &rule.origins)
                    .each("AllowedMethod", &rule.methods);
                xml.each("AllowedHeader", &rule.headers).each("ExposeHeader", &rule.exposed_headers);
                xml.maybe("MaxAgeSeconds", rule.max_age_seconds);
            });
        }
    }))
}

pub async fn put(request: &mut Request<'_>) -> Answer {
    let rules: Vec<_> =
        request.xml().await?.only(&["CORSRule"])?.all("CORSRule").map(parse_rule).collect::<Result<_>>()?;
    Code::MalformedXML.unless((1..=RULES_MAX).contains(&rules.len()), "a bucket has 1 to 100 rules for CORS")?;
    request.configure(ConfigurationKind::Cors, Some(Configuration::Cors(rules))).await
}

pub async fn delete(request: &mut Request<'_>) -> Answer {
    request.configure(ConfigurationKind::Cors, None).await
}

pub async fn preflight(client: &Client, bucket: &str, head: &Parts) -> Answer {
    let asked = header(head, "origin").zip(header(head, "access-control-request-method"));
    let (origin, method) =
        asked.ok_or_else(|| Code::InvalidRequest.with("a preflight names an origin and a method"))?;
    let headers = header(head, "access-control-request-headers");
    Code::InvalidRequest
        .unless(headers.unwrap_or_default().split(',').count() <= NAMES_MAX, "a preflight names at most 100 headers")?;
    let rule = find_rule(client, bucket, origin, method, headers.unwrap_or_default()).await?;
    let rule = rule.ok_or_else(|| Code::AccessDenied.with("no rule of the bucket for CORS allows this request"))?;
    Ok(allowing(Response::ok(), &rule, origin).maybe("access-control-allow-headers", headers))
}

pub async fn with_headers(client: &Client, bucket: &str, head: &Parts, response: Response) -> Response {
    let Some(origin) = header(head, "origin").filter(|_| !bucket.is_empty()) else { return response };
    match find_rule(client, bucket, origin, head.method.as_str(), "").await {
        Ok(Some(rule)) => allowing(response, &rule, origin),
        _ => response.header("vary", VARY),
    }
}

fn parse_rule(rule: &Element) -> Result<CorsRule> {
    rule.only(&["ID", "AllowedOrigin", "AllowedMethod", "AllowedHeader", "ExposeHeader", "MaxAgeSeconds"])?;
    let texts = |name| rule.all(name).map(|element| element.text.trim().to_owned()).collect::<Vec<_>>();
    let [origins, methods, headers, exposed_headers] =
        ["AllowedOrigin", "AllowedMethod", "AllowedHeader", "ExposeHeader"].map(texts);
    Code::MalformedXML
        .unless(!origins.is_empty() && !methods.is_empty(), "a rule for CORS has an origin and a method")?;
    let are_few = [&origins, &methods, &headers, &exposed_headers].iter().all(|names| names.len() <= NAMES_MAX);
    Code::InvalidRequest.unless(are_few, "a rule for CORS has at most 100 origins, and 100 headers of each kind")?;
    let are_known = methods.iter().all(|method| METHODS.contains(&method.as_str()));
    Code::InvalidRequest.unless(are_known, "the methods of a rule are GET, HEAD, PUT, POST and DELETE")?;
    let are_patterns = origins.iter().chain(&headers).all(|pattern| pattern.matches('*').count() <= 1);
    Code::InvalidRequest.unless(are_patterns, "an origin or a header has at most one *")?;
    let (id, max_age_seconds) = (rule.text_of("ID")?, rule.value("MaxAgeSeconds", text::number)?);
    Ok(CorsRule { id, origins, methods, headers, exposed_headers, max_age_seconds })
}

async fn find_rule(
    client: &Client,
    bucket: &str,
    origin: &str,
    method: &str,
    headers: &str,
) -> Result<Option<CorsRule>> {
    let get = GetConfiguration { bucket: bucket.to_owned(), kind: ConfigurationKind::Cors };
    let Some(Configuration::Cors(rules)) = client.ask(&Caller::Server, get).await? else { return Ok(None) };
    let headers = headers.split(',').map(str::trim).filter(|name| !name.is_empty());
    Ok(rules.into_iter().find(|rule| {
        fits(&rule.origins, origin)
            && rule.methods.iter().any(|it| it == method)
            && headers.clone().all(|name| fits(&rule.headers, name))
    }))
}

fn fits(patterns: &[String], text: &str) -> bool {
    let text = text.to_ascii_lowercase();
    patterns.iter().map(|pattern| pattern.to_ascii_lowercase()).any(|pattern| match pattern.split_once('*') {
        Some((start, end)) => text.strip_prefix(start).is_some_and(|rest| rest.ends_with(end)),
        None => pattern == text,
    })
}

fn allowing(response: Response, rule: &CorsRule, origin: &str) -> Response {
    let is_for_all = rule.origins.iter().any(|allowed| allowed == "*");
    response
        .header("access-control-allow-origin", if is_for_all { "*" } else { origin })
        .maybe("access-control-allow-credentials", (!is_for_all).then_some(true))
        .header("access-control-allow-methods", rule.methods.join(", "))
        .maybe("access-control-expose-headers", Some(rule.exposed_headers.join(", ")).filter(|names| !names.is_empty()))
        .maybe("access-control-max-age", rule.max_age_seconds)
        .header("vary", VARY)
}

fn header<'a>(head: &'a Parts, name: &str) -> Option<&'a str> {
    head.headers.get(name)?.to_str().ok()
}
