//! The wrapping keys of encrypted volumes are lost and replaced while pods write.

use anyhow::Result;
use holdfast_e2e::command::kubectl;
use kube::ResourceExt as _;
use serde_json::json;

use super::objects::new_key;
use super::servers::WRAPPING_SECRET;
use super::world::World;
use crate::environment::STEP_TIMEOUT;
use crate::lanes::faults;
use crate::objects::{Mode, SYSTEM};
use crate::servers::DIRECTORY;
use crate::wait::{Seen, until};

pub async fn kms(world: &World<'_>) -> Result<()> {
    let keys = async |names: &str| world.environment.on_workers(&format!("echo {names} > {DIRECTORY}/kms/keys")).await;
    let node = world.start_writer("sealed", "kms").await?;
    keys("").await?;
    faults::kill(&node, "holdfast agent .*").await?;
    world.environment.written("sealed", 500).await?;
    world.apply("VolumeBackup", "sealed", json!({"claim": "sealed"})).await?;
    world.wait_for_reason("volumebackup/sealed", "Ready", "KeyUnavailable").await?;
    rotated(world, "sealed", keys("first second")).await?;
    world.wait_for_reason("volumebackup/sealed", "Ready", "Complete").await?;
    keys("second").await?;
    world.delete(&["volumebackup/sealed"]).await?;
    reopen(world, "sealed").await
}

pub async fn rotation(world: &World<'_>) -> Result<()> {
    world.start_writer("rotated", "secret").await?;
    let old =
        kubectl(&["get", "secret", "--namespace", SYSTEM, WRAPPING_SECRET, "--output=jsonpath={.data.key}"]).await?;
    let patch = async |patch: serde_json::Value| {
        kubectl(&["patch", "secret", "--namespace", SYSTEM, WRAPPING_SECRET, "--patch", &patch.to_string()])
            .await
            .map(drop)
    };
    let both = json!({"data": {"former": old}, "stringData": {"key": new_key(&world.environment).await?}});
    rotated(world, "rotated", patch(both)).await?;
    patch(json!({"data": {"former": null}})).await?;
    reopen(world, "rotated").await
}

/// Waits until the key of the volume is wrapped with another key after `change`.
async fn rotated(world: &World<'_>, claim: &str, change: impl Future<Output = Result<()>>) -> Result<()> {
    let volume = format!("volumes.holdfast.dev/{}", world.environment.volume_of(claim).await?.name_any());
    let other_than = async |former: &str| {
        until("the status has another wrapping key", STEP_TIMEOUT, async || {
            let now = world.field(&volume, ".status.encryption.wrappingKey").await?;
            Ok(if now == former || now.is_empty() {
                Seen::Not(world.field(&volume, ".status").await?)
            } else {
                Seen::Done(now)
            })
        })
        .await
    };
    let former = other_than("").await?;
    change.await?;
    other_than(&former).await.map(drop)
}

/// A new pod must find all writes.
async fn reopen(world: &World<'_>, claim: &str) -> Result<()> {
    let volume = world.field(&format!("pvc/{claim}"), ".spec.volumeName").await?;
    world.environment.stop_writer(claim).await?;
    let attachment = format!(".items[?(@.spec.source.persistentVolumeName==\"{volume}\")].metadata.name");
    world.wait_for_field("volumeattachments", &attachment, "").await?;
    world.environment.start_writer(claim, Mode::Ext4, None).await?;
    world.environment.written(claim, 100).await?;
    world.environment.end_writing(claim).await
}
