//! Converts the catalogue to StorageNode and StorageDisk objects for users of kubectl. Pure.

use std::collections::BTreeMap;

use holdfast_crds::names::{LABEL_CLUSTER, LABEL_NODE, condition};
use holdfast_crds::{StorageDisk, StorageDiskSpec, StorageDiskStatus, StorageNode, StorageNodeSpec, StorageNodeStatus};
use holdfast_reasons::{Reason, ReasonCode};
use holdfast_wire_api::v1;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;

use super::capacity::{capacity, is_active};
use super::layout::Layout;
use super::observed::{Catalogue, Observed, node_state};
use super::{build, status};
use crate::conditions::Conditions;
use holdfast_crds::quantity;

/// Reason codes of problems that do not keep a storage node from accepting replicas.
const HEALTH: [Reason; 19] = [
    Reason::DiskCannotGrow,
    Reason::SubnetUnused,
    Reason::BlocksLost,
    Reason::SnapshotBlocksLost,
    Reason::NoSpace,
    Reason::DuplicateIdentity,
    Reason::DiskStalled,
    Reason::NodeSlow,
    Reason::DisksChanged,
    Reason::DiskMissing,
    Reason::DiskWorn,
    Reason::CatalogueDiffers,
    Reason::ReplicaDamaged,
    Reason::DiskSetBack,
    Reason::LogDamaged,
    Reason::LogRepaired,
    Reason::DiskCorrupt,
    Reason::LogCorrupt,
    Reason::LargePacketsLost,
];
/// Smallest size of a volume. A disk with less free space is full.
const VOLUME_BYTES_MIN: u64 = 1 << 20;

/// An object, and its conditions, to which the transition times are added later.
pub struct Projected<T> {
    pub object: T,
    pub conditions: Conditions,
}

/// StorageNode objects, sorted by name, without nodes that were removed permanently.
pub fn nodes(layout: &Layout, uid: &str, observed: &Observed, catalogue: &Catalogue) -> Vec<Projected<StorageNode>> {
    let there = catalogue.nodes.iter().filter(|node| node.state() != v1::NodeState::Removed);
    there.map(|node| storage_node(layout, uid, observed, node)).collect()
}

/// StorageDisk objects of those nodes: for their disks, and for the devices that they do not use.
pub fn disks(layout: &Layout, uid: &str, observed: &Observed, catalogue: &Catalogue) -> Vec<Projected<StorageDisk>> {
    let mut all = Vec::new();
    for node in catalogue.nodes.iter().filter(|node| node.state() != v1::NodeState::Removed) {
        let disks: Vec<_> = node.disks.iter().filter(|disk| disk.life() != v1::DiskLife::Removed).collect();
        let unused = node.devices.iter().filter(|device| disks.iter().all(|disk| disk.disk_id != device.disk_id));
        let unused = unused.filter_map(|device| unused_device(layout, node, device));
        for mut projected in disks.iter().map(|disk| storage_disk(layout, node, disk)).chain(unused) {
            own(&mut projected.object.metadata, layout, uid, Some(&node.name));
            let kube_node = observed.pods.get(&node.name).and_then(|pod| pod.kube_node.clone());
            projected.object.status.get_or_insert_default().node = kube_node;
            all.push(projected);
        }
    }
    all
}

fn text(text: &str) -> Option<String> {
    (!text.is_empty()).then(|| text.to_owned())
}

fn device_status(device: &v1::HostDevice) -> StorageDiskStatus {
    StorageDiskStatus {
        path: text(&device.path),
        model: text(&device.model),
        serial: text(&device.serial),
        wear_percent: device.wear_percent.map(i64::from),
        ..StorageDiskStatus::default()
    }
}

/// `None` for a device without a reason: it is about to be registered as a disk.
fn unused_device(layout: &Layout, node: &v1::ClusterNode, device: &v1::HostDevice) -> Option<Projected<StorageDisk>> {
    let mut conditions = Conditions::default();
    set_reported(&mut conditions, false, device.reason.as_ref()?);
    let spec =
        StorageDiskSpec { cluster: layout.name.clone(), storage_node: node.name.clone(), disk_id: String::new() };
    // A path has characters that a name must not have.
    let mut object = StorageDisk::new(&format!("{}-{:08x}", node.name, build::fingerprint(&device.path) as u32), spec);
    let state = Some("Unused".to_owned());
    let capacity = Some(quantity::readable(device.size_bytes));
    object.status = Some(StorageDiskStatus { state, capacity, replicas: Some(0), ..device_status(device) });
    Some(Projected { object, conditions })
}

/// Sets the condition Ready with a reason that the storage node reported.
fn set_reported(conditions: &mut Conditions, is_ready: bool, reason: &v1::Reason) {
    let message = join_reasons(std::slice::from_ref(reason));
    conditions.set(condition::READY, is_ready, ReasonCode::parse(&reason.code), message);
}

/// Why none of these disks has space for another volume; `None` if one has.
fn no_space(disks: &[v1::ClusterDisk]) -> Option<String> {
    let active = || disks.iter().filter(|disk| is_active(disk));
    if active().any(|disk| disk.placeable_bytes >= VOLUME_BYTES_MIN) {
        return None;
    }
    let sum = |figure: fn(&v1::ClusterDisk) -> u64| quantity::readable(active().map(figure).sum()).0;
    Some(format!(
        "no space for another volume: {} in total, {} allocated to volumes, {} free; add storage nodes, delete \
         volumes, or increase spec.overcommitPercent of the StorageCluster",
        sum(|disk| disk.capacity_bytes),
        sum(|disk| disk.placed_bytes),
        sum(|disk| disk.free_bytes),
    ))
}

fn storage_node(layout: &Layout, uid: &str, observed: &Observed, node: &v1::ClusterNode) -> Projected<StorageNode> {
    let spec = StorageNodeSpec { cluster: layout.name.clone(), node_id: node.node_id.clone() };
    let mut object = StorageNode::new(&node.name, spec);
    own(&mut object.metadata, layout, uid, None);
    let kube_node = observed.pods.get(&node.name).and_then(|pod| pod.kube_node.clone());
    let mut beside = observed.others.iter().filter(|(.., pod)| pod.kube_node == kube_node);
    object.status = Some(StorageNodeStatus {
        state: Some(node_state(node).to_string()),
        volume_devices: beside.find_map(|(.., pod)| pod.host_devices.clone()),
        node: kube_node,
        zone: text(&node.zone),
        address: text(&node.api_address),
        version: observed.versions.get(&node.name).cloned(),
        capacity: Some(capacity([node])),
        conditions: Vec::new(),
    });
    let mut conditions = Conditions::default();
    let has_disk = node.disks.iter().any(|disk| disk.life() == v1::DiskLife::Active);
    let of_health = |reason: &v1::Reason| {
        let of_other_disk = has_disk && node.connected && reason.code == Reason::DiskFailed.code();
        of_other_disk || status::is_one_of(&HEALTH, reason) || status::is_one_of(&status::PRESSURE, reason)
    };
    status::pressure([node].into_iter(), &mut conditions);
    let (health, reasons): (Vec<_>, Vec<_>) = node.reasons.iter().cloned().partition(of_health);
    if node.connected {
        let codes: Vec<&str> = health.iter().map(|reason| reason.code.as_str()).collect();
        let message = match codes.is_empty() {
            true => "the storage node is connected".to_owned(),
            false => format!(
                "the storage node is connected, but holdfast explain node {} reports problems: {}",
                node.name,
                codes.join(", ")
            ),
        };
        conditions.ready(Reason::Connected, message);
    } else {
        let why = observed.pods.get(&node.name).map(|pod| pod.waits.as_str()).filter(|waits| !waits.is_empty());
        conditions.set(
            condition::READY,
            false,
            Reason::Disconnected,
            why.unwrap_or("the storage node is not connected"),
        );
    }
    match (node.state(), reasons.first()) {
        (v1::NodeState::Active, None) if !has_disk => {
            let message =
                "it has no working disk: delete its claim and its pod, and it starts again with an empty disk";
            conditions.set(condition::SCHEDULABLE, false, Reason::NoDisk, message);
        }
        (v1::NodeState::Active, None) => match no_space(&node.disks) {
            None => conditions.set(condition::SCHEDULABLE, true, Reason::Active, "it accepts new replicas"),
            Some(message) => conditions.set(condition::SCHEDULABLE, false, Reason::NoSpace, message),
        },
        (_, Some(first)) => {
            conditions.set(condition::SCHEDULABLE, false, ReasonCode::parse(&first.code), join_reasons(&reasons));
        }
        (_, None) => {
            let state = node_state(node);
            let message = format!("it accepts no new replicas: it is {}", state.code().to_lowercase());
            conditions.set(condition::SCHEDULABLE, false, state, message);
        }
    }
    Projected { object, conditions }
}

fn storage_disk(layout: &Layout, node: &v1::ClusterNode, disk: &v1::ClusterDisk) -> Projected<StorageDisk> {
    let spec = StorageDiskSpec {
        cluster: layout.name.clone(),
        storage_node: node.name.clone(),
        disk_id: disk.disk_id.clone(),
    };
    let short: String = disk.disk_id.chars().take(8).collect();
    let mut object = StorageDisk::new(&format!("{}-{short}", node.name), spec);
    let device = node.devices.iter().find(|device| device.disk_id == disk.disk_id);
    let is_missing =
        |reason: &&v1::Reason| reason.code == Reason::DiskMissing.code() && reason.subject.ends_with(&disk.disk_id);
    let state = match (disk.state(), disk.life()) {
        (_, v1::DiskLife::Lost) => Reason::Lost,
        (v1::DiskState::Failed, _) => Reason::Failed,
        (_, v1::DiskLife::Removing) => Reason::Removing,
        (_, v1::DiskLife::Removed) => Reason::Removed,
        (v1::DiskState::Formatted, v1::DiskLife::Active) => Reason::Active,
        _ => Reason::Unknown,
    };
    object.status = Some(StorageDiskStatus {
        state: Some(state.to_string()),
        capacity: Some(quantity::readable(disk.capacity_bytes)),
        placed: Some(quantity::exact(disk.placed_bytes)),
        replicas: Some(i64::from(disk.replicas)),
        used: Some(quantity::readable(disk.capacity_bytes.saturating_sub(disk.free_bytes))),
        ..device.map(device_status).unwrap_or_default()
    });
    let mut conditions = Conditions::default();
    match state {
        _ if let Some(missing) = node.reasons.iter().find(is_missing) => set_reported(&mut conditions, false, missing),
        Reason::Active if let Some(reason) = device.and_then(|device| device.reason.as_ref()) => {
            set_reported(&mut conditions, true, reason);
        }
        Reason::Active if node.connected => conditions.ready(Reason::Active, "the disk works"),
        Reason::Active => {
            conditions.set(condition::READY, false, Reason::Disconnected, "its storage node is not connected")
        }
        Reason::Removing => {
            conditions.ready(Reason::Removing, "the disk works; its replicas are being moved to other disks");
        }
        Reason::Failed => {
            let message = "the disk has failed, and a quorum may need it: `holdfast explain cluster` says whether to \
                           revive or to replace it";
            conditions.set(condition::READY, false, Reason::Failed, message);
        }
        _ => conditions.set(
            condition::READY,
            false,
            state,
            "its replicas are recreated on other disks with enough space",
        ),
    }
    let may_take = state == Reason::Active && node.state() == v1::NodeState::Active;
    let full = no_space(std::slice::from_ref(disk));
    let takes = may_take && full.is_none();
    let (reason, message) = match state {
        _ if may_take => {
            full.map_or((Reason::Active, "it accepts new replicas".to_owned()), |full| (Reason::NoSpace, full))
        }
        Reason::Active => {
            let state = node_state(node);
            (state, format!("its node accepts no new replicas: it is {}", state.code().to_lowercase()))
        }
        _ => (state, format!("it accepts no new replicas: it is {}", state.code().to_lowercase())),
    };
    conditions.set(condition::SCHEDULABLE, takes, reason, message);
    Projected { object, conditions }
}

fn own(metadata: &mut kube::core::ObjectMeta, layout: &Layout, uid: &str, node: Option<&str>) {
    metadata.namespace = Some(layout.namespace.clone());
    let mut labels = BTreeMap::from([(LABEL_CLUSTER.to_owned(), layout.name.clone())]);
    labels.extend(node.map(|node| (LABEL_NODE.to_owned(), node.to_owned())));
    metadata.labels = Some(labels);
    metadata.owner_references = Some(vec![OwnerReference {
        api_version: "holdfast.dev/v1alpha1".into(),
        kind: "StorageCluster".into(),
        name: layout.name.clone(),
        uid: uid.to_owned(),
        controller: Some(true),
        block_owner_deletion: Some(true),
    }]);
}

fn join_reasons(reasons: &[v1::Reason]) -> String {
    let one = |reason: &v1::Reason| match reason.action.as_str() {
        "" => reason.message.clone(),
        action => format!("{}: {action}", reason.message),
    };
    reasons.iter().map(one).collect::<Vec<_>>().join("; ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::validate::tests::three;
    use holdfast_crds::Capacity;

    const GIB: u64 = 1 << 30;

    fn node(placeable_bytes: u64) -> v1::ClusterNode {
        v1::ClusterNode {
            name: "main-main-0".into(),
            connected: true,
            state: v1::NodeState::Active.into(),
            disks: vec![v1::ClusterDisk {
                disk_id: "d".into(),
                state: v1::DiskState::Formatted.into(),
                life: v1::DiskLife::Active.into(),
                capacity_bytes: 20 * GIB,
                free_bytes: 15 * GIB,
                placed_bytes: 19 * GIB,
                placeable_bytes,
                ..v1::ClusterDisk::default()
            }],
            ..v1::ClusterNode::default()
        }
    }

    /// Status, reason and message of Schedulable, of the node and of its disk.
    fn schedulable(node: v1::ClusterNode) -> [(String, String, String); 2] {
        let catalogue = Catalogue { nodes: vec![node], ..Catalogue::default() };
        let layout = three().layout;
        let schedulable_of = |conditions: &Conditions| {
            let merged = conditions.merge(&[], None, k8s_openapi::jiff::Timestamp::UNIX_EPOCH);
            let condition = merged.into_iter().find(|condition| condition.type_ == condition::SCHEDULABLE).unwrap();
            (condition.status, condition.reason, condition.message)
        };
        let nodes = nodes(&layout, "uid", &Observed::default(), &catalogue);
        [
            schedulable_of(&nodes[0].conditions),
            schedulable_of(&disks(&layout, "uid", &Observed::default(), &catalogue)[0].conditions),
        ]
    }

    #[test]
    fn a_full_disk_accepts_no_volume_and_reports_its_usage() {
        for (status, reason, message) in schedulable(node(VOLUME_BYTES_MIN - 1)) {
            assert_eq!((&*status, &*reason), ("False", "NoSpace"));
            assert!(message.contains("20Gi in total, 19Gi allocated to volumes, 15Gi free"), "{message}");
        }
        for (status, reason, _) in schedulable(node(VOLUME_BYTES_MIN)) {
            assert_eq!((&*status, &*reason), ("True", "Active"));
        }
    }

    #[test]
    fn a_node_that_accepts_no_replicas_has_nothing_available() {
        let of = |node: v1::ClusterNode| {
            let Capacity { total, placed, available } = capacity([&node]);
            [total.0, placed.0, available.0]
        };
        assert_eq!(of(node(GIB)), ["20Gi", "19Gi", "1Gi"]);
        let draining = v1::ClusterNode { state: v1::NodeState::Draining.into(), ..node(GIB) };
        assert_eq!(of(draining), ["20Gi", "19Gi", "0"]);
        let mut lost = node(GIB);
        lost.disks[0].life = v1::DiskLife::Lost.into();
        assert_eq!(of(lost), ["0", "0", "0"]);
    }
}
