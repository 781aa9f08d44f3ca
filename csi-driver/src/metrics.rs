//! The driver's metrics.

use std::collections::BTreeMap;
use std::time::Duration;

use holdfast_wire_api::http::{Distribution, Labels, Page, Source};
use parking_lot::Mutex;
use tonic::Code;

/// Upper bounds of the buckets in seconds: from an answer out of memory to the longest timeout of a sidecar.
const BOUNDS: [f64; 11] = [0.005, 0.025, 0.1, 0.5, 1.0, 2.5, 5.0, 15.0, 60.0, 300.0, f64::INFINITY];

/// Counters of one process, at most one per method and gRPC code.
#[derive(Default)]
pub struct Metrics {
    calls: Mutex<BTreeMap<(&'static str, &'static str), Distribution>>,
}

impl Metrics {
    pub fn on_call(&self, method: &'static str, code: Code, took: Duration) {
        let mut calls = self.calls.lock();
        let none = || Distribution { sum: 0.0, buckets: BOUNDS.map(|bound| (bound, 0)).into() };
        let calls = calls.entry((method, code_name(code))).or_insert_with(none);
        let seconds = took.as_secs_f64();
        calls.sum += seconds;
        let bucket = calls.buckets.iter_mut().find(|(bound, _)| seconds <= *bound);
        bucket.expect("the last bound is infinite").1 += 1;
    }
}

impl Source for Metrics {
    /// Healthy as long as this process answers. The health of the agent and the cluster is not included, since a
    /// restart of this process would not repair them.
    async fn health(&self) -> Result<(), String> {
        Ok(())
    }

    async fn metrics(&self) -> Page {
        let mut page = Page::new();
        let build = vec![("version", env!("CARGO_PKG_VERSION").to_owned())];
        page.gauge("holdfast_csi_build_info", "Version of the CSI driver; the value is always 1", [(build, 1.0)]);
        let stuck = [(Labels::new(), holdfast_host::command::stuck() as f64)];
        page.gauge(
            "holdfast_csi_stuck_commands",
            "Commands such as mkfs that were killed after a timeout, but hang in the kernel",
            stuck,
        );
        let calls = self.calls.lock();
        let calls = calls.iter().map(|((method, code), calls)| {
            (vec![("method", (*method).to_owned()), ("code", (*code).to_owned())], calls.clone())
        });
        let help = "Duration of CSI calls, by method and gRPC status";
        page.histogram("holdfast_csi_rpc_duration_seconds", help, calls);
        page
    }
}

fn code_name(code: Code) -> &'static str {
    match code {
        Code::Ok => "OK",
        Code::Cancelled => "CANCELLED",
        Code::Unknown => "UNKNOWN",
        Code::InvalidArgument => "INVALID_ARGUMENT",
        Code::DeadlineExceeded => "DEADLINE_EXCEEDED",
        Code::NotFound => "NOT_FOUND",
        Code::AlreadyExists => "ALREADY_EXISTS",
        Code::PermissionDenied => "PERMISSION_DENIED",
        Code::ResourceExhausted => "RESOURCE_EXHAUSTED",
        Code::FailedPrecondition => "FAILED_PRECONDITION",
        Code::Aborted => "ABORTED",
        Code::OutOfRange => "OUT_OF_RANGE",
        Code::Unimplemented => "UNIMPLEMENTED",
        Code::Internal => "INTERNAL",
        Code::Unavailable => "UNAVAILABLE",
        Code::DataLoss => "DATA_LOSS",
        Code::Unauthenticated => "UNAUTHENTICATED",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn calls_are_counted_by_method_and_code() {
        let metrics = Metrics::default();
        metrics.on_call("NodeStageVolume", Code::Ok, Duration::from_millis(100));
        metrics.on_call("NodeStageVolume", Code::Ok, Duration::from_secs(1000));
        metrics.on_call("NodeStageVolume", Code::Aborted, Duration::ZERO);
        let text = metrics.metrics().await.text();
        let line =
            |le: &str| format!("rpc_duration_seconds_bucket{{le=\"{le}\",method=\"NodeStageVolume\",code=\"OK\"}} ");
        assert!(text.contains(&(line("0.025") + "0")) && text.contains(&(line("0.1") + "1")), "{text}");
        assert!(text.contains(&(line("300.0") + "1")) && text.contains(&(line("+Inf") + "2")), "{text}");
        assert!(text.contains("code=\"ABORTED\"} 1"), "{text}");
    }

    #[tokio::test]
    async fn the_reference_describes_every_metric() {
        let metrics = Metrics::default();
        metrics.on_call("NodeStageVolume", Code::Ok, Duration::ZERO);
        let text = metrics.metrics().await.text();
        let metrics = holdfast_testkit_released::reference::metrics(&text, include_str!("metrics.rs"));
        holdfast_testkit_released::reference::check("metrics.md", "CSI driver", &metrics);
    }
}
