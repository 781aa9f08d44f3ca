//! The metrics `holdfast_service_*`.

use holdfast_service_names::Kind;
use holdfast_wire_api::http::{Labels, Page};

use crate::requests::Counts;

/// What one server knows of one service.
pub struct Sample {
    /// As in the command line.
    pub name: String,
    /// Whether this server holds its first volume.
    pub is_held: bool,
    /// `None`: it is not held, or has not answered.
    pub fill: Option<Fill>,
    pub requests: Counts,
}

#[derive(Clone, Copy, Default)]
pub struct Fill {
    pub size_bytes: u64,
    pub used_bytes: u64,
    /// The figure by which `explain`, the conditions and the console judge too.
    pub used_percent: u8,
    /// It refuses clients for another cause than its size.
    pub is_refusing: bool,
}

pub fn add_services(page: &mut Page, kind: Kind, samples: &[Sample]) {
    let labels = |sample: &Sample| -> Labels { vec![("kind", kind.command().into()), ("name", sample.name.clone())] };
    let each =
        |value: fn(Fill) -> f64| samples.iter().filter_map(move |sample| Some((labels(sample), value(sample.fill?))));
    page.gauge(
        "holdfast_service_size_bytes",
        "Space that the clients of a service can use",
        each(|fill| fill.size_bytes as f64),
    );
    page.gauge(
        "holdfast_service_used_bytes",
        "Space of a service that is not free",
        each(|fill| fill.used_bytes as f64),
    );
    page.gauge(
        "holdfast_service_fill_ratio",
        "How full a service is, or its index if that is fuller; at 1 it refuses what needs space",
        each(|fill| f64::from(fill.used_percent) / 100.0),
    );
    let refusing = samples.iter().filter(|sample| sample.is_held).map(|sample| {
        let is_refusing = sample.fill.is_none_or(|fill| fill.is_refusing || fill.used_percent == 100);
        (labels(sample), f64::from(u8::from(is_refusing)))
    });
    page.gauge(
        "holdfast_service_refusing",
        "Whether a service is full, awaits an import, lacks a volume, or has not answered its server within 2 s",
        refusing,
    );

    let mut requests = Vec::new();
    let mut durations = Vec::new();
    for sample in samples {
        for (method, counts) in &sample.requests.0 {
            let mut labels = labels(sample);
            labels.push(("method", method.to_string()));
            for (code, count) in &counts.by_code {
                requests.push(([&labels[..], &[("code", code.to_string())]].concat(), *count));
            }
            durations.push((labels, counts.durations()));
        }
    }
    page.counter(
        "holdfast_service_requests",
        "Requests of clients; the code is OK, Unanswered, or an error of their protocol",
        requests,
    );
    page.histogram(
        "holdfast_service_request_duration_seconds",
        "Time from the arrival of a request until its answer begins",
        durations,
    );
}

#[cfg(test)]
mod tests {
    use holdfast_testkit_released::reference;

    use super::*;
    use crate::Requests;

    fn text_with(fill: Option<Fill>) -> String {
        let requests = Requests::default();
        for error in [None, None, Some(std::io::ErrorKind::NotFound)] {
            requests.begin("Get").end(error);
        }
        drop(requests.begin("Get"));
        let mut page = Page::new();
        add_services(
            &mut page,
            Kind::S3Store,
            &[Sample { name: "a".into(), is_held: true, fill, requests: requests.counts() }],
        );
        page.text()
    }

    #[test]
    fn requests_are_counted_by_their_codes_and_a_silent_service_is_refusing() {
        let text = text_with(None);
        for end in ["\"OK\"} 2", "\"NotFound\"} 1", "\"Unanswered\"} 1", "\"Get\"} 4", "\"a\"} 1.0"] {
            assert!(text.lines().any(|line| line.ends_with(end)), "{end}: {text}");
        }
    }

    #[test]
    fn the_reference_describes_every_metric() {
        let text = text_with(Some(Fill::default()));
        reference::check("metrics.md", "all services", &reference::metrics(&text, include_str!("page.rs")));
    }
}
