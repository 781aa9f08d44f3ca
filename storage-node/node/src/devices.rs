//! Finds the devices of a storage node: its own disks, and the empty devices that its rules select.
//!
//! Only `claim` writes to a device. A device is read if a present or former rule matches it, apart from the rule's
//! upper limit of the size; no other is opened. A device that does not answer in time is not used.

mod block;
pub(crate) mod claim;
mod owners;
mod probes;
pub(crate) mod smart;

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, ensure};
use holdfast_storage_node_disk::file::{FileDevice, usable_bytes};
use holdfast_storage_node_store::group::OpenError;
use holdfast_storage_node_store::store::Store;
use holdfast_types::device_rule::DeviceRule;
use holdfast_types::id::{DiskId, NODE_DISKS_MAX, NodeId};
use holdfast_wire_transport::pki::Identity;

use self::block::BlockDevice;
use self::probes::Probes;
use crate::config::{Config, DISK_BYTES_MIN};
use crate::records::Selection;

/// The kernel's default time limit for a request to a SCSI or NVMe disk. It allows for a disk that spins up.
const ANSWER_WITHIN: Duration = Duration::from_secs(30);

static PROBES: Probes = Probes::new(ANSWER_WITHIN);

/// A device as one scan found it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Scanned {
    pub(crate) path: PathBuf,
    pub(crate) bytes: u64,
    pub(crate) model: String,
    /// It is a whole disk in this host, so it may have SMART.
    pub(crate) is_local: bool,
    pub(crate) verdict: Verdict,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// The configuration names its path.
    Named,
    Own(DiskId),
    Empty,
    /// The metadata plane needs none of the disks that this node has on it; the first one is named.
    Released(DiskId),
    NotSelected,
    /// It contains data of others; the text says which.
    Foreign(String),
    Unusable(String),
}

pub(crate) struct DiskClass {
    pub(crate) name: String,
    /// Nobody has configured it.
    pub(crate) is_detected: bool,
}

impl Verdict {
    /// Whether a node that starts now uses the device.
    pub(crate) fn is_used(&self) -> bool {
        matches!(self, Verdict::Named | Verdict::Own(_) | Verdict::Empty)
    }
}

impl std::fmt::Display for Scanned {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let state = match &self.verdict {
            Verdict::Named | Verdict::Own(_) => "is a disk of this storage node",
            Verdict::Empty => "is empty",
            Verdict::Released(_) => "was removed or declared lost",
            Verdict::NotSelected => "is selected by no rule",
            Verdict::Foreign(why) | Verdict::Unusable(why) => why,
        };
        write!(f, "{} {state}", self.path.display())
    }
}

/// The paths of the devices that a node with rules opens at its start.
///
/// # Errors
/// There is none; the message lists all devices with the reason.
pub(crate) fn select(config: &Config) -> Result<Vec<PathBuf>> {
    Selection::update(&config.dir, |selection| selection.rules.extend(config.device_rules.iter().cloned()))?;
    let (used, unused): (Vec<_>, Vec<_>) =
        scan(config, config.node()?)?.into_iter().partition(|device| device.verdict.is_used());
    let mut unused: Vec<String> = unused.iter().map(Scanned::to_string).collect();
    unused.iter().for_each(|why| tracing::info!("device not used: {why}"));
    unused.push("attach an empty disk that a rule selects, or change the rules".into());
    ensure!(!used.is_empty(), "the storage node has no usable device: {}", unused.join("; "));
    Ok(used.into_iter().map(|device| device.path).collect())
}

/// The present state of the devices that concern this node. Those that it has opened have the path of the configuration.
pub(crate) fn scan(config: &Config, node: NodeId) -> Result<Vec<Scanned>> {
    if !config.has_rules() {
        return Ok(config.devices.iter().filter_map(|path| named(path)).collect());
    }
    let selection = Selection::read(&config.dir)?;
    let (mut seen, mut scanned) = (BTreeSet::new(), Vec::new());
    let matched = selection.rules.iter().flat_map(|rule| rule.path.as_deref()).flat_map(block::matching);
    let opened = config.devices.iter().filter_map(|path| BlockDevice::at(path));
    for device in opened.chain(matched).chain(block::local()).filter(|device| seen.insert(device.identity.clone())) {
        let verdict = judge(config, &selection, node, &device);
        let BlockDevice { path, bytes, model, is_local, .. } = device;
        scanned.push(Scanned { path, bytes, model, is_local, verdict });
    }
    apply_limits(&mut scanned);
    Ok(scanned)
}

/// The class of each device of the configuration.
pub(crate) fn classes(config: &Config) -> Vec<DiskClass> {
    config.devices.iter().map(|path| class_of(config, path)).collect()
}

fn class_of(config: &Config, path: &Path) -> DiskClass {
    let device = BlockDevice::below(path);
    let of_rule = config.device_classes.iter().find(|it| device.as_ref().is_some_and(|device| device.meets(&it.rule)));
    if let Some(name) = of_rule.map(|it| &it.class).or(config.disk_class.as_ref()) {
        return DiskClass { name: name.clone(), is_detected: false };
    }
    let name = if device.is_some_and(|device| device.is_rotational) { "hdd" } else { "ssd" };
    DiskClass { name: name.to_owned(), is_detected: true }
}

fn named(path: &Path) -> Option<Scanned> {
    let bytes = File::open(path).and_then(|file| usable_bytes(&file)).ok()?;
    let (model, is_local) = BlockDevice::at(path).map(|device| (device.model, device.is_local)).unwrap_or_default();
    Some(Scanned { path: path.to_owned(), bytes, model, is_local, verdict: Verdict::Named })
}

fn judge(config: &Config, selection: &Selection, node: NodeId, device: &BlockDevice) -> Verdict {
    // A disk may have outgrown the rule that selected it.
    if !selection.rules.iter().any(|rule| device.meets(&DeviceRule { max_bytes: None, ..rule.clone() })) {
        return Verdict::NotSelected;
    }
    let (probed, released) = (device.clone(), selection.released.clone());
    let of_probe = config.clone();
    let content = PROBES.run(&device.path, move || content(&of_probe, &probed, node, &released));
    let content = content.unwrap_or_else(|error| Verdict::Unusable(format!("cannot be read: {error}")));
    match content {
        Verdict::Own(_) | Verdict::Released(_) => content,
        _ if !config.device_rules.iter().any(|rule| device.meets(rule)) => Verdict::NotSelected,
        Verdict::Empty if !config.devices.contains(&device.path) => {
            let rules: Vec<DeviceRule> =
                config.device_rules.iter().filter(|rule| device.meets(rule)).cloned().collect();
            let (probed, reserved) = (device.clone(), config.reserved_devices.clone());
            let objection = move || match owners::reservation(&probed, reserved.as_deref())? {
                None => owners::objection(&probed, &rules),
                reservation => Ok(reservation),
            };
            match PROBES.run(&device.path, objection) {
                Ok(None) => Verdict::Empty,
                Ok(Some(objection)) => Verdict::Unusable(objection),
                Err(error) => Verdict::Unusable(format!("may be in use: {error}")),
            }
        }
        _ => content,
    }
}

fn content(config: &Config, device: &BlockDevice, node: NodeId, released: &BTreeSet<DiskId>) -> io::Result<Verdict> {
    if device.bytes < DISK_BYTES_MIN {
        return Ok(Verdict::Unusable(format!("is smaller than {} MiB", DISK_BYTES_MIN >> 20)));
    }
    if device.is_read_only {
        return Ok(Verdict::Unusable("is read-only".into()));
    }
    let file = FileDevice::inspect(&device.path)?;
    Ok(match Store::probe(&file) {
        Ok(Some(superblock)) if node.disk_number(superblock.node).is_some() => {
            let is_released =
                |part: &FileDevice| matches!(Store::probe(part), Ok(Some(it)) if released.contains(&it.disk));
            match released.contains(&superblock.disk) && file.parts().is_ok_and(|parts| parts.iter().all(is_released)) {
                true => Verdict::Released(superblock.disk),
                false => Verdict::Own(superblock.disk),
            }
        }
        Ok(Some(superblock)) => {
            let (cluster, advice) = (superblock.cluster, reinstall_advice(config, superblock.node));
            Verdict::Foreign(format!("is a disk of another storage node, in the cluster {cluster}. {advice}"))
        }
        Ok(None) if claim::is_blank(&file, node)? => Verdict::Empty,
        Ok(None) | Err(OpenError::Foreign) => Verdict::Foreign("contains data that Holdfast did not write".into()),
        Err(OpenError::Io(error)) => return Err(error),
        Err(error) => Verdict::Unusable(format!("cannot be opened: {error}")),
    })
}

/// Has the name under which the owner of a disk ran on this host, if its certificate is still there.
pub(crate) fn reinstall_advice(config: &Config, owner: NodeId) -> String {
    let files = std::fs::read_dir(&config.pki).into_iter().flatten().flatten().map(|entry| entry.path());
    let found = files.filter(|path| path.extension().is_some_and(|kind| kind == "pem")).find_map(|path| {
        let id = Identity::load(&path, &path.with_extension("key")).ok()?.peer().id;
        let node = NodeId::from_bytes(id.to_be_bytes()).filter(|node| node.disk_number(owner).is_some())?;
        Some((path.file_stem()?.to_string_lossy().into_owned(), node))
    });
    // Otherwise this node has replaced that certificate, and so has the same name.
    let (name, node) = found.unwrap_or((config.name.clone(), owner));
    format!(
        "If Kubernetes was installed anew, do not erase it: see spec.formerMembers of the StorageCluster, which needs \
         name: {name}, nodeId: {node}"
    )
}

/// A node has at most [`NODE_DISKS_MAX`] disks, and those with data come first. It needs one to run and to report its
/// state, so it opens a released one if it has no other.
fn apply_limits(scanned: &mut [Scanned]) {
    let mut used: Vec<&mut Scanned> = scanned.iter_mut().filter(|device| device.verdict.is_used()).collect();
    used.sort_by_key(|device| device.verdict == Verdict::Empty);
    for surplus in used.iter_mut().skip(NODE_DISKS_MAX.into()) {
        surplus.verdict = Verdict::Unusable(format!("exceeds the limit of {NODE_DISKS_MAX} disks of a storage node"));
    }
    if used.is_empty()
        && let Some(device) = scanned.iter_mut().find(|device| matches!(device.verdict, Verdict::Released(_)))
        && let Verdict::Released(disk) = device.verdict
    {
        device.verdict = Verdict::Own(disk);
    }
}

#[cfg(test)]
mod tests;
