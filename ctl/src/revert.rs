//! `holdfast volume revert`.

use anyhow::{Context, Result, anyhow};
use holdfast_backup_cluster::mover::Failure;
use holdfast_backup_cluster::revert::{self, Attempt, Direction};
use holdfast_service_names::hold::RevertHolder;
use holdfast_wire_api::v1;
use serde_json::json;

use crate::args::{ClusterOptions, Revert};
use crate::client::{self, Cluster, block_on_two_threads};
use crate::output::print_result;
use crate::{progress, snapshot, volume};

pub fn run(cluster: ClusterOptions, options: &Revert) -> Result<()> {
    let cluster = &client::open(cluster)?;
    block_on_two_threads(async {
        let volume = &volume::get_unless_deleting(cluster, &options.name).await?;
        let name = &volume.name;
        let Some(snapshot) = options.snapshot.as_ref().filter(|_| !options.cancel) else {
            let holder = RevertHolder::parse(&volume.attached_to).with_context(|| {
                format!("volume {name} is not being reverted; to undo a revert, revert to its snapshot before-revert-…")
            })?;
            end(cluster, volume, holder, Direction::Cancel).await?;
            let message = format!("{name} has the content that it had before the revert");
            return print_result(options.format, &message, &json!({ "cancelled": name }));
        };
        let snapshot_id = snapshot::id_of(volume, snapshot)?;
        let refused = |Failure { reason, message }| anyhow!("{message} ({reason})");
        let holder = revert::plan(volume, &snapshot_id).map_err(refused)?;
        revert::begin(cluster.client(), &volume.volume_id, holder).await.map_err(refused)?;
        end(cluster, volume, holder, Direction::Complete).await?;
        let undo = holder.undo_snapshot();
        let message = format!("reverted {name} to {snapshot}; its former content stays as the snapshot {undo}");
        print_result(options.format, &message, &json!({ "reverted": name, "undoSnapshot": undo }))
    })
}

async fn end(cluster: &Cluster, volume: &v1::Volume, holder: RevertHolder<'_>, direction: Direction) -> Result<()> {
    let attempt = Attempt {
        client: cluster.client().clone(),
        identity: cluster.identity().clone(),
        direction,
        done_bytes: Default::default(),
    };
    let copy =
        progress::show("copying", &attempt.done_bytes, volume.size_bytes, attempt.run(&volume.volume_id, holder));
    let alternative = match direction {
        Direction::Complete => format!(", or go back with: holdfast volume revert {} --cancel", volume.name),
        Direction::Cancel => String::new(),
    };
    copy.await.map_err(|Failure { reason, message }| {
        anyhow!("{message}; remove the cause and run this command again{alternative} ({reason})")
    })
}
