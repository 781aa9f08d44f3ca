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

/// Returns the loop devices that existed before the lanes. They belong to an earlier cluster that was deleted while
/// pods used its volumes. Only a reboot of the host or `losetup --detach` removes them.
pub async fn devices_before(node: &str) -> Result<BTreeSet<String>> {
    let found: BTreeSet<String> = on_node(node, DEVICES).await?.lines().map(str::to_owned).collect();
    for device in &found {
        println!("ignoring a loop device of an earlier cluster: {device}");
    }
    Ok(found)
}

/// Returns the mounts, records and loop devices of volumes on a node, without the devices that existed before.
pub async fn of_volumes(node: &str, devices_before: &BTreeSet<String>) -> Result<Vec<String>> {
    let found = on_node(node, ON_THE_NODE).await?;
    let devices = on_node(node, DEVICES).await?;
    let ours = devices.lines().filter(|device| !devices_before.contains(*device));
    Ok(found.lines().chain(ours).map(str::to_owned).collect())
}
