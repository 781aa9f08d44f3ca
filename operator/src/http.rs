//! `/healthz` and `/metrics`. A process is healthy while it serves, whether it leads or waits for the lease: a restart
//! would not repair failures elsewhere.

use std::sync::atomic::{AtomicU64, Ordering};

use holdfast_crds::Volume;
use holdfast_wire_api::http::{Labels, Page, Source};
use k8s_openapi::jiff::Timestamp;
use kube::runtime::reflector::Store;

use crate::context::{Context, cached};
use crate::metrics::{Metrics, backups, mirrors};
use crate::volume::health::{self, Health, STATES};

impl Source for Context {
    async fn health(&self) -> Result<(), String> {
        Ok(())
    }

    async fn metrics(&self) -> Page {
        let mut page = page(&self.metrics, self.volumes.get().map(Store::state).as_deref());
        backups::add(&mut page, &cached(&self.stores), &cached(&self.schedules), Timestamp::now());
        mirrors::add(&mut page, &cached(&self.mirrors), Timestamp::now());
        page
    }
}

fn page<V: AsRef<Volume>>(metrics: &Metrics, known: Option<&[V]>) -> Page {
    let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
    let labels = |name: &'static str, value: &str| -> Labels { vec![(name, value.to_owned())] };
    let mut page = Page::new();
    let build = [(labels("version", env!("CARGO_PKG_VERSION")), 1.0)];
    page.gauge("holdfast_operator_build_info", "Version of the operator; the value is always 1", build);
    let leading = f64::from(u8::from(read(&metrics.leading) > 0));
    let help = "Whether this operator is active; the others are on standby";
    page.gauge("holdfast_operator_leading", help, [(Labels::new(), leading)]);
    page.counter("holdfast_operator_reconciles", "Reconciles of objects, by kind", metrics.reconciles.series());
    let help = "Reconciles that failed and are retried, by kind";
    page.counter("holdfast_operator_reconcile_errors", help, metrics.errors.series());
    let enrolments = [
        (labels("result", "issued"), read(&metrics.enrolments)),
        (labels("result", "refused"), read(&metrics.enrolments_refused)),
    ];
    let help = "Requests of agents and storage nodes for certificates, by result";
    page.counter("holdfast_operator_enrolments", help, enrolments);
    let moves = [
        (labels("result", "moved"), read(&metrics.pods_moved)),
        (labels("result", "refused"), read(&metrics.pods_not_moved)),
    ];
    let help = "Pods with volumes on Kubernetes nodes that fell silent, by result";
    page.counter("holdfast_operator_failover_pods", help, moves);
    if let Some(known) = known {
        volumes(&mut page, known);
    }
    page
}

/// Health of each volume, from the status of its object. Only the leading operator reports it, so that each volume
/// appears once.
fn volumes<V: AsRef<Volume>>(page: &mut Page, volumes: &[V]) {
    let known: Vec<Health> = volumes.iter().filter_map(|volume| health::of(volume.as_ref())).collect();
    let states = known.iter().flat_map(|health| {
        STATES.iter().map(move |state| {
            let mut labels = health.labels.clone();
            labels.push(("state", state.to_lowercase()));
            (labels, f64::from(u8::from(health.state == *state)))
        })
    });
    page.gauge("holdfast_volume_health", "1 for the health of the volume, 0 for all other values", states);
    let each =
        |count: fn(&Health) -> u32| known.iter().map(move |health| (health.labels.clone(), f64::from(count(health))));
    page.gauge(
        "holdfast_volume_replicas_wanted",
        "Desired number of replicas of the volume",
        each(|health| health.desired),
    );
    page.gauge(
        "holdfast_volume_replicas_healthy",
        "Replicas of the volume that are up to date",
        each(|health| health.healthy),
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    const VOLUME: &str = "
apiVersion: holdfast.dev/v1alpha1
kind: Volume
metadata: {name: data}
spec: {clusterRef: {namespace: storage, name: main}, size: 1Gi}
status: {volumeId: 7a, health: Healthy, readyReplicas: 3/3}
";

    #[test]
    fn the_reference_describes_every_metric() {
        let volume: Volume = serde_saphyr::from_str(VOLUME).unwrap();
        let metrics = Metrics::default();
        metrics.reconciles.add("Volume", 1);
        metrics.errors.add("Volume", 1);
        let text = page(&metrics, Some(&[Box::new(volume)])).text();
        let metrics = holdfast_testkit_released::reference::metrics(&text, include_str!("http.rs"));
        holdfast_testkit_released::reference::check("metrics.md", "operator", &metrics);
    }
}
