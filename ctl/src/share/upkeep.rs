//! `holdfast share set`, `holdfast share check` and `holdfast share repair`, which the server of the share carries out.

use std::time::{Duration, SystemTime};

use anyhow::{Context, Error, Result, ensure};
use holdfast_host::trim::TrimEvery;
use holdfast_wire_api::cluster_client::CallError;
use holdfast_wire_api::v1;
use serde_json::json;

use crate::args::Format;
use crate::client::Cluster;
use crate::{output, service, snapshot, volume};

const POLL_INTERVAL: Duration = Duration::from_millis(250);

pub async fn grow(cluster: &Cluster, name: &str, size_bytes: u64) -> Result<()> {
    volume::resize(cluster, find(cluster, name).await?.volume_id, size_bytes).await.map(drop)
}

pub async fn set_trim(cluster: &Cluster, name: &str, every: TrimEvery, format: Format) -> Result<()> {
    let set = async |share: &v1::Volume| {
        cluster.client().set_share_trim(&share.server()?, &share.volume_id, every.seconds).await
    };
    let (share, ()) = service::served("share", async || find(cluster, name).await, set).await.map_err(with_remedy)?;
    let how = if every.interval().is_some() { format!("trimmed every {every}") } else { "not trimmed".to_owned() };
    let message = format!("share {} is {how}", share.name);
    output::print_result(format, &message, &json!({ "name": share.name, "trimEverySeconds": every.seconds }))
}

pub async fn check(cluster: &Cluster, name: &str, repairs: bool, format: Format) -> Result<()> {
    let share = find(cluster, name).await?;
    let name = &share.name;
    let request = async |server: &str, again| cluster.client().check_share(server, &share.volume_id, again).await;
    let state = until_ended(cluster, &share.volume_id, request).await?;
    ensure!(state.failure.is_empty(), "cannot check share {name}: {}", state.failure);
    let is_damaged = !state.report.is_empty();
    if is_damaged && repairs {
        return repair(cluster, name, true, format).await;
    }
    let message = if is_damaged { state.report.trim().to_owned() } else { format!("share {name} has no errors") };
    output::print_result(format, &message, &json!({ "checked": name, "damaged": is_damaged, "report": state.report }))?;
    ensure!(!is_damaged, "share {name} is damaged; to repair it, run: holdfast share repair {name}");
    Ok(())
}

pub async fn repair(cluster: &Cluster, name: &str, takes_snapshot: bool, format: Format) -> Result<()> {
    let share = find(cluster, name).await?;
    let name = &share.name;
    let seconds = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
    let snapshot = takes_snapshot.then(|| format!("before-repair-{seconds}"));
    if let Some(snapshot) = &snapshot {
        let taken = snapshot::create(cluster, &share, snapshot.clone()).await;
        taken.context("cannot take a snapshot first; to repair the share without one, add --no-snapshot")?;
        eprintln!("took a snapshot; when you have checked the files, run: holdfast snapshot delete {name} {snapshot}");
    }
    let request = async |server: &str, again| cluster.client().repair_share(server, &share.volume_id, again).await;
    let state = until_ended(cluster, &share.volume_id, request).await?;
    ensure!(
        state.failure.is_empty(),
        "cannot repair share {name}: {}; if that happens again, restore an earlier snapshot or a backup",
        state.failure
    );
    let message = format!("{}\nrepaired", state.report.trim());
    output::print_result(format, &message, &json!({ "repaired": name, "snapshot": snapshot, "report": state.report }))
}

/// Repeats the request for a check or a repair, which gets the server and whether it is the first. The tools have time limits.
/// If the share moves meanwhile, the next request makes its new server begin again.
async fn until_ended(
    cluster: &Cluster,
    volume_id: &str,
    request: impl AsyncFn(&str, bool) -> Result<v1::RepairShareResponse, CallError>,
) -> Result<v1::RepairShareResponse> {
    let mut is_first = true;
    loop {
        // The holder is asked although it reports a failure.
        let ask = async |share: &v1::Volume| {
            request(&v1::Volume { unserved: None, ..share.clone() }.server()?, is_first).await
        };
        let (_, state) =
            service::served("share", async || find(cluster, volume_id).await, ask).await.map_err(with_remedy)?;
        if state.ended {
            return Ok(state);
        }
        is_first = false;
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn find(cluster: &Cluster, name: &str) -> Result<v1::Volume> {
    let share = volume::get_unless_deleting(cluster, name).await?;
    ensure!(share.is_share(), "volume {name} is not a share; see `holdfast attach --help` for other volumes");
    volume::ensure_not_held(&share, "changed")?;
    Ok(share)
}

fn with_remedy(error: Error) -> Error {
    match error.downcast_ref() {
        Some(CallError::Refused { code: tonic::Code::Unimplemented, .. }) => {
            error.context("the server of the share has a former version: finish the upgrade first")
        }
        _ => error,
    }
}
