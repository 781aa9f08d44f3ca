//! The test suites pjdfstest and fsx, which `cargo xtask verify --suite file-systems` installs.

use std::fs::{self, Permissions};
use std::io::{BufRead as _, BufReader};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::PermissionsExt as _;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use super::{Share, start_cluster};
use crate::world::{end_processes, output_of};

const SETTINGS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/device/shares");
/// The size of the pipe for the log of fsx. It has room for about 1,200 operations, and fsx waits when it is full.
const PIPE_BYTES: libc::c_int = 64 << 10;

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
    // The log of the operations after the last kill does not fit into the pipe, so fsx cannot end before that kill.
    let kills = fsx_with_kills(3_000, |operation| operation <= 900 && operation.is_multiple_of(100));
    assert_eq!(kills, 9);
}

#[test]
#[ignore = "takes up to an hour"]
fn a_million_operations_of_fsx_needs_root_needs_fuse() {
    let mut killed_at = Instant::now();
    let kills = fsx_with_kills(1_000_000, |_| {
        // The supervisor of an agent gives up after six deaths in a minute.
        let is_due = killed_at.elapsed() >= Duration::from_secs(12);
        if is_due {
            killed_at = Instant::now();
        }
        is_due
    });
    println!("{kills} kills");
}

/// Kills in turn the process of the share, the agent, and all processes of the server. `is_kill_due` gets the number of
/// operations that fsx has logged. Returns the number of kills after which fsx was still running.
fn fsx_with_kills(operations: u32, mut is_kill_due: impl FnMut(u32) -> bool) -> u32 {
    let share = Share::on(start_cluster("3", &[]), &["--size", "256Mi", "--replicas", "1"]);
    let mut command = Command::new("fsx");
    command.args(["-N", &operations.to_string(), "-f", &format!("{SETTINGS}/fsx.toml"), "-P"]).arg(share.cluster.dir());
    let mut fsx = command.arg("-v").arg(&share.paths("fsx")[0]).stderr(Stdio::piped()).spawn().unwrap();
    let log = fsx.stderr.take().unwrap();
    // SAFETY: the descriptor is open, and the call touches no memory.
    assert_eq!(unsafe { libc::fcntl(log.as_raw_fd(), libc::F_SETPIPE_SZ, PIPE_BYTES) }, PIPE_BYTES);
    let mut logged_operations = 0;
    let mut kills = 0;
    for line in BufReader::new(log).lines().map(Result::unwrap) {
        if !line.contains("INFO") {
            eprintln!("{line}");
            continue;
        }
        logged_operations += 1;
        if !is_kill_due(logged_operations) {
            continue;
        }
        match kills % 3 {
            0 => share.kill_server(),
            1 => share.kill("agent", "--holder", "a"),
            _ => {
                let mut processes = share.host_of_server();
                processes.retain(|process| process.subcommand() != "supervise");
                end_processes(&processes, libc::SIGKILL);
            }
        }
        kills += u32::from(fsx.try_wait().unwrap().is_none());
    }
    assert!(fsx.wait().unwrap().success());
    share.check_file_system();
    kills
}
