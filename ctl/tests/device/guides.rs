//! The commands of a guide run as they stand.

use std::path::Path;
use std::process::{Command, Stdio};

use holdfast_testkit_cluster::{processes_naming, signal};

use crate::world::HOLDFAST;

const GUIDE: &str = include_str!("../../../docs/guides/disaster-recovery-command-line.md");
/// Leaves no mount and no cluster behind, also after a failure.
const CLEAN_UP: &str = r#"trap 'set +e; for site in east west; do for volume in data data-drill data-diverged; do
    holdfast --cluster $site detach $volume --force; done; done > /dev/null 2>&1; kill $(jobs -p) 2> /dev/null; wait' ERR"#;

#[test]
fn the_guide_to_the_loss_of_a_site_ends_with_equal_data_needs_root_needs_fuse_needs_mkfs() {
    let blocks = GUIDE.split("```sh\n").skip(1).map(|block| block.split("```").next().unwrap());
    let script = format!("{CLEAN_UP}\n{}", blocks.collect::<String>());
    let directory = tempfile::tempdir().unwrap();
    let path = format!("{}:{}", Path::new(HOLDFAST).parent().unwrap().display(), std::env::var("PATH").unwrap());
    let mut shell = Command::new("bash");
    shell.args(["-e", "-c", &script]).env("PATH", path).current_dir(directory.path()).stdin(Stdio::null());
    let output = shell.output().unwrap();
    // Agents stay for a minute after their last volume.
    processes_naming(directory.path()).iter().for_each(|process| _ = signal(process.pid, libc::SIGKILL));
    let printed = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{printed}");
    for expected in ["(Diverged)", "\nlate\n", "first: OK\nsecond: OK\nthird: OK\n"] {
        assert!(printed.contains(expected), "{expected:?} is missing in {printed}");
    }
}
