//! The wrapping keys of encrypted volumes are lost and replaced while pods write.

use anyhow::Result;
use kube::ResourceExt as _;
use serde_json::json;

use super::world::{self, STORE, WRAPPING, apply, delete, field, has};
use crate::command::kubectl;
use crate::environment::{Environment, SOON};
use crate::lanes::faults;
use crate::objects::{Mode, SYSTEM};
use crate::servers::DIRECTORY;
use crate::wait::{Seen, until};

pub async fn kms(environment: &Environment<'_>) -> Result<()> {
    let keys = async |names: &str| environment.on_workers(&format!("echo {names} > {DIRECTORY}/kms/keys")).await;
    let node = world::writing(environment, "sealed", "kms").await?;
    keys("").await?;
    faults::kill(&node, "holdfast agent .*").await?;
    environment.written("sealed", 500).await?;
    apply(&[world::object("VolumeBackup", "sealed", &json!({"store": STORE, "claim": "sealed"}))]).await?;
    has("volumebackup/sealed", "Ready", "KeyUnavailable").await?;
    rotated(environment, "sealed", keys("first second")).await?;
    has("volumebackup/sealed", "Ready", "Complete").await?;
    keys("second").await?;
    delete(&["volumebackup/sealed"]).await?;
    reopen(environment, "sealed").await
}

pub async fn rotation(environment: &Environment<'_>) -> Result<()> {
    world::writing(environment, "rotated", "secret").await?;
    let old = kubectl(&["get", "secret", "--namespace", SYSTEM, WRAPPING, "--output=jsonpath={.data.key}"]).await?;
    let patch = async |patch: serde_json::Value| {
        kubectl(&["patch", "secret", "--namespace", SYSTEM, WRAPPING, "--patch", &patch.to_string()]).await.map(drop)
    };
    let both = json!({"data": {"former": old}, "stringData": {"key": world::new_key(environment).await?}});
    rotated(environment, "rotated", patch(both)).await?;
    patch(json!({"data": {"former": null}})).await?;
    reopen(environment, "rotated").await
}

/// Waits until the key of the volume is wrapped with another key after `change`.
async fn rotated(environment: &Environment<'_>, claim: &str, change: impl Future<Output = Result<()>>) -> Result<()> {
    let volume = format!("volumes.holdfast.dev/{}", environment.volume_of(claim).await?.name_any());
    let other_than = async |former: &str| {
        until("the status has another wrapping key", SOON, async || {
            let now = field(&volume, ".status.encryption.wrappingKey").await?;
            Ok(if now == former || now.is_empty() {
                Seen::Not(field(&volume, ".status").await?)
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
async fn reopen(environment: &Environment<'_>, claim: &str) -> Result<()> {
    environment.stop_writer(claim).await?;
    world::becomes("volumeattachments", ".items[*].metadata.name", "").await?;
    environment.start_writer(claim, Mode::Ext4, None).await?;
    environment.written(claim, 100).await?;
    environment.end_writing(claim).await
}
