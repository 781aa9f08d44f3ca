use std::fs::{self, File, Permissions};
use std::os::unix::fs::{FileExt as _, MetadataExt as _, PermissionsExt as _, chown, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::fs::{XattrFlags, getxattr, setxattr};
use tempfile::TempDir;

use super::comparison::{Property, differences};
use super::progress::Reporter;
use super::{Arguments, SOURCE_CHANGES, copy};

const MIB: u64 = 1 << 20;

/// A directory with the subdirectories `source` and `target`.
fn trees() -> TempDir {
    let directory = tempfile::tempdir().unwrap();
    for side in ["source", "target"] {
        fs::create_dir(directory.path().join(side)).unwrap();
    }
    directory
}

fn arguments(directory: &TempDir, last: bool) -> Arguments {
    Arguments {
        source: directory.path().join("source"),
        target: directory.path().join("target"),
        last,
        root_group: None,
    }
}

fn copy_silently(arguments: &Arguments) {
    copy(arguments, &mut Reporter::new(|_| {})).unwrap();
}

/// Returns the error of a last copy whose source is changed when the verification begins.
fn copy_while_changed(directory: &TempDir, change: impl Fn()) -> String {
    let mut reporter = Reporter::new(|line| {
        if line.contains("Verifying") {
            change();
        }
    });
    copy(&arguments(directory, true), &mut reporter).unwrap_err().to_string()
}

/// Changes a file as a write through a memory mapping can.
fn write_without_new_time(path: &Path, bytes: &[u8]) {
    let file = File::options().write(true).open(path).unwrap();
    let time = file.metadata().unwrap().modified().unwrap();
    file.write_all_at(bytes, 0).unwrap();
    file.set_modified(time).unwrap();
}

#[test]
fn a_copy_keeps_owners_modes_links_attributes_and_holes_needs_root_needs_rsync() {
    let directory = trees();
    let last = Arguments { root_group: Some(77), ..arguments(&directory, true) };
    let Arguments { source, target, .. } = &last;
    let odd_name = "-odd name\n\u{e4}";
    fs::write(source.join(odd_name), "data").unwrap();
    chown(source.join(odd_name), Some(1234), Some(5678)).unwrap();
    fs::set_permissions(source.join(odd_name), Permissions::from_mode(0o4510)).unwrap();
    setxattr(source.join(odd_name), "user.colour", b"red", XattrFlags::empty()).unwrap();
    fs::hard_link(source.join(odd_name), source.join("link")).unwrap();
    symlink("/nowhere", source.join("symlink")).unwrap();
    File::create(source.join("sparse")).unwrap().write_all_at(b"end", 64 * MIB).unwrap();

    copy_silently(&arguments(&directory, false));
    copy_silently(&last);
    let file = fs::metadata(target.join(odd_name)).unwrap();
    assert_eq!([file.uid(), file.gid(), file.mode() & 0o7777], [1234, 5678, 0o4510]);
    assert_eq!(file.ino(), fs::metadata(target.join("link")).unwrap().ino());
    let mut colour = [0; 3];
    getxattr(target.join(odd_name), "user.colour", &mut colour).unwrap();
    assert_eq!(&colour, b"red");
    assert_eq!(fs::read_link(target.join("symlink")).unwrap(), Path::new("/nowhere"));
    let sparse = fs::metadata(target.join("sparse")).unwrap();
    assert_eq!(sparse.len(), 64 * MIB + 3);
    assert!(sparse.blocks() * 512 < MIB);
    let root = fs::metadata(target).unwrap();
    assert_eq!([root.gid(), root.mode() & 0o2770], [77, 0o2770]);
}

#[test]
fn the_last_copy_has_every_change_since_the_first_needs_rsync() {
    let directory = trees();
    let Arguments { source, target, .. } = &arguments(&directory, false);
    for name in ["deleted", "mapped", "linked", "becomes-directory"] {
        fs::write(source.join(name), "old").unwrap();
    }
    fs::hard_link(source.join("linked"), source.join("separated")).unwrap();
    copy_silently(&arguments(&directory, false));

    for name in ["deleted", "separated", "becomes-directory"] {
        fs::remove_file(source.join(name)).unwrap();
    }
    fs::write(source.join("separated"), "its own").unwrap();
    fs::create_dir(source.join("becomes-directory")).unwrap();
    write_without_new_time(&source.join("mapped"), b"new");
    copy_silently(&arguments(&directory, true));
    let content = |name| fs::read_to_string(target.join(name)).unwrap_or_default();
    assert_eq!(["deleted", "mapped", "linked", "separated"].map(content), ["", "new", "old", "its own"]);
    assert!(target.join("becomes-directory").is_dir());
}

#[test]
fn the_comparison_finds_each_kind_of_difference_needs_rsync() {
    type Change = fn(&Path);
    let changes: [(Property, Change); 6] = [
        (Property::Content, |target| write_without_new_time(&target.join("file"), b"new")),
        (Property::Mode, |target| fs::set_permissions(target.join("file"), Permissions::from_mode(0o400)).unwrap()),
        (Property::Existence, |target| fs::remove_file(target.join("file")).unwrap()),
        (Property::Existence, |target| fs::write(target.join("further"), "").unwrap()),
        (Property::Attributes, |target| setxattr(target.join("file"), "user.a", b"", XattrFlags::empty()).unwrap()),
        (Property::HardLinks, |target| {
            fs::remove_file(target.join("link")).unwrap();
            fs::copy(target.join("file"), target.join("link")).unwrap();
        }),
    ];
    for (property, change) in changes {
        let directory = trees();
        let last = arguments(&directory, true);
        fs::write(last.source.join("file"), "old").unwrap();
        fs::hard_link(last.source.join("file"), last.source.join("link")).unwrap();
        copy_silently(&last);
        change(&last.target);
        let differences = differences(&last.source, &last.target, &mut Reporter::new(|_| {})).unwrap();
        assert!(differences.iter().any(|difference| difference.property == property), "{property:?}");
    }
}

#[test]
fn files_that_change_during_the_last_copy_fail_it_needs_rsync() {
    let directory = trees();
    let error = copy_while_changed(&directory, || fs::write(directory.path().join("source/late"), "").unwrap());
    assert_eq!(error, SOURCE_CHANGES);
}

#[test]
fn a_device_is_copied_without_filling_its_holes_and_zeroes_replace_old_data() {
    let directory = tempfile::tempdir().unwrap();
    let last = arguments(&directory, true);
    let [source, target] = [&last.source, &last.target].map(|path| File::create(path).unwrap());
    source.write_all_at(&vec![0; 8 * MIB as usize], 0).unwrap();
    source.write_all_at(b"data", 8 * MIB).unwrap();
    let error = copy(&last, &mut Reporter::new(|_| {})).unwrap_err().to_string();
    assert!(error.contains("a larger --size"), "{error}");

    target.set_len(8 * MIB + 4).unwrap();
    target.write_all_at(b"old", 3 * MIB).unwrap();
    copy_silently(&last);
    assert!(fs::read(&last.source).unwrap() == fs::read(&last.target).unwrap());
    assert!(target.metadata().unwrap().blocks() * 512 < MIB);
    assert_eq!(copy_while_changed(&directory, || source.write_all_at(b"late", MIB).unwrap()), SOURCE_CHANGES);
}

struct LoopDevice(PathBuf);

impl LoopDevice {
    fn new(directory: &TempDir, name: &str, sector_bytes: &str) -> LoopDevice {
        let image = directory.path().join(name);
        File::create(&image).unwrap().set_len(MIB).unwrap();
        let mut losetup = Command::new("losetup");
        let output = losetup.args(["--find", "--show", "--sector-size", sector_bytes]).arg(image).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        LoopDevice(String::from_utf8(output.stdout).unwrap().trim_end().into())
    }
}

impl Drop for LoopDevice {
    fn drop(&mut self) {
        let _ = Command::new("losetup").arg("--detach").arg(&self.0).status();
    }
}

#[test]
fn a_device_is_not_copied_to_sectors_that_its_application_cannot_use_needs_fuse() {
    let directory = tempfile::tempdir().unwrap();
    let small = LoopDevice::new(&directory, "a", "512");
    let other_small = LoopDevice::new(&directory, "b", "512");
    let large = LoopDevice::new(&directory, "c", "4096");
    let is_refused = |source: &LoopDevice, target: &LoopDevice| {
        let arguments = Arguments { source: source.0.clone(), target: target.0.clone(), last: true, root_group: None };
        let Err(error) = copy(&arguments, &mut Reporter::new(|_| {})) else { return false };
        assert!(error.to_string().contains("holdfast.dev/logicalBlockSize"), "{error:#}");
        true
    };
    assert!(is_refused(&small, &large));
    assert!(!is_refused(&small, &other_small));
    assert!(!is_refused(&large, &small));
    File::options().write(true).open(&large.0).unwrap().write_all_at(&[0x55, 0xaa], 510).unwrap();
    assert!(is_refused(&large, &small));
}
