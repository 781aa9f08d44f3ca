//! The probes and metrics of a server.

use std::time::Duration;

use futures::future::join_all;
use holdfast_attach_control::VolumeStatus;
use holdfast_service_metrics::{Fill, Sample, add_services};
use holdfast_service_names::Kind;
use holdfast_share_server::Order;
use holdfast_wire_api::http::{Labels, Page, Source};
use holdfast_wire_api::v1;

use crate::api::share_status;
use crate::server::Server;

const ANSWER_WITHIN: Duration = Duration::from_secs(2);

impl Source for Server {
    /// A restart would repair neither a share nor the storage nodes.
    async fn health(&self) -> Result<(), String> {
        Ok(())
    }

    async fn readiness(&self) -> Result<(), String> {
        if self.standby.is_heard() { Ok(()) } else { Err("no storage node hears this server".into()) }
    }

    async fn metrics(&self) -> Page {
        let volumes = self.standby.view().borrow().volumes.clone();
        let own = volumes.into_iter().filter(|(_, volume)| volume.holder == self.standby.holder());
        let shares = join_all(own.map(async |(id, volume)| {
            let status = tokio::time::timeout(ANSWER_WITHIN, self.order(id, Order::Report)).await.ok().flatten();
            let requests = status.as_ref().map(|status| status.requests.clone()).unwrap_or_default();
            let status = status.map(share_status);
            let labels = vec![("volume", id.to_string()), ("name", volume.name.clone())];
            let service = Sample { name: volume.name, is_held: true, fill: status.as_ref().map(fill_of), requests };
            ((labels, status), service)
        }));
        let (shares, agent) = futures::join!(shares, self.agent.status());
        let (shares, services): (Vec<_>, Vec<_>) = shares.into_iter().unzip();
        let device = |it: VolumeStatus| {
            (vec![("volume", it.volume.to_string())], [it.requests, it.read_bytes, it.written_bytes])
        };
        let mut page =
            page(&shares, &agent.into_iter().flat_map(|agent| agent.volumes).map(device).collect::<Vec<_>>());
        add_services(&mut page, Kind::Share, &services);
        page
    }
}

fn fill_of(status: &v1::ShareStatus) -> Fill {
    Fill {
        size_bytes: status.capacity_bytes,
        used_bytes: status.used_bytes(),
        used_percent: status.used_percent(),
        is_refusing: false,
    }
}

/// `None`: the share has not answered. `devices`: the requests, the bytes read and the bytes written of each.
fn page(shares: &[(Labels, Option<v1::ShareStatus>)], devices: &[(Labels, [u64; 3])]) -> Page {
    let each = |value: fn(&v1::ShareStatus) -> u64| -> Vec<(Labels, f64)> {
        shares.iter().filter_map(|(labels, status)| Some((labels.clone(), value(status.as_ref()?) as f64))).collect()
    };
    let mut page = Page::new();
    let served = shares.iter().map(|(labels, status)| (labels.clone(), f64::from(u8::from(status.is_some()))));
    page.gauge("holdfast_share_served", "Whether a share that this server holds has answered within 2 s", served);
    page.gauge("holdfast_share_capacity_bytes", "Size of the share's file system", each(|it| it.capacity_bytes));
    page.gauge("holdfast_share_available_bytes", "Space that its files can still get", each(|it| it.available_bytes));
    let hosts = each(|status| status.connected_hosts.len() as u64);
    page.gauge("holdfast_share_connected_hosts", "Hosts that have the share mounted and are connected", hosts);
    let counts = |index: usize| devices.iter().map(move |(labels, counts)| (labels.clone(), counts[index]));
    page.counter("holdfast_share_device_requests", "Requests of its file system to its volume", counts(0));
    page.counter("holdfast_share_device_read_bytes", "Bytes that these have read", counts(1));
    page.counter("holdfast_share_device_written_bytes", "Bytes that these have written", counts(2));
    page
}

#[cfg(test)]
mod tests {
    use holdfast_testkit_released::reference;

    use super::*;

    #[test]
    fn the_reference_describes_every_metric() {
        let labels = vec![("volume", String::new()), ("name", String::new())];
        let devices = [(labels[..1].to_vec(), [0; 3])];
        let text = page(&[(labels, Some(v1::ShareStatus::default()))], &devices).text();
        reference::check("metrics.md", "server of shares", &reference::metrics(&text, include_str!("metrics.rs")));
    }
}
