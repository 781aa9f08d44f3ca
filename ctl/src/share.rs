//! `holdfast share …`.

pub mod mounting;
pub mod pool;
pub mod server;

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use holdfast_types::units::format_size;
use holdfast_wire_api::labels::SERVICE_LABEL;
use holdfast_wire_api::v1;
use serde_json::json;

use crate::args::{ClusterOptions, Share};
use crate::client::{self, Cluster, block_on};
use crate::output::print_result;
use crate::volume::{self, SHARE_POOL, is_share};

/// The journal and the records of the sessions take a fourth of this.
const SIZE_BYTES_MIN: u64 = 32 << 20;
/// Time for the server to give up a share.
const RELEASED_WITHIN: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

pub fn run(cluster: ClusterOptions, verb: Share) -> Result<()> {
    let cluster = client::open(cluster)?;
    match verb {
        Share::Create { name, size, from_snapshot, replicas, format } => {
            let is_large_enough = size.is_none_or(|size| size >= SIZE_BYTES_MIN);
            ensure!(is_large_enough, "a share needs at least {}: give a larger --size", format_size(SIZE_BYTES_MIN));
            let request = v1::CreateVolumeRequest {
                labels: [(SERVICE_LABEL.to_owned(), format!("{SHARE_POOL}/{name}/0"))].into(),
                name,
                size_bytes: size.unwrap_or(0),
                replicas,
                from_snapshot: from_snapshot.unwrap_or_default(),
                ..v1::CreateVolumeRequest::default()
            };
            volume::print_changed(&cluster, &block_on(volume::create(&cluster, request))?, format)
        }
        Share::Delete { name, format } => {
            let gone = block_on(delete(&cluster, &name))?;
            let message = if gone { "deleted" } else { "deletion recorded; it continues in the background" };
            print_result(format, message, &json!({ "gone": gone }))
        }
    }
}

/// The label goes first, or the server would attach the volume again.
async fn delete(cluster: &Cluster, name: &str) -> Result<bool> {
    let share = volume::get(cluster, name).await?;
    ensure!(is_share(&share), "volume {name} is not a share: delete it with: holdfast volume delete {name}");
    ensure!(share.snapshots.is_empty(), "share {name} has snapshots; delete them first with: holdfast snapshot delete");
    if let Ok((_, dir)) = cluster.home() {
        let agents = mounting::agents_with(dir, &share.volume_id).join(", ");
        ensure!(agents.is_empty(), "share {name} is mounted by the agents {agents}: detach it there first");
    }
    let request = &v1::UpdateVolumeRequest {
        volume: share.volume_id.clone(),
        remove_label: SERVICE_LABEL.into(),
        ..Default::default()
    };
    cluster.call(|mut client| async move { client.update_volume(request.clone()).await }).await?;
    let until = Instant::now() + RELEASED_WITHIN;
    while Instant::now() < until && !volume::get(cluster, &share.volume_id).await?.attached_to.is_empty() {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    // The server may not run.
    volume::fence(cluster, &share.volume_id, Some(pool::AGENT)).await?;
    volume::delete(cluster, &share.volume_id, false).await
}
