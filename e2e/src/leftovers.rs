//! Finds what deleted volumes have left on the Kubernetes nodes.

use std::collections::BTreeSet;

use anyhow::Result;
use holdfast_e2e::command::on_node;

/// Lists mounts of the driver, and its records of staged volumes.
const ON_THE_NODE: &str = r"findmnt --noheadings --raw --output TARGET | grep csi.holdfast.dev;
find /var/lib/kubelet/plugins/csi.holdfast.dev/volumes -name '*.json' 2>/dev/null; true";

/// Lists loop devices on the file of a volume. Only the name of the file is shown, because its file system is not
/// mounted anywhere. All nodes on this host see the same loop devices.
const DEVICES: &str = "losetup --list --noheadings --output BACK-FILE | grep -E '/holdfast-[0-9a-f-]{36}-'; true";

/// Returns the volumes that have a loop device before the lanes begin. They belong to another cluster on this host, such as
/// that of the soak, or to an earlier one that was deleted while pods used its volumes.
pub async fn foreign_volumes(node: &str) -> Result<BTreeSet<String>> {
    let devices = on_node(node, DEVICES).await?;
    for device in devices.lines() {
        println!("ignoring a loop device of another cluster: {device}");
    }
    Ok(devices.lines().map(|device| volume_of(device).to_owned()).collect())
}

/// Returns the mounts, records and loop devices of volumes on a node, without the devices of foreign volumes.
pub async fn of_volumes(node: &str, foreign_volumes: &BTreeSet<String>) -> Result<Vec<String>> {
    let found = on_node(node, ON_THE_NODE).await?;
    let devices = on_node(node, DEVICES).await?;
    let ours = devices.lines().filter(|device| !foreign_volumes.contains(volume_of(device)));
    Ok(found.lines().chain(ours).map(str::to_owned).collect())
}

/// The name of a device's file without its last part, the epoch, which changes whenever the volume is attached.
fn volume_of(file: &str) -> &str {
    file.rsplit_once('-').map_or(file, |(volume, _)| volume)
}
