//! Metrics of mirrors, from the status of the objects. Only the leading operator has them.

use std::sync::Arc;

use holdfast_crds::names::condition;
use holdfast_crds::{MirrorStanding, VolumeMirror, VolumeMirrorStatus, quantity};
use holdfast_wire_api::http::{Labels, Page};
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt as _;

use crate::kind::Kind as _;
use crate::mirror::plan;

pub fn add(page: &mut Page, mirrors: &[Arc<VolumeMirror>], now: Timestamp) {
    let flag = |is: bool| Some(f64::from(u8::from(is)));
    let of_mirrors = |value: &dyn Fn(&VolumeMirror, &VolumeMirrorStatus) -> Option<f64>| -> Vec<(Labels, f64)> {
        let name = |mirror: &VolumeMirror| format!("{}/{}", mirror.namespace().unwrap_or_default(), mirror.name_any());
        let sample =
            |mirror: &Arc<VolumeMirror>| Some((vec![("mirror", name(mirror))], value(mirror, &mirror.last_status())?));
        mirrors.iter().filter_map(sample).collect()
    };
    let help = "Age of the last point that this site has received or committed; without one, age of the VolumeMirror";
    let lag = of_mirrors(&|mirror, status| Some(plan::lag(mirror, status, now)?.as_secs_f64().max(0.0)));
    page.gauge("holdfast_mirror_lag_seconds", help, lag);
    let interval =
        of_mirrors(&|mirror, _| Some(plan::interval(mirror).unwrap_or(plan::INTERVAL_DEFAULT).as_secs_f64()));
    page.gauge("holdfast_mirror_interval_seconds", "Time between two points, as configured", interval);
    let size = of_mirrors(&|_, status| Some(quantity::bytes(status.point_size.as_ref()?).ok()? as f64));
    page.gauge("holdfast_mirror_point_bytes", "Bytes that the primary has sent to the store for its last point", size);
    let is_primary = of_mirrors(&|_, status| flag(status.role == Some(MirrorStanding::Primary)));
    page.gauge("holdfast_mirror_primary", "Whether pods can use the members at this site", is_primary);
    let has_diverged =
        of_mirrors(&|_, status| flag(condition::holding(&status.conditions, condition::DIVERGED).is_some()));
    let help = "Whether this site has writes that the primary lacks, and does not follow it";
    page.gauge("holdfast_mirror_diverged", help, has_diverged);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lag_grows_without_a_reconcile_and_the_reference_describes_every_metric() {
        let mirror = "
metadata: {name: db, namespace: shop}
spec: {store: s3, role: Standby}
status: {pointTime: '1970-01-01T00:01:00Z', pointSize: 1Mi}
";
        let mut page = Page::new();
        add(&mut page, &[serde_saphyr::from_str(mirror).unwrap()], Timestamp::from_second(100).unwrap());
        let text = page.text();
        assert!(text.contains(r#"_lag_seconds{mirror="shop/db"} 40"#), "{text}");
        let metrics = holdfast_testkit_released::reference::metrics(&text, include_str!("mirrors.rs"));
        holdfast_testkit_released::reference::check("metrics.md", "mirrors", &metrics);
    }
}
