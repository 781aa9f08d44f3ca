//! The test suites pjdfstest and fsx, which `cargo xtask verify --long` installs.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;
use std::time::Duration;

use super::{Share, start_cluster};
use crate::world::{end_processes, output_of};

const SETTINGS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/device/shares");

#[test]
fn pjdfstest_passes_needs_root_needs_fuse() {
    let share = Share::new("256Mi");
    // The suite acts as other users too.
    fs::set_permissions(share.cluster.dir(), Permissions::from_mode(0o755)).unwrap();
    let settings = format!("{SETTINGS}/pjdfstest.toml");
    let [mount, elsewhere] = [&share.mounts[0], share.cluster.dir()].map(|path| path.to_str().unwrap());
    let report = output_of("pjdfstest", &["-c", &settings, "-p", mount, "-s", elsewhere]);
    println!("{report}");
    assert!(report.contains(" 0 failed"), "{report}");
}

#[test]
fn fsx_finds_no_wrong_byte_while_servers_and_agents_are_killed_needs_root_needs_fuse() {
    fsx_with_kills(2_000, Duration::from_secs(1));
}

#[test]
#[ignore = "takes up to an hour"]
fn a_million_operations_of_fsx_needs_root_needs_fuse() {
    fsx_with_kills(1_000_000, Duration::from_secs(12));
}

/// Kills something after each `interval`: the process of the share, the agent, or all processes of the server.
fn fsx_with_kills(operations: u32, interval: Duration) {
    let share = Share::on(start_cluster("3", &[]), &["--size", "256Mi", "--replicas", "1"]);
    let mut command = Command::new("fsx");
    command.args(["-N", &operations.to_string(), "-f", &format!("{SETTINGS}/fsx.toml"), "-P"]).arg(share.cluster.dir());
    let (mut fsx, mut kills) = (command.arg(&share.paths("fsx")[0]).spawn().unwrap(), 0);
    // The supervisor of an agent gives up after six deaths in a minute.
    while fsx.try_wait().unwrap().is_none() && (kills < 12 || interval.as_secs() > 10) {
        std::thread::sleep(interval);
        match kills % 3 {
            0 => share.kill_server(),
            1 => share.kill("agent", "--holder", "a"),
            _ => {
                let mut processes = share.host_of_server();
                processes.retain(|process| process.subcommand() != "supervise");
                end_processes(&processes, libc::SIGKILL);
            }
        }
        kills += 1;
    }
    println!("{kills} kills");
    assert!(fsx.wait().unwrap().success());
    share.check_file_system();
}
