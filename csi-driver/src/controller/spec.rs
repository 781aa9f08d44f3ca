//! Converts a `CreateVolumeRequest` to the desired Volume object. Pure.

use std::collections::BTreeMap;

use holdfast_attach_control::WhenFull;
use holdfast_crds::names::{ADOPTED, APART, VOLUME_CLAIM, VOLUME_CLAIM_NAMESPACE};
use holdfast_crds::{
    ClusterRef, KeyProvider, Locality, Placement, Qos, Service, Spread, Volume, VolumeSource, VolumeSpec, quantity,
};
use holdfast_host::file_system::FileSystem;
use holdfast_host::trim::TrimEvery;
use holdfast_service_names::{BYTES_PER_INODE, BYTES_PER_INODE_EXPECTED, BYTES_PER_INODE_LABEL, SHARE_BYTES_MIN};
use holdfast_types::units::parse_interval;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;

use super::{foreign, handle};
use crate::capability::{Access, CapabilityError, Kind};
use crate::csi::volume_content_source::{self, SnapshotSource, Type};
use crate::csi::{CapacityRange, CreateVolumeRequest, TopologyRequirement, VolumeContentSource};
use crate::{TOPOLOGY_NODE, context, names};

/// Prefix of this driver's class parameters. An unknown key with this prefix is a mistake, and refused.
pub const PREFIX: &str = "holdfast.dev/";
const REPLICAS: &str = "holdfast.dev/replicas";
const BLOCK: &str = "holdfast.dev/logicalBlockSize";
const SPREAD: &str = "holdfast.dev/spread";
const DISK_CLASS: &str = "holdfast.dev/diskClass";
const LOCALITY: &str = "holdfast.dev/locality";
const CLUSTER: &str = "holdfast.dev/cluster";
const ENCRYPTION: &str = "holdfast.dev/encryption";
const MAX_READ_IOPS: &str = "holdfast.dev/maxReadIops";
const MAX_WRITE_IOPS: &str = "holdfast.dev/maxWriteIops";
const MAX_READ_BPS: &str = "holdfast.dev/maxReadBps";
const MAX_WRITE_BPS: &str = "holdfast.dev/maxWriteBps";
const SHARE_BYTES_PER_INODE: &str = "holdfast.dev/shareBytesPerInode";
const SHARE_CACHE: &str = "holdfast.dev/shareCache";
const WHEN_FULL: &str = "holdfast.dev/whenFull";
const TRIM_EVERY: &str = "holdfast.dev/trimEvery";
pub(super) const TRASH_PERIOD: &str = "holdfast.dev/trashPeriod";
const MKFS_OPTIONS: &str = "holdfast.dev/mkfsOptions";
/// The provisioner moves this parameter into the capability; other COs leave it in the class.
pub(super) const FILE_SYSTEM: &str = "csi.storage.k8s.io/fstype";
/// Prefix of parameters that sidecars add, which describe the claim.
const METADATA_PREFIX: &str = "csi.storage.k8s.io/";
/// Parameters that the provisioner adds with `--extra-create-metadata`, and the annotations that store them.
pub(super) const METADATA: [(&str, &str); 3] = [
    ("csi.storage.k8s.io/pv/name", "holdfast.dev/pv"),
    ("csi.storage.k8s.io/pvc/name", VOLUME_CLAIM),
    ("csi.storage.k8s.io/pvc/namespace", VOLUME_CLAIM_NAMESPACE),
];

const REPLICAS_EXPECTED: &str = "1 to 5 are allowed";

/// Sizes are whole multiples of this: a usual unit, and far above the 4 KiB that the cluster requires.
const STEP_BYTES: u64 = 1 << 20;
pub const SIZE_BYTES_MIN: u64 = 1 << 20;
pub const SIZE_BYTES_MAX: u64 = 64 << 40;
/// Used if the request gives no size.
const SIZE_BYTES_DEFAULT: u64 = 1 << 30;

#[derive(Debug, thiserror::Error)]
pub enum SpecError {
    #[error("the request lacks a volume name")]
    NoName,
    #[error(transparent)]
    Capability(#[from] CapabilityError),
    #[error("invalid class parameter {key}: {value:?}; {expected}")]
    Parameter { key: String, value: String, expected: &'static str },
    #[error(
        "the StorageClass parameter {0} is not known; known ones: replicas, logicalBlockSize, spread, diskClass, \
         locality, cluster, encryption, mkfsOptions, shareBytesPerInode, shareCache, whenFull, trimEvery, \
         trashPeriod, maxReadIops, maxWriteIops, maxReadBps and maxWriteBps"
    )]
    UnknownParameter(String),
    #[error("the StorageClass parameter {key} belongs to {whose} and is not supported; use instead: {ours}")]
    ForeignParameter { key: String, whose: &'static str, ours: &'static str },
    #[error("cannot create a volume in cluster {desired}: this driver belongs to cluster {ours}")]
    OtherCluster { desired: String, ours: String },
    #[error("the content source names neither a snapshot nor a volume")]
    Source,
    #[error("the source of the volume has {source_bytes} bytes, more than the requested {limit}")]
    SmallerThanSource { source_bytes: u64, limit: u64 },
    #[error(
        "the VolumeAttributesClass parameter {0} is not known; known ones: {REPLICAS}, {DISK_CLASS}, {LOCALITY}, \
         {MAX_READ_IOPS}, {MAX_WRITE_IOPS}, {MAX_READ_BPS} and {MAX_WRITE_BPS}"
    )]
    UnknownMutable(String),
    #[error("invalid annotation {APART} of the claim: {0:?}; 1 to 63 letters, digits and hyphens are allowed")]
    Apart(String),
    #[error("invalid capacity range: no size may be negative, nor required_bytes above limit_bytes")]
    Range,
    #[error("the capacity range contains no valid size: whole MiB from {least} to {SIZE_BYTES_MAX} bytes")]
    Size { least: u64 },
}

/// The parameters of a StorageClass.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Class {
    pub replicas: Option<i32>,
    pub logical_block_size: Option<i32>,
    pub spread: Spread,
    pub encryption: Option<KeyProvider>,
    pub share_bytes_per_inode: Option<u64>,
    pub limits: Limits,
    pub policy: Policy,
    pub volume_context: BTreeMap<String, String>,
    /// Parameters that are unknown to this driver, and ignored.
    pub unknown: Vec<String>,
}

/// The parameters of a VolumeAttributesClass; what it does not name stays as it is.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Mutable {
    pub replicas: Option<i32>,
    pub limits: Limits,
    pub policy: Policy,
}

/// The fields of [`Placement`] that both kinds of classes set; `None` leaves one as it is.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Policy {
    pub disk_class: Option<String>,
    pub locality: Option<Locality>,
}

/// Limits that a class sets, per second; zero removes a limit, `None` leaves it as it is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Limits {
    read_iops: Option<u64>,
    write_iops: Option<u64>,
    read_bytes: Option<u64>,
    write_bytes: Option<u64>,
}

/// The volume that a request describes.
#[derive(Clone, Debug, PartialEq)]
pub struct DesiredVolume {
    /// Name of the Volume object.
    pub object: String,
    pub spec: VolumeSpec,
    pub annotations: BTreeMap<String, String>,
    pub labels: BTreeMap<String, String>,
    /// The size of the source, if the caller knows it.
    pub source_bytes: Option<u64>,
    pub volume_context: BTreeMap<String, String>,
    /// The same as in [`Class`].
    pub unknown: Vec<String>,
    size: Sizes,
}

/// The acceptable sizes, from `required` to `limit`, both included.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sizes {
    /// The size to create.
    pub bytes: u64,
    required: u64,
    limit: u64,
}

impl DesiredVolume {
    /// `ours`: the cluster that this driver belongs to.
    pub fn of(request: &CreateVolumeRequest, ours: &ClusterRef) -> Result<DesiredVolume, SpecError> {
        if request.name.is_empty() {
            return Err(SpecError::NoName);
        }
        let accesses = Access::of_all(&request.volume_capabilities)?;
        let source = request.volume_content_source.as_ref().map(source).transpose()?;
        let mutable = Mutable::of(&request.mutable_parameters)?;
        let mut class = Class::of(&request.parameters, ours)?;
        if source.is_some() {
            class.volume_context.insert(context::HAS_SOURCE.into(), "true".into());
        }
        let is_share = accesses.iter().any(Access::needs_share);
        if is_share && class.volume_context.get(context::FILE_SYSTEM).is_some_and(|name| name == FileSystem::Xfs.name())
        {
            return Err(CapabilityError::SharedXfs.into());
        }
        let least = accesses.iter().map(|access| class.least_bytes(access)).fold(SIZE_BYTES_MIN, u64::max);
        let size = Sizes::of(request.capacity_range.as_ref(), least)?;
        let limits = [class.limits, mutable.limits].into_iter().filter(|limits| *limits != Limits::default());
        let annotation = |(key, annotation): (&str, &str)| {
            Some((annotation.to_owned(), request.parameters.get(key).filter(|value| !value.is_empty())?.clone()))
        };
        let inodes = class
            .share_bytes_per_inode
            .filter(|_| is_share)
            .map(|bytes| (BYTES_PER_INODE_LABEL.to_owned(), bytes.to_string()));
        Ok(DesiredVolume {
            object: names::object_name(&request.name),
            spec: VolumeSpec {
                cluster_ref: ours.clone(),
                size: quantity::exact(size.bytes),
                replicas: mutable.replicas.or(class.replicas),
                logical_block_size: class.logical_block_size,
                placement: mutable.policy.change(class.policy.change(Placement {
                    preferred_nodes: preferred(request.accessibility_requirements.as_ref()),
                    spread: class.spread,
                    ..Placement::default()
                })),
                qos: limits.fold(None, |qos, limits| Some(limits.change(qos.unwrap_or_default()))),
                source,
                encryption: class.encryption,
                service: is_share.then_some(Service::Share),
            },
            labels: BTreeMap::new(),
            source_bytes: None,
            annotations: METADATA.into_iter().filter_map(annotation).chain(inodes).collect(),
            volume_context: class.volume_context,
            unknown: class.unknown,
            size,
        })
    }

    /// `set`: the annotation of its claim. With the namespace, nobody moves the volumes of others.
    pub fn keep_apart(&mut self, namespace: &str, set: &str) -> Result<(), SpecError> {
        let name = set.trim().to_ascii_lowercase();
        if !names::is_label(&name) {
            return Err(SpecError::Apart(set.chars().take(80).collect()));
        }
        self.spec.placement.apart = Some(format!("{namespace}/{name}"));
        Ok(())
    }

    /// Raises the size to that of the volume's source if the request sets only a limit or nothing. Fails if the
    /// requested size is too small for the source.
    pub fn fit_source(&mut self, source_bytes: u64) -> Result<(), SpecError> {
        if self.size.required == 0 && source_bytes <= self.size.limit {
            self.spec.size = quantity::exact(source_bytes);
        } else if self.size.bytes < source_bytes {
            let limit = if self.size.required == 0 { self.size.limit } else { self.size.bytes };
            return Err(SpecError::SmallerThanSource { source_bytes, limit });
        }
        Ok(())
    }

    /// Compares with an existing volume of the same name: returns how it differs, `None` if it is the requested one.
    pub fn differs(&self, present: &Volume) -> Option<String> {
        let (ours, theirs) = (&self.spec, &present.spec);
        if ours.cluster_ref != theirs.cluster_ref {
            return Some("it belongs to another cluster".into());
        }
        if ours.service != theirs.service {
            return Some(
                "only one of the two is a file system for several nodes, a keyspace, or a part of a store".into(),
            );
        }
        match quantity::bytes(&theirs.size) {
            Ok(bytes) if (self.size.required..=self.size.limit).contains(&bytes) => {}
            _ => return Some(format!("its size is {}, not {}", theirs.size.0, ours.size.0)),
        }
        // The original request is not known for a volume whose object was lost and created again.
        if present.metadata.annotations.iter().flatten().any(|(key, _)| key == ADOPTED) {
            return None;
        }
        if ours.source != theirs.source {
            return Some("it was created from another source".into());
        }
        if ours.encryption != theirs.encryption {
            return Some("its encryption differs".into());
        }
        if ours.replicas != theirs.replicas {
            return Some("it has another number of replicas".into());
        }
        if ours.qos != theirs.qos {
            return Some("it has other QoS limits".into());
        }
        if ours.logical_block_size != theirs.logical_block_size {
            return Some("it has another logical block size".into());
        }
        (ours.placement.spread != theirs.placement.spread).then(|| "its replicas are spread differently".into())
    }
}

impl Class {
    pub fn of(parameters: &BTreeMap<String, String>, ours: &ClusterRef) -> Result<Class, SpecError> {
        let mut class = Class::default();
        for (key, value) in parameters {
            let refuse = |expected| SpecError::Parameter { key: key.clone(), value: value.clone(), expected };
            match key.as_str() {
                REPLICAS => class.replicas = Some(replicas(value).ok_or_else(|| refuse(REPLICAS_EXPECTED))?),
                BLOCK => {
                    let number = value.trim().parse().ok().filter(|number| matches!(number, 512 | 4096));
                    class.logical_block_size = Some(number.ok_or_else(|| refuse("512 and 4096 are allowed"))?);
                }
                SPREAD => {
                    class.spread = match value.trim().to_ascii_lowercase().as_str() {
                        "node" => Spread::Node,
                        "zone" => Spread::Zone,
                        _ => return Err(refuse("node and zone are allowed")),
                    };
                }
                ENCRYPTION => {
                    class.encryption = match value.trim().to_ascii_lowercase().as_str() {
                        "secret" => Some(KeyProvider::Secret),
                        "kms" => Some(KeyProvider::Kms),
                        "none" => None,
                        _ => return Err(refuse("secret, kms and none are allowed")),
                    };
                }
                _ if class.limits.set(key, value)? || class.policy.set(key, value)? => {}
                CLUSTER => {
                    let name = format!("{}/{}", ours.namespace, ours.name);
                    if value.trim() != name {
                        return Err(SpecError::OtherCluster { desired: value.clone(), ours: name });
                    }
                }
                MKFS_OPTIONS => drop(class.volume_context.insert(context::MKFS_OPTIONS.into(), value.clone())),
                SHARE_BYTES_PER_INODE => {
                    let bytes = quantity::bytes(&Quantity(value.trim().into()))
                        .ok()
                        .filter(|bytes| BYTES_PER_INODE.contains(bytes));
                    class.share_bytes_per_inode = Some(bytes.ok_or_else(|| refuse(BYTES_PER_INODE_EXPECTED))?);
                }
                SHARE_CACHE => match value.trim().to_ascii_lowercase().as_str() {
                    "1s" => {}
                    "0s" | "0" => drop(class.volume_context.insert(context::NO_SHARE_CACHE.into(), "true".into())),
                    _ => return Err(refuse("1s and 0s are allowed")),
                },
                WHEN_FULL => {
                    value.parse::<WhenFull>().map_err(refuse)?;
                    class.volume_context.insert(context::WHEN_FULL.into(), value.clone());
                }
                TRIM_EVERY => {
                    let every: TrimEvery = value.parse().map_err(refuse)?;
                    class.volume_context.insert(context::TRIM_EVERY.into(), every.to_string());
                }
                TRASH_PERIOD => {
                    parse_interval(value).map_err(refuse)?;
                    class.volume_context.insert(context::TRASH_PERIOD.into(), value.clone());
                }
                FILE_SYSTEM if value.is_empty() => {}
                FILE_SYSTEM => {
                    let kind: FileSystem = value.parse().map_err(|_| refuse("ext4 and xfs are allowed"))?;
                    class.volume_context.insert(context::FILE_SYSTEM.into(), kind.name().into());
                }
                _ if key.starts_with(PREFIX) => return Err(SpecError::UnknownParameter(key.clone())),
                _ => match foreign::known(key) {
                    Some((whose, ours)) => {
                        return Err(SpecError::ForeignParameter { key: key.clone(), whose, ours });
                    }
                    None if key.starts_with(METADATA_PREFIX) => {}
                    None => class.unknown.push(key.clone()),
                },
            }
        }
        Ok(class)
    }

    /// The smallest volume for this use: each file system has a minimum size.
    fn least_bytes(&self, access: &Access) -> u64 {
        let Kind::Mount { file_system, .. } = &access.kind else { return SIZE_BYTES_MIN };
        if access.needs_share() {
            return SHARE_BYTES_MIN;
        }
        let class = || self.volume_context.get(context::FILE_SYSTEM)?.parse().ok();
        file_system.or_else(class).unwrap_or(FileSystem::Ext4).least_bytes()
    }
}

impl Mutable {
    pub fn of(parameters: &BTreeMap<String, String>) -> Result<Mutable, SpecError> {
        let mut mutable = Mutable::default();
        for (key, value) in parameters {
            match key.as_str() {
                REPLICAS => {
                    let (key, value, expected) = (key.clone(), value.clone(), REPLICAS_EXPECTED);
                    let number = replicas(&value);
                    mutable.replicas = Some(number.ok_or(SpecError::Parameter { key, value, expected })?);
                }
                _ if mutable.policy.set(key, value)? => {}
                _ if mutable.limits.set(key, value)? || key.starts_with(METADATA_PREFIX) => {}
                _ => return Err(SpecError::UnknownMutable(key.clone())),
            }
        }
        Ok(mutable)
    }
}

impl Policy {
    /// Sets the field that `key` names; returns false if it names none.
    fn set(&mut self, key: &str, value: &str) -> Result<bool, SpecError> {
        let refuse = |expected| Err(SpecError::Parameter { key: key.to_owned(), value: value.to_owned(), expected });
        match (key, value.trim().to_ascii_lowercase().as_str()) {
            (DISK_CLASS, class) if names::is_label(class) => self.disk_class = Some(class.to_owned()),
            (DISK_CLASS, _) => return refuse("the name of one class, such as ssd, and any are allowed"),
            (LOCALITY, "follow") => self.locality = Some(Locality::Follow),
            (LOCALITY, "none") => self.locality = Some(Locality::None),
            (LOCALITY, _) => return refuse("follow and none are allowed"),
            _ => return Ok(false),
        }
        Ok(true)
    }

    /// Returns a volume's placement with these changes applied.
    pub fn change(self, former: Placement) -> Placement {
        Placement {
            disk_class: self.disk_class.or(former.disk_class),
            locality: self.locality.or(former.locality),
            ..former
        }
    }
}

impl Limits {
    /// Sets the limit that `key` names; returns false if it names none.
    fn set(&mut self, key: &str, value: &str) -> Result<bool, SpecError> {
        let (limit, is_size) = match key {
            MAX_READ_IOPS => (&mut self.read_iops, false),
            MAX_WRITE_IOPS => (&mut self.write_iops, false),
            MAX_READ_BPS => (&mut self.read_bytes, true),
            MAX_WRITE_BPS => (&mut self.write_bytes, true),
            _ => return Ok(false),
        };
        let (range, expected) = match is_size {
            false => (10..=1_000_000_000, "10 to 1000000000 and none are allowed"),
            true => (64 << 10..=1_000_000_000_000, "64Ki to 1T and none are allowed"),
        };
        let value = value.trim();
        let number = match is_size {
            _ if value.eq_ignore_ascii_case("none") => Some(0),
            false => value.parse().ok().filter(|number| range.contains(number)),
            true => quantity::bytes(&Quantity(value.to_owned())).ok().filter(|number| range.contains(number)),
        };
        let refused = || SpecError::Parameter { key: key.to_owned(), value: value.to_owned(), expected };
        *limit = Some(number.ok_or_else(refused)?);
        Ok(true)
    }

    /// Returns a volume's limits with these changes applied.
    pub fn change(self, qos: Qos) -> Qos {
        let iops = |new: Option<u64>, old: Option<i64>| match new {
            None => old,
            Some(new) => i64::try_from(new).ok().filter(|new| *new != 0),
        };
        // Always in the same notation, so that limits can be compared.
        let bytes = |new: Option<u64>, old: Option<Quantity>| {
            let old = || old.as_ref().and_then(|old| quantity::bytes(old).ok());
            new.or_else(old).filter(|limit| *limit != 0).map(quantity::exact)
        };
        Qos {
            max_read_iops: iops(self.read_iops, qos.max_read_iops),
            max_write_iops: iops(self.write_iops, qos.max_write_iops),
            max_read_bps: bytes(self.read_bytes, qos.max_read_bps),
            max_write_bps: bytes(self.write_bytes, qos.max_write_bps),
        }
    }
}

impl Sizes {
    /// Chooses a size in the range, of at least `least` bytes.
    pub fn of(range: Option<&CapacityRange>, least: u64) -> Result<Sizes, SpecError> {
        let range = range.copied().unwrap_or_default();
        let number = |bytes: i64| u64::try_from(bytes).map_err(|_| SpecError::Range);
        let (required, limit) = (number(range.required_bytes)?, number(range.limit_bytes)?);
        let limit = if limit == 0 { u64::MAX } else { limit };
        if required > limit {
            return Err(SpecError::Range);
        }
        let desired = if required == 0 { SIZE_BYTES_DEFAULT.min(limit) } else { required.max(least) };
        // If only a limit is given, the size is rounded down.
        let bytes =
            if required == 0 { desired / STEP_BYTES * STEP_BYTES } else { desired.next_multiple_of(STEP_BYTES) };
        if !(least..=SIZE_BYTES_MAX).contains(&bytes) || bytes > limit {
            return Err(SpecError::Size { least });
        }
        Ok(Sizes { bytes, required, limit })
    }
}

fn replicas(value: &str) -> Option<i32> {
    value.trim().parse().ok().filter(|number| (1..=5).contains(number))
}

fn source(source: &VolumeContentSource) -> Result<VolumeSource, SpecError> {
    match source.r#type.as_ref().ok_or(SpecError::Source)? {
        Type::Snapshot(from) => Ok(match handle::parse(&from.snapshot_id) {
            Some(backup) => VolumeSource { backup: Some(backup), ..VolumeSource::default() },
            None => VolumeSource { snapshot: Some(from.snapshot_id.clone()), ..VolumeSource::default() },
        }),
        Type::Volume(from) => Ok(VolumeSource { volume: Some(from.volume_id.clone()), ..VolumeSource::default() }),
    }
}

/// The source of a volume, as CSI represents it.
pub fn content_source(spec: &VolumeSpec) -> Option<VolumeContentSource> {
    let VolumeSource { snapshot, volume, backup } = spec.source.clone()?;
    let snapshot = snapshot.or(backup.as_ref().map(handle::of));
    let of_snapshot = |snapshot_id| Type::Snapshot(SnapshotSource { snapshot_id });
    let of_volume = |volume_id| Type::Volume(volume_content_source::VolumeSource { volume_id });
    Some(VolumeContentSource { r#type: snapshot.map(of_snapshot).or(volume.map(of_volume)) })
}

/// The node whose pod waits for the volume. The CO's further preferences do not indicate where replicas are best
/// placed, and nodes that are merely possible are not preferred.
fn preferred(requirement: Option<&TopologyRequirement>) -> Vec<String> {
    let first = requirement.and_then(|requirement| requirement.preferred.first());
    first.and_then(|topology| topology.segments.get(TOPOLOGY_NODE)).cloned().into_iter().collect()
}

#[cfg(test)]
mod tests;
