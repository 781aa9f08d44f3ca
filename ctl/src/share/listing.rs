//! `holdfast share list` and `holdfast share get`.

use anyhow::Result;
use futures::StreamExt as _;
use holdfast_service_names::Kind;
use holdfast_types::units::format_size;
use holdfast_views::Reason;
use holdfast_views::service::{in_time, reason_of};
use holdfast_wire_api::v1;
use serde::Serialize;
use serde_json::json;

use crate::args::Format;
use crate::client::Cluster;
use crate::named::Named;
use crate::output::{print_json, print_table};
use crate::{service, show};

/// What `--json` prints, with the keys that a keyspace has.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Share {
    name: String,
    id: String,
    size_bytes: u64,
    status: Option<Status>,
    reason: Option<Reason>,
    /// Why it has no status.
    error: Option<String>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Status {
    state: &'static str,
    server: String,
    used_bytes: u64,
    available_bytes: u64,
    hosts: Vec<String>,
}

pub async fn print_all(cluster: &Cluster, format: Format) -> Result<()> {
    let volumes = show::all_volumes(cluster).await?.into_iter().filter(v1::Volume::is_share);
    let shares = futures::stream::iter(volumes).map(|volume| read(cluster, volume));
    let shares: Vec<Share> = shares.buffered(service::ASKED_AT_ONCE).collect().await;
    if format.json {
        return print_json(&json!(shares));
    }
    print(&shares);
    Ok(())
}

pub async fn print_one(cluster: &Cluster, name: &str, format: Format) -> Result<()> {
    let share = read(cluster, Named::service(cluster, Kind::Share, name).await?.volumes.remove(0)).await;
    if format.json {
        return print_json(&json!(share));
    }
    print(&[share]);
    Ok(())
}

async fn read(cluster: &Cluster, volume: v1::Volume) -> Share {
    let answer = in_time(async { cluster.client().share(&volume.server()?, &volume.volume_id).await }).await;
    let reason = reason_of(std::slice::from_ref(&volume), answer.as_ref());
    let error = answer.as_ref().err().cloned();
    let status = answer.ok().map(|status| Status {
        state: if status.used_percent() == 100 { "full" } else { "ready" },
        server: volume.server().unwrap_or_default(),
        used_bytes: status.used_bytes(),
        available_bytes: status.available_bytes,
        hosts: status.connected_hosts,
    });
    Share { name: volume.name, id: volume.volume_id, size_bytes: volume.size_bytes, status, reason, error }
}

fn print(shares: &[Share]) {
    let row = |share: &Share| {
        let known = |value: fn(&Status) -> String| share.status.as_ref().map_or("-".to_owned(), value);
        vec![
            share.name.clone(),
            format_size(share.size_bytes),
            known(|status| format_size(status.used_bytes)),
            known(|status| format_size(status.available_bytes)),
            known(|status| status.hosts.len().to_string()),
            share.error.clone().unwrap_or_else(|| known(|status| status.state.to_owned())),
        ]
    };
    print_table(&["NAME", "SIZE", "USED", "AVAILABLE", "HOSTS", "STATE"], &shares.iter().map(row).collect::<Vec<_>>());
}
