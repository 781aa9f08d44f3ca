//! A share as the member of a mirror.

use std::fs;

use super::{AGENTS, Share, start_cluster};

#[test]
fn a_share_is_taken_over_by_another_site_and_handed_back_needs_root_needs_fuse() {
    let home = tempfile::tempdir().unwrap();
    let [location, key] = ["store", "key"].map(|name| home.path().join(name).display().to_string());
    let store = ["--store", &location, "--key-file", &key];
    let mirror = |site: &Share, arguments: &[&str]| site.run(&[&["mirror"], arguments, &store].concat());
    let (east, west) = (Share::new("64Mi"), Share::unmounted(start_cluster("1", &[])));
    east.run(&["backup", "key", "new", "--output", &key]);
    east.run(&[&["backup", "store", "create"], &store[..]].concat());
    fs::write(&east.paths("file")[0], "mirrored").unwrap();
    // The point has the sessions of the first site, and this lock.
    let locked = fs::File::open(&east.paths("file")[1]).unwrap();
    locked.lock().unwrap();
    mirror(&east, &["create", "files", "s"]);
    mirror(&west, &["create", "files", "--standby"]);
    drop(locked);
    fs::write(&east.paths("diverged")[0], "late").unwrap();

    mirror(&west, &["promote", "files", "--take-over-after", "1"]);
    west.mount();
    assert_eq!(fs::read_to_string(&west.paths("file")[0]).unwrap(), "mirrored");
    fs::File::open(&west.paths("file")[0]).unwrap().try_lock().unwrap();
    fs::write(&west.paths("file")[1], "changed").unwrap();
    let demotion = west.cluster.run(&[&["mirror", "demote", "files"], &store[..]].concat());
    assert!(demotion.unwrap_err().to_string().contains("MembersInUse"), "the share is still mounted");

    mirror(&east, &["resync", "files", "--after", "2"]);
    fs::write(&east.paths("file")[0], "stale").unwrap_err();
    for site in [&east, &west] {
        AGENTS.iter().for_each(|agent| _ = site.run(&["detach", "s", "--agent", agent]));
    }
    mirror(&west, &["demote", "files"]);
    mirror(&east, &["promote", "files"]);
    east.mount();
    assert_eq!(fs::read_to_string(&east.paths("file")[1]).unwrap(), "changed");
    assert!(!east.paths("diverged")[0].exists());
    east.check_file_system();
}
