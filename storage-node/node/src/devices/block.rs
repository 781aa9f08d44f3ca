//! [`BlockDevice`]: what the kernel reports about a device in sysfs, and whether it meets a rule. No device is opened.

use std::fs;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use glob::{MatchOptions, Pattern};
use holdfast_storage_node_store::device::BLOCK_BYTES;
use holdfast_types::device_rule::DeviceRule;

/// How the kernel's names of disks begin: SCSI and SATA, NVMe, virtio, Xen, persistent memory.
const DISK_NAMES: [&str; 5] = ["sd", "nvme", "vd", "xvd", "pmem"];
/// How the models of the network disks of clouds begin: AWS, Google, Azure, Oracle, Alibaba.
const CLOUD_MODELS: [&str; 7] = [
    "Amazon Elastic Block Store",
    "PersistentDisk",
    "nvme_card-pd",
    "Virtual Disk",
    "MSFT NVMe Accelerator",
    "BlockVolume",
    "Alibaba Cloud Elastic Block",
];
/// The unit of sizes in sysfs, whatever the device's own sectors are.
const SECTOR_BYTES: u64 = 512;

#[derive(Clone, Debug)]
pub(super) struct BlockDevice {
    pub path: PathBuf,
    /// The same for all paths to one disk, also through different adapters.
    pub identity: String,
    /// In whole blocks.
    pub bytes: u64,
    pub model: String,
    pub is_rotational: bool,
    pub is_read_only: bool,
    /// A whole disk that is neither removable nor reached over iSCSI or NVMe over Fabrics, as volumes of other storage
    /// systems are.
    pub is_local: bool,
    /// A disk of a cloud or of a SAN. A volume of another driver cannot be distinguished from it.
    pub is_of_storage_service: bool,
    /// The name of the whole disk in `/dev`, if this is a partition.
    pub partition_of: Option<String>,
}

impl BlockDevice {
    /// `None` if no block device is there, or one that can never be a disk.
    pub fn at(path: &Path) -> Option<BlockDevice> {
        let number = fs::metadata(path).ok().filter(|found| found.file_type().is_block_device())?.rdev();
        BlockDevice::with_number(path, number)
    }

    /// The device at this path, or that of the file system if a file is there.
    pub fn below(path: &Path) -> Option<BlockDevice> {
        BlockDevice::at(path).or_else(|| BlockDevice::with_number(path, fs::metadata(path).ok()?.dev()))
    }

    fn with_number(path: &Path, number: u64) -> Option<BlockDevice> {
        let sysfs = fs::canonicalize(format!("/sys/dev/block/{}:{}", libc::major(number), libc::minor(number))).ok()?;
        BlockDevice::read(path, &sysfs)
    }

    pub(super) fn read(path: &Path, sysfs: &Path) -> Option<BlockDevice> {
        let partition = attribute(sysfs, "partition");
        let disk = if partition.is_empty() { sysfs } else { sysfs.parent()? };
        let name = disk.file_name()?.to_str()?;
        // A volume's content is chosen by its user, and reading it may wait for this storage node.
        if attribute(disk, "loop/backing_file").starts_with("/holdfast-") || name.starts_with("nbd") {
            return None;
        }
        let bytes = attribute(sysfs, "size").parse::<u64>().ok().filter(|sectors| *sectors > 0)? * SECTOR_BYTES;
        let world_wide =
            ["wwid", "device/wwid"].map(|name| attribute(disk, name)).into_iter().find(|id| !id.is_empty());
        let is_disk = partition.is_empty() && DISK_NAMES.iter().any(|prefix| name.starts_with(prefix));
        Some(BlockDevice {
            path: path.to_owned(),
            identity: format!("{} {partition}", world_wide.as_deref().unwrap_or(name)),
            bytes: bytes - bytes % BLOCK_BYTES as u64,
            model: attribute(disk, "device/model"),
            is_rotational: attribute(disk, "queue/rotational") == "1",
            is_read_only: attribute(sysfs, "ro") == "1",
            is_local: is_disk && attribute(disk, "removable") != "1" && !is_remote(disk),
            is_of_storage_service: is_of_storage_service(disk),
            partition_of: (!partition.is_empty()).then(|| name.to_owned()),
        })
    }

    pub fn meets(&self, rule: &DeviceRule) -> bool {
        let any_case = MatchOptions { case_sensitive: false, ..MatchOptions::new() };
        let has_model = |model: &str| Pattern::new(model).is_ok_and(|model| model.matches_with(&self.model, any_case));
        rule.model.as_deref().is_none_or(has_model)
            && rule.rotational.is_none_or(|rotational| rotational == self.is_rotational)
            && (rule.min_bytes.unwrap_or(0)..=rule.max_bytes.unwrap_or(u64::MAX)).contains(&self.bytes)
            && match &rule.path {
                Some(pattern) => matching(pattern).any(|device| device.identity == self.identity),
                None => self.is_local,
            }
    }
}

/// The devices at the paths that match the pattern, in the order of these paths.
pub(super) fn matching(pattern: &str) -> impl Iterator<Item = BlockDevice> + use<> {
    glob::glob(pattern).into_iter().flatten().flatten().filter_map(|path| BlockDevice::at(&path))
}

pub(super) fn local() -> impl Iterator<Item = BlockDevice> {
    DISK_NAMES.iter().flat_map(|prefix| matching(&format!("/dev/{prefix}*"))).filter(|device| device.is_local)
}

fn is_of_storage_service(disk: &Path) -> bool {
    let is_fibre_channel = disk.iter().any(|part| part.as_encoded_bytes().starts_with(b"rport-"));
    let model = attribute(disk, "device/model");
    // DigitalOcean and Hetzner call theirs just that.
    is_fibre_channel || model == "Volume" || CLOUD_MODELS.iter().any(|cloud| model.starts_with(cloud))
}

fn is_remote(disk: &Path) -> bool {
    let is_iscsi = disk.iter().any(|part| part.as_encoded_bytes().starts_with(b"session"));
    // The device of an NVMe namespace is its controller, or a subsystem with links to its controllers.
    let device = disk.join("device");
    let controllers = fs::read_dir(&device).into_iter().flatten().flatten().map(|entry| entry.path());
    let mut transports = controllers.chain([device]).map(|controller| attribute(&controller, "transport"));
    is_iscsi || transports.any(|transport| !transport.is_empty() && transport != "pcie")
}

/// Empty if the device has no such attribute.
pub(super) fn attribute(directory: &Path, name: &str) -> String {
    fs::read_to_string(directory.join(name)).unwrap_or_default().trim().to_owned()
}
