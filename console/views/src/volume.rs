//! [`Volume`]: a volume with its replicas and its holders.

use std::collections::BTreeMap;

use holdfast_encryption_keyring::WrappedKey;
use holdfast_wire_api::v1;
use serde::Serialize;

use crate::health::Repair;
use crate::reason::Reason;
use crate::snapshot::Snapshot;
use crate::words::{Access, RebuildPhase, ReplicaCondition, ReplicaRole, VolumeHealth, VolumeState};

#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Volume {
    pub id: String,
    pub name: String,
    pub size_bytes: u64,
    pub logical_block_bytes: u32,
    pub replicas_wanted: u32,
    pub state: VolumeState,
    pub health: VolumeHealth,
    /// Name of its node.
    pub leader: Option<String>,
    pub epoch: u64,
    pub attached_to: String,
    pub attachments: Vec<Attachment>,
    pub generation: u64,
    pub encryption: Option<Encryption>,
    pub labels: BTreeMap<String, String>,
    pub replicas: Vec<Replica>,
    pub limits: Option<Limits>,
    pub policy: Option<Policy>,
    /// Identifier of the snapshot that it was cloned from.
    pub origin: Option<String>,
    pub snapshots: Vec<Snapshot>,
    pub reason: Option<Reason>,
}

impl From<&v1::Volume> for Volume {
    fn from(volume: &v1::Volume) -> Volume {
        Volume {
            id: volume.volume_id.clone(),
            name: volume.name.clone(),
            size_bytes: volume.size_bytes,
            logical_block_bytes: volume.logical_block_bytes,
            replicas_wanted: volume.replicas_wanted,
            state: volume.state().into(),
            health: volume.health().into(),
            leader: volume
                .replicas
                .iter()
                .find(|replica| replica.node_id == volume.leader_node_id)
                .map(|replica| replica.node_name.clone()),
            epoch: volume.epoch,
            attached_to: volume.attached_to.clone(),
            attachments: volume.holders().iter().map(Into::into).collect(),
            generation: volume.generation,
            encryption: volume
                .wrapped_key
                .parse()
                .ok()
                .map(|key: WrappedKey| Encryption { provider: key.provider.name(), wrapping_key: key.key_id }),
            labels: volume.labels.clone().into_iter().collect(),
            replicas: volume.replicas.iter().map(Into::into).collect(),
            limits: volume.limits.as_ref().map(Into::into),
            policy: volume.policy.as_ref().map(Into::into),
            origin: Some(volume.origin_snapshot_id.clone()).filter(|origin| !origin.is_empty()),
            snapshots: volume.snapshots.iter().map(Into::into).collect(),
            reason: volume.reason.as_ref().or(volume.unserved.as_ref()).map(Into::into),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Replica {
    pub replica: String,
    pub node: String,
    pub node_id: String,
    pub address: String,
    pub disk: String,
    /// Its role, or `creating`.
    pub state: &'static str,
    pub term: u64,
    pub flushed: u64,
    pub applied: u64,
    pub healthy: bool,
    pub condition: ReplicaCondition,
    /// Log entries that it lacks.
    pub behind: u64,
    /// It is the new replica of a move.
    pub moving_in: bool,
    pub repair: Option<Repair>,
    pub rebuild: Option<Rebuild>,
    pub reason: Option<Reason>,
}

impl From<&v1::ReplicaStatus> for Replica {
    fn from(replica: &v1::ReplicaStatus) -> Replica {
        Replica {
            replica: replica.replica_id.clone(),
            node: replica.node_name.clone(),
            node_id: replica.node_id.clone(),
            address: replica.peer_address.clone(),
            disk: replica.disk_id.clone(),
            state: match replica.role() {
                v1::ReplicaRole::Unspecified if !replica.created => "creating",
                role => ReplicaRole::from(role).word(),
            },
            term: replica.term,
            flushed: replica.flushed_index,
            applied: replica.applied_index,
            healthy: replica.healthy,
            condition: replica.condition().into(),
            behind: replica.behind,
            moving_in: replica.moving_in,
            repair: replica.repair.as_ref().map(Into::into),
            rebuild: replica.rebuild.as_ref().map(Into::into),
            reason: replica.reason.as_ref().map(Into::into),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Rebuild {
    pub phase: RebuildPhase,
    pub slots_compared: u64,
    pub bytes_copied: u64,
    pub bytes_listed: u64,
}

impl From<&v1::Rebuild> for Rebuild {
    fn from(rebuild: &v1::Rebuild) -> Rebuild {
        Rebuild {
            phase: rebuild.phase().into(),
            slots_compared: rebuild.slots_compared,
            bytes_copied: rebuild.bytes_copied,
            bytes_listed: rebuild.bytes_listed,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Attachment {
    pub holder: String,
    pub epoch: u64,
    pub access: Access,
}

impl From<&v1::Attachment> for Attachment {
    fn from(attachment: &v1::Attachment) -> Attachment {
        Attachment { holder: attachment.holder.clone(), epoch: attachment.epoch, access: attachment.access().into() }
    }
}

/// Zero means no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Limits {
    pub read_iops: u64,
    pub write_iops: u64,
    pub read_bytes_per_second: u64,
    pub write_bytes_per_second: u64,
}

impl From<&v1::VolumeLimits> for Limits {
    fn from(limits: &v1::VolumeLimits) -> Limits {
        Limits {
            read_iops: limits.read_iops,
            write_iops: limits.write_iops,
            read_bytes_per_second: limits.read_bytes,
            write_bytes_per_second: limits.write_bytes,
        }
    }
}

/// Where the replicas should be. An empty field sets no rule.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Policy {
    pub disk_class: String,
    pub apart: String,
    pub near_node: String,
}

impl From<&v1::VolumePolicy> for Policy {
    fn from(policy: &v1::VolumePolicy) -> Policy {
        let v1::VolumePolicy { disk_class, apart, near_node } = policy.clone();
        Policy { disk_class, apart, near_node }
    }
}

impl std::fmt::Display for Policy {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let rules = [
            ("on disks of class", &self.disk_class),
            ("apart from the other volumes of", &self.apart),
            ("with a replica on", &self.near_node),
        ];
        let set = rules.iter().filter(|(_, value)| !value.is_empty()).map(|(rule, value)| format!("{rule} {value}"));
        f.write_str(&set.collect::<Vec<_>>().join(", "))
    }
}

/// What wraps the key of a volume. It has no part of any key.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Encryption {
    pub provider: &'static str,
    pub wrapping_key: String,
}
