//! [`Node`]: a storage node with its disks.

use holdfast_wire_api::v1;
use serde::Serialize;

use crate::health::DiskHealth;
use crate::reason::Reason;
use crate::words::{DiskLife, NodeState};

#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Node {
    pub id: String,
    pub name: String,
    pub endpoint: String,
    pub api: String,
    /// Empty: none.
    pub zone: String,
    pub state: NodeState,
    pub connected: bool,
    pub metadata_member: bool,
    pub metadata_leader: bool,
    pub disks: Vec<Disk>,
    /// Empty while the node does not answer.
    pub devices: Vec<Device>,
    pub reasons: Vec<Reason>,
}

impl From<&v1::ClusterNode> for Node {
    fn from(node: &v1::ClusterNode) -> Node {
        Node {
            id: node.node_id.clone(),
            name: node.name.clone(),
            endpoint: node.peer_address.clone(),
            api: node.api_address.clone(),
            zone: node.zone.clone(),
            state: node.state().into(),
            connected: node.connected,
            metadata_member: node.metadata_member,
            metadata_leader: node.metadata_leader,
            disks: node.disks.iter().map(Into::into).collect(),
            devices: node.devices.iter().map(Into::into).collect(),
            reasons: node.reasons.iter().map(Into::into).collect(),
        }
    }
}

impl Node {
    /// The disks that are neither removed nor lost.
    pub fn disks_in_use(&self) -> impl Iterator<Item = &Disk> {
        self.disks.iter().filter(|disk| !matches!(disk.state, DiskLife::Removed | DiskLife::Lost))
    }

    /// The sum of a figure over the disks in use.
    pub fn sum(&self, figure: impl Fn(&Disk) -> u64) -> u64 {
        self.disks_in_use().map(figure).sum()
    }

    pub fn device_of(&self, disk: &Disk) -> Option<&Device> {
        self.devices.iter().find(|device| device.disk == disk.disk)
    }
}

#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Disk {
    pub disk: String,
    pub state: DiskLife,
    /// Empty: none is recorded.
    pub class: String,
    pub capacity_bytes: u64,
    pub free_bytes: u64,
    pub placed_bytes: u64,
    pub placeable_bytes: u64,
    pub replicas: u32,
    pub health: Option<DiskHealth>,
}

impl From<&v1::ClusterDisk> for Disk {
    fn from(disk: &v1::ClusterDisk) -> Disk {
        Disk {
            disk: disk.disk_id.clone(),
            state: disk.life().into(),
            class: disk.class.clone(),
            capacity_bytes: disk.capacity_bytes,
            free_bytes: disk.free_bytes,
            placed_bytes: disk.placed_bytes,
            placeable_bytes: disk.placeable_bytes,
            replicas: disk.replicas,
            health: disk.health.as_ref().map(Into::into),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Device {
    pub path: String,
    /// Empty: the node does not use it.
    pub disk: String,
    pub size_bytes: u64,
    pub model: String,
    pub serial: String,
    pub wear_percent: Option<u32>,
    pub reason: Option<Reason>,
}

impl From<&v1::HostDevice> for Device {
    fn from(device: &v1::HostDevice) -> Device {
        Device {
            path: device.path.clone(),
            disk: device.disk_id.clone(),
            size_bytes: device.size_bytes,
            model: device.model.clone(),
            serial: device.serial.clone(),
            wear_percent: device.wear_percent,
            reason: device.reason.as_ref().map(Into::into),
        }
    }
}
