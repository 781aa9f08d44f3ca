//! What programs expect of a file system besides names and bytes: ACLs, holes, files without a name, and prompt errors.

use std::fs::{self, File, Permissions};
use std::io::{ErrorKind, Write as _};
use std::os::unix::fs::{FileExt as _, MetadataExt as _, PermissionsExt as _};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;

use rustix::fs::{AtFlags, CWD, Mode, OFlags, SeekFrom, XattrFlags};

use super::{Share, start_cluster};

const NAMED_USER: u32 = 1001;

/// The owner may do everything, the named user has these rights, and nobody else has any (`posix_acl_xattr_entry`).
fn acl(rights: u32) -> Vec<u8> {
    let entries = [(1, 7, u32::MAX), (2, rights, NAMED_USER), (4, 0, u32::MAX), (16, 7, u32::MAX), (32, 0, u32::MAX)];
    let words = entries.into_iter().flat_map(|(tag, rights, id)| [tag | rights << 16, id]);
    [2].into_iter().chain(words).flat_map(u32::to_le_bytes).collect()
}

/// The user is in the group of the file.
fn may_write(user: u32, path: &Path) -> bool {
    Command::new("sh")
        .args(["-c", ": <>$0"])
        .arg(path)
        .uid(user)
        .gid(0)
        .current_dir("/")
        .output()
        .unwrap()
        .status
        .success()
}

#[test]
fn an_acl_is_inherited_and_holds_on_all_hosts_at_once_needs_root_needs_fuse() {
    let share = Share::new("32Mi");
    fs::set_permissions(share.cluster.dir(), Permissions::from_mode(0o755)).unwrap();
    let create = |name| {
        assert!(
            Command::new("sh").args(["-c", "umask 077; : >$0"]).arg(&share.paths(name)[0]).status().unwrap().success()
        );
        fs::metadata(&share.paths(name)[1]).unwrap().mode() & 0o777
    };
    assert_eq!(create("plain"), 0o600);
    rustix::fs::setxattr(&share.mounts[1], "system.posix_acl_default", &acl(6), XattrFlags::empty()).unwrap();
    assert_eq!(create("file"), 0o660, "a default ACL overrules the umask");
    let [here, there] = &share.paths("file");
    assert!(may_write(NAMED_USER, there) && !may_write(NAMED_USER + 1, there));
    rustix::fs::setxattr(here, "user.note", b"text", XattrFlags::empty()).unwrap();
    assert_eq!(rustix::fs::listxattr_query(there), Ok("system.posix_acl_access\0user.note\0".len()));
    for rights in [4, 6, 0] {
        rustix::fs::setxattr(here, "system.posix_acl_access", &acl(rights), XattrFlags::empty()).unwrap();
        assert_eq!(may_write(NAMED_USER, there), rights == 6);
    }
}

#[test]
fn a_file_without_a_name_outlasts_its_server_and_shows_its_holes_needs_root_needs_fuse() {
    let share =
        Share::on(start_cluster("1", &[]), &["--size", "128Mi", "--replicas", "1", "--bytes-per-inode", "64Ki"]);
    assert_eq!(rustix::fs::statvfs(&share.mounts[0]).unwrap().f_files, 2048);
    let file = File::from(
        rustix::fs::open(&share.mounts[0], OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC, Mode::RWXU).unwrap(),
    );
    file.write_all_at(b"text", 1 << 30).unwrap();
    share.kill_server();
    assert_eq!(file.metadata().unwrap().nlink(), 0);
    let [here, there] = share.paths("named");
    rustix::fs::linkat(&file, "", CWD, here, AtFlags::EMPTY_PATH).unwrap();
    let named = File::open(there).unwrap();
    assert_eq!(named.metadata().unwrap().nlink(), 1);
    assert_eq!(rustix::fs::seek(&named, SeekFrom::Data(0)), Ok(1 << 30));
    assert_eq!(rustix::fs::seek(&named, SeekFrom::Hole(0)), Ok(0));

    let [here, there] = share.paths("directory");
    fs::create_dir(&here).unwrap();
    let directory = File::open(here).unwrap();
    fs::remove_dir(there).unwrap();
    assert_eq!(directory.metadata().unwrap().nlink(), 0);
}

#[test]
fn on_a_full_share_the_write_itself_fails_and_open_files_can_be_removed_needs_root_needs_fuse() {
    let share = Share::new("32Mi");
    let path = |number: usize| share.mounts[0].join(number.to_string());
    let mut files: Vec<File> = (0..400).map(|number| File::create(path(number)).unwrap()).collect();
    for (file, length) in files.iter_mut().zip([1 << 20, 4096, 4096]) {
        while file.write_all(&vec![1; length]).and_then(|()| file.sync_all()).is_ok() {}
    }
    assert_eq!(files[3].write(&[1; 64 << 10]).unwrap_err().kind(), ErrorKind::StorageFull);
    (0..files.len()).for_each(|number| fs::remove_file(path(number)).unwrap());
}

#[test]
fn a_share_without_inodes_is_full_and_is_detached_right_after_a_check_needs_root_needs_fuse() {
    let share = Share::on(start_cluster("1", &[]), &["--size", "32Mi", "--replicas", "1", "--bytes-per-inode", "64Ki"]);
    let path = |number: u32| share.mounts[0].join(number.to_string());
    let refusal = (0..1024).find_map(|number| File::create(path(number)).err()).unwrap();
    assert_eq!(refusal.kind(), std::io::ErrorKind::StorageFull);
    let is_full = || share.run(&["share", "get", "s"]).contains("full");
    assert!(is_full());
    fs::remove_file(path(0)).unwrap();
    holdfast_testkit_cluster::wait_for("the share has room", || {
        anyhow::ensure!(!is_full());
        Ok(())
    })
    .unwrap();
    share.run(&["share", "check", "s"]);
    share.run(&["detach", "s", "--agent", "b"]);
}
