use std::fs;
use std::os::unix::fs::FileExt;
use std::process::Command;

use holdfast_storage_node_store::superblock::FormatOptions;
use holdfast_types::id::ClusterId;

use super::*;

/// A device of 1 GiB at this place in a sysfs with these further attributes.
fn described(place: &str, attributes: &[(&str, &str)]) -> Option<BlockDevice> {
    let root = tempfile::tempdir().unwrap();
    let sysfs = root.path().join(place);
    for (name, value) in [("size", "2097152")].iter().chain(attributes) {
        fs::create_dir_all(sysfs.join(name).parent().unwrap()).unwrap();
        fs::write(sysfs.join(name), format!("{value}\n")).unwrap();
    }
    BlockDevice::read(Path::new("/dev/described"), &sysfs)
}

#[test]
fn a_rule_without_a_path_selects_whole_local_disks_only() {
    let selected = |place, attributes| described(place, attributes).map(|device| device.meets(&DeviceRule::default()));
    assert_eq!(selected("ata1/block/sda", &[]), Some(true));
    assert_eq!(selected("nvme-subsys0/nvme0n1", &[("device/nvme0/transport", "pcie")]), Some(true));
    assert_eq!(selected("nvme-subsys1/nvme1n1", &[("device/nvme1/transport", "tcp")]), Some(false));
    assert_eq!(selected("nvme1/nvme1n1", &[("device/transport", "rdma")]), Some(false));
    assert_eq!(selected("host3/session1/block/sdb", &[]), Some(false));
    assert_eq!(selected("usb1/block/sdc", &[("removable", "1")]), Some(false));
    assert_eq!(selected("ata1/block/sda/sda1", &[("partition", "1")]), Some(false));
    assert_eq!(selected("block/dm-0", &[]), Some(false));
    assert_eq!(selected("block/rbd0", &[]), Some(false));
    assert_eq!(selected("block/loop0", &[("loop/backing_file", "/holdfast-a-1")]), None, "a volume is never a disk");
    assert_eq!(selected("block/nbd0", &[]), None);
}

#[test]
fn a_device_must_meet_every_condition_of_a_rule() {
    let device = described("sda", &[("device/model", "Fast SSD 870   "), ("queue/rotational", "0")]).unwrap();
    let meets = |rule: &str| device.meets(&serde_json::from_str(rule).unwrap());
    assert!(meets(r#"{"model": "fast ssd 8?0", "rotational": false, "minBytes": 1073741824, "maxBytes": 1073741824}"#));
    for rule in [r#"{"model": "SSD*"}"#, r#"{"rotational": true}"#, r#"{"minBytes": 1073741825}"#, r#"{"maxBytes": 9}"#]
    {
        assert!(!meets(rule), "{rule}");
    }
}

#[test]
fn two_paths_to_one_disk_are_one_device() {
    let identity = |name, id| described(name, &[("device/wwid", id)]).unwrap().identity;
    assert_eq!(identity("sda", "naa.1"), identity("sdb", "naa.1"));
    assert_ne!(identity("sda", ""), identity("sdb", ""));
}

/// A link to a loop device over a new file, with one byte at `data_at`.
struct Loop(PathBuf);

impl Loop {
    fn new(link: PathBuf, bytes: u64, data_at: Option<u64>) -> Loop {
        let image = link.with_extension("image");
        let file = File::create_new(&image).unwrap();
        file.set_len(bytes).unwrap();
        data_at.into_iter().for_each(|offset| file.write_all_at(&[1], offset).unwrap());
        let output = Command::new("losetup").args(["--find", "--show"]).arg(&image).output().unwrap();
        std::os::unix::fs::symlink(String::from_utf8(output.stdout).unwrap().trim_end(), &link).unwrap();
        Loop(link)
    }

    fn format(&self, node: NodeId, disk: DiskId) {
        let options = FormatOptions::new(ClusterId::from_bytes([9; 16]).unwrap(), node, disk);
        Store::format(&FileDevice::open(&self.0).unwrap(), &FormatOptions { groups_max: 8, ..options }).unwrap();
    }
}

impl Drop for Loop {
    fn drop(&mut self) {
        let _ = Command::new("losetup").arg("--detach").arg(&self.0).status();
    }
}

#[test]
fn only_empty_devices_and_own_disks_are_used_needs_root() {
    const BYTES: u64 = DISK_BYTES_MIN;
    let directory = tempfile::tempdir().unwrap();
    let dir = directory.path();
    let [node, other] = [1, 2].map(|byte| NodeId::from_bytes([byte; 16]).unwrap());
    let disk = DiskId::from_bytes([3; 16]).unwrap();
    let device = |name: &str, bytes, data_at| Loop::new(dir.join(name), bytes, data_at);
    let [own, foreign, claimed, _empty] = ["a", "b", "c", "d"].map(|name| device(name, BYTES, None));
    let _others = [device("e", BYTES, Some(70_000)), device("f", BYTES, Some(BYTES - 9)), device("g", 1 << 20, None)];
    std::os::unix::fs::symlink(dir.join("d"), dir.join("h")).unwrap();
    own.format(node.of_disk(1), disk);
    foreign.format(other, disk);
    let _claim = FileDevice::open(&claimed.0).unwrap();
    let scanned = |pattern: &str| -> Vec<String> {
        let rule = DeviceRule { path: Some(format!("{}/{pattern}", dir.display())), ..DeviceRule::default() };
        Selection::update(dir, |selection| _ = selection.rules.insert(rule.clone())).unwrap();
        let reserved_devices = Some(dir.join("reserved"));
        let config =
            Config { dir: dir.into(), device_rules: vec![rule], reserved_devices, ..crate::config::tests::config() };
        let relative = |device: Scanned| Some(device.to_string().strip_prefix(dir.to_str()?)?.to_owned());
        scan(&config, node).unwrap().into_iter().filter_map(relative).collect()
    };
    let expected = [
        "/a is a disk of this storage node",
        "/b is a disk of another storage node",
        "/c is used by another process",
        "/d is empty",
        "/e contains data",
        "/f contains data",
        "/g is smaller than 256 MiB",
    ];
    assert!(scanned("*")[3].starts_with("/d may be in use: failed to read the reserved devices"));
    fs::write(dir.join("reserved"), "").unwrap();
    let all = scanned("*");
    assert!(
        all.len() == expected.len() && all.iter().zip(expected).all(|(line, start)| line.starts_with(start)),
        "{all:?}"
    );
    fs::write(dir.join("reserved"), format!("/dev/absent\n{0}/a\r\n{0}/h\r\n", dir.display())).unwrap();
    let reserved = scanned("*");
    assert!(reserved[0] == expected[0] && reserved[3].starts_with("/d is reserved as"), "{reserved:?}");
    fs::write(dir.join("reserved"), "").unwrap();
    let narrowed = scanned("none");
    assert_eq!([&narrowed[0], &narrowed[3]], [expected[0], "/d is selected by no rule"]);
    Selection::update(dir, |selection| _ = selection.released.insert(disk)).unwrap();
    assert_eq!(scanned("*")[0], "/a was removed or declared lost");
    assert_eq!(scanned("none")[0], expected[0], "the node has no other disk to run with");
}

#[test]
fn disks_of_clouds_and_of_fibre_channel_are_recognised() {
    let is_of_service = |place, model| described(place, &[("device/model", model)]).unwrap().is_of_storage_service;
    assert!(
        is_of_service("nvme1n1", "Amazon Elastic Block Store") && is_of_service("host1/rport-1:0-0/block/sdb", "LUN")
    );
    assert!(!is_of_service("nvme1n1", "Amazon EC2 NVMe Instance Storage"));
}

/// Returns what the program has printed.
fn run(program: &str, arguments: &[&str]) -> String {
    let output = Command::new(program).args(arguments).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap().trim_end().to_owned()
}

#[test]
fn a_pinned_volume_and_partitions_of_others_are_not_empty_needs_root() {
    let directory = tempfile::tempdir().unwrap();
    let objection = |path: &str, pattern: Option<&str>| {
        let rule = DeviceRule { path: pattern.map(str::to_owned), ..DeviceRule::default() };
        owners::objection(&BlockDevice::at(Path::new(path)).unwrap(), &[rule]).unwrap().unwrap_or_default()
    };
    let disk = Loop::new(directory.path().join("disk"), 64 << 20, None);
    let path = fs::read_link(&disk.0).unwrap().display().to_string();
    assert_eq!(objection(&path, None), "");
    let cloud = BlockDevice { is_of_storage_service: true, ..BlockDevice::at(&disk.0).unwrap() };
    assert!(owners::objection(&cloud, &[DeviceRule::default()]).unwrap().is_some());
    let pin = Loop(run("losetup", &["--find", "--show", &path]).into());
    assert!(objection(&path, Some(&path)).contains("as a volume of a pod"));
    drop(pin);

    // A table of MBR with partitions of 8 MiB: two of Linux, and one of another type.
    let mut table = [0; 512];
    for (number, kind) in [0x83, 0x83, 0xda].into_iter().enumerate() {
        let entry = &mut table[446 + 16 * number..][..16];
        entry[4] = kind;
        entry[8..12].copy_from_slice(&(2048 + 16384 * number as u32).to_le_bytes());
        entry[12..].copy_from_slice(&16384_u32.to_le_bytes());
    }
    table[510..].copy_from_slice(&[0x55, 0xaa]);
    File::options().write(true).open(&path).unwrap().write_all_at(&table, 0).unwrap();
    run("partx", &["--add", &path]);
    let [first, second, third] = [1, 2, 3].map(|number| format!("{path}p{number}"));
    let found = [(&second, "/dev/*"), (&third, "/dev/*"), (&third, &third)]
        .map(|(path, pattern)| objection(path, Some(pattern)));
    let system = FileDevice::open(Path::new(&first)).unwrap();
    let beside = ["/dev/*", "/dev/loop*p2"].map(|pattern| objection(&second, Some(pattern)));
    drop(system);
    run("partx", &["--delete", &path]);
    assert!(found[0].is_empty() && found[1].contains("reserved") && found[2].is_empty(), "{found:?}");
    assert!(beside[0].contains("which is in use") && beside[1].is_empty(), "{beside:?}");
}
