//! [`Page`]: one answer to `/metrics`, with the current values.

use std::sync::atomic::AtomicU64;

use prometheus_client::encoding::{EncodeMetric, MetricEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

/// Label names and values. Each name occurs once in a series.
pub type Labels = Vec<(&'static str, String)>;

/// A distribution of durations or amounts, for a histogram.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Distribution {
    /// Sum of all observed values.
    pub sum: f64,
    /// Upper bounds, each with the number of values above the previous bound. The last bound is infinite.
    pub buckets: Vec<(f64, u64)>,
}

/// Metric names follow the conventions of Prometheus: they begin with `holdfast_` and end with the unit. Leave out the
/// suffix `_total` of counters; it is added automatically.
#[derive(Default)]
pub struct Page {
    registry: Registry,
}

impl Page {
    pub fn new() -> Page {
        Page::default()
    }

    /// Adds a metric that can rise and fall. `help` is a sentence without a full stop, which is added automatically.
    pub fn gauge(&mut self, name: &str, help: &str, series: impl IntoIterator<Item = (Labels, f64)>) {
        let family = Family::<Labels, Gauge<f64, AtomicU64>>::default();
        for (labels, value) in series {
            family.get_or_create(&labels).set(value);
        }
        self.registry.register(name, help, family);
    }

    /// Adds a metric that only rises during the life of the process.
    pub fn counter(&mut self, name: &str, help: &str, series: impl IntoIterator<Item = (Labels, u64)>) {
        let family = Family::<Labels, Counter>::default();
        for (labels, value) in series {
            family.get_or_create(&labels).inc_by(value);
        }
        self.registry.register(name, help, family);
    }

    /// Adds a histogram.
    pub fn histogram(&mut self, name: &str, help: &str, series: impl IntoIterator<Item = (Labels, Distribution)>) {
        self.registry.register(name, help, Distributions(series.into_iter().collect()));
    }

    /// The page in the OpenMetrics text format.
    pub fn text(&self) -> String {
        let mut text = String::new();
        prometheus_client::encoding::text::encode(&mut text, &self.registry).expect("writing to a string cannot fail");
        text
    }
}

#[derive(Debug)]
struct Distributions(Vec<(Labels, Distribution)>);

impl EncodeMetric for Distributions {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> std::fmt::Result {
        for (labels, Distribution { sum, buckets }) in &self.0 {
            let count = buckets.iter().map(|(_, count)| count).sum();
            encoder.encode_family(labels)?.encode_histogram::<NoLabelSet>(*sum, count, buckets, None)?;
        }
        Ok(())
    }

    fn metric_type(&self) -> MetricType {
        MetricType::Histogram
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_has_the_format_that_prometheus_reads() {
        let mut page = Page::new();
        let labels = |volume: &str| vec![("volume", volume.to_owned())];
        page.gauge("holdfast_size_bytes", "Size of a volume", [(labels("a"), 4096.0), (labels("b\"\\"), 1.5)]);
        page.counter("holdfast_requests", "Requests taken", [(Vec::new(), 7)]);
        let took = Distribution { sum: 2.5, buckets: vec![(0.5, 3), (f64::INFINITY, 1)] };
        page.histogram("holdfast_took_seconds", "Time taken", [(labels("a"), took)]);
        let text = page.text();
        let lines: Vec<&str> = text.lines().collect();
        assert!(lines.contains(&"# HELP holdfast_size_bytes Size of a volume."), "{text}");
        assert!(lines.contains(&"# TYPE holdfast_size_bytes gauge"), "{text}");
        assert!(lines.contains(&"holdfast_size_bytes{volume=\"a\"} 4096.0"), "{text}");
        assert!(lines.contains(&"holdfast_size_bytes{volume=\"b\\\"\\\\\"} 1.5"), "{text}");
        assert!(lines.contains(&"# TYPE holdfast_requests counter"), "{text}");
        assert!(lines.contains(&"holdfast_requests_total 7"), "{text}");
        assert!(lines.contains(&"# TYPE holdfast_took_seconds histogram"), "{text}");
        assert!(lines.contains(&"holdfast_took_seconds_bucket{le=\"+Inf\",volume=\"a\"} 4"), "{text}");
        assert!(lines.contains(&"holdfast_took_seconds_count{volume=\"a\"} 4"), "{text}");
        assert_eq!(lines.last(), Some(&"# EOF"));
    }
}
