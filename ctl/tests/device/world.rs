//! A cluster with one volume, and the tools that use its device.

use std::fs;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

pub const HOLDFAST: &str = env!("CARGO_BIN_EXE_holdfast");
/// Time limit after which a hanging test fails. No test depends on its length.
pub const HANG: Duration = Duration::from_secs(180);

/// A cluster with one volume. When it is dropped, its mounts, devices and processes are removed, even after a failure.
pub struct World {
    pub directory: tempfile::TempDir,
    pub cluster: PathBuf,
    pub mount: PathBuf,
    pub supervisor: Child,
    /// A variable that is `true` for all agents.
    option: Option<&'static str>,
}

impl World {
    pub fn new() -> World {
        let directory = tempfile::tempdir().unwrap();
        let (cluster, mount) = (directory.path().join("c"), directory.path().join("mnt"));
        fs::create_dir(&mount).unwrap();
        let nodes = if is_emulated() { "1" } else { "3" };
        let mut supervisor = Command::new(HOLDFAST)
            .args(["dev", "up", "--nodes", nodes, "--disk-size", "2GiB", "--dir"])
            .arg(&cluster)
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        let out = supervisor.stdout.take().unwrap();
        let world = World { directory, cluster, mount, supervisor, option: None };
        let mut line = String::new();
        BufReader::new(out).read_line(&mut line).unwrap();
        assert!(line.starts_with(&format!("cluster of {nodes} node")), "{line}");
        world.run(&["volume", "create", "v", "--size", "512Mi", "--replicas", nodes]);
        world
    }

    /// A cluster whose agents do not let the kernel send requests again.
    pub fn keeping_requests() -> World {
        World::with("HOLDFAST_KEEP_REQUESTS")
    }

    pub fn with(option: &'static str) -> World {
        let mut world = World::new();
        world.option = Some(option);
        world
    }

    pub fn output(&self, arguments: &[&str]) -> Output {
        let mut command = Command::new(HOLDFAST);
        command.envs(self.option.map(|option| (option, "true")));
        command.arg("--cluster").arg(&self.cluster).args(arguments).output().unwrap()
    }

    pub fn run(&self, arguments: &[&str]) -> String {
        let output = self.output(arguments);
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{arguments:?}: {error}");
        String::from_utf8(output.stdout).unwrap().trim().to_owned()
    }

    pub fn agent_log(&self) -> String {
        fs::read_to_string(self.cluster.join("agents/local/agent.log")).unwrap_or_default()
    }

    pub fn mount(&self, file_system: &str) -> String {
        self.run(&["attach", "v", "--mount", self.mount.to_str().unwrap(), "--fs", file_system])
    }

    /// Returns the processes of this test with this subcommand. The test's directory is in their arguments.
    pub fn processes(&self, verb: &str) -> Vec<i32> {
        let own = self.directory.path().to_str().unwrap();
        let numbers = fs::read_dir("/proc").unwrap().filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok());
        numbers
            .filter(|pid| {
                let line = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
                let arguments: Vec<&[u8]> = line.split(|byte| *byte == 0).collect();
                let ours =
                    arguments.iter().any(|argument| argument.windows(own.len()).any(|part| part == own.as_bytes()));
                ours && arguments.get(1) == Some(&verb.as_bytes())
            })
            .collect()
    }

    pub fn kill(&self, verb: &str, signal: &str) {
        let pids = self.processes(verb);
        assert_eq!(pids.len(), 1, "one process {verb}");
        host("kill", &[signal, &pids[0].to_string()]);
        let until = Instant::now() + HANG;
        while self.processes(verb).contains(&pids[0]) {
            assert!(Instant::now() < until, "{verb} does not exit");
            pause();
        }
    }

    /// Kills the keeper. The agent starts another one and passes the device to it. Returns when the new keeper has the
    /// device's descriptor: if both its agent and its keeper end, the device is lost.
    pub fn kill_keeper(&self) {
        let keeper = self.processes("keeper");
        host("kill", &["-KILL", &keeper[0].to_string()]);
        let until = Instant::now() + HANG;
        let holds = |pid: &i32| {
            let descriptors = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
            descriptors.filter_map(|entry| fs::read_link(entry.path()).ok()).any(|to| to == Path::new("/dev/fuse"))
        };
        while !self.processes("keeper").iter().any(|pid| !keeper.contains(pid) && holds(pid)) {
            assert!(Instant::now() < until, "no new keeper has the device");
            pause();
        }
    }

    pub fn wait_for(&self, verb: &str, count: usize) {
        let until = Instant::now() + HANG;
        while self.processes(verb).len() != count {
            assert!(Instant::now() < until, "{verb}: {:?}", self.processes(verb));
            pause();
        }
    }

    /// Returns the devices of this volume, of any epoch.
    pub fn devices(&self) -> Vec<String> {
        let volume: serde_json::Value = serde_json::from_str(&self.run(&["volume", "get", "v", "--json"])).unwrap();
        let id = volume["id"].as_str().unwrap();
        let backing = |entry: std::io::Result<fs::DirEntry>| {
            let entry = entry.ok()?;
            let file = ["loop/backing_file", "backend"]
                .iter()
                .find_map(|name| fs::read_to_string(entry.path().join(name)).ok())?;
            file.contains(id).then(|| entry.file_name().to_string_lossy().into_owned())
        };
        fs::read_dir("/sys/block").unwrap().filter_map(backing).collect()
    }
}

impl Drop for World {
    fn drop(&mut self) {
        let quiet = |command: &mut Command| {
            let _ = command.stdout(Stdio::null()).stderr(Stdio::null()).status();
        };
        let table = fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
        if table.contains(self.mount.to_str().unwrap()) {
            quiet(Command::new("umount").args(["-l", "--"]).arg(&self.mount));
        }
        for agent in fs::read_dir(self.cluster.join("agents")).into_iter().flatten().flatten() {
            for volume in ["v", "w"] {
                let _ = self.output(&["detach", volume, "--force", "--agent", agent.file_name().to_str().unwrap()]);
            }
        }
        for verb in ["supervise", "agent", "keeper"] {
            for pid in self.processes(verb) {
                quiet(Command::new("kill").args(["-9", &pid.to_string()]));
            }
        }
        quiet(Command::new("kill").args(["-TERM", &self.supervisor.id().to_string()]));
        let _ = self.supervisor.wait();
    }
}

/// Whether the tests run on an emulated processor, some twenty times slower. They are about the kernel there, and one
/// storage node is enough.
pub fn is_emulated() -> bool {
    std::env::var_os("HOLDFAST_EMULATED").is_some()
}

/// The pause between two polls. Polling without one would starve an emulated processor.
pub fn pause() {
    std::thread::sleep(Duration::from_millis(if is_emulated() { 50 } else { 5 }));
}

pub fn host(program: &str, arguments: &[&str]) {
    let output = Command::new(program).args(arguments).output().unwrap();
    assert!(output.status.success(), "{program} {arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
}

pub fn free_bytes(mount: &Path) -> u64 {
    let output = Command::new("df").args(["--output=avail", "-B1"]).arg(mount).output().unwrap();
    String::from_utf8(output.stdout).unwrap().lines().nth(1).unwrap().trim().parse().unwrap()
}

pub fn bytes_of(device: &str) -> u64 {
    let sectors = fs::read_to_string(format!("/sys/block/{}/size", device.trim_start_matches("/dev/"))).unwrap();
    sectors.trim().parse::<u64>().unwrap() * 512
}

/// Waits until the device has this size.
pub fn sized(device: &str, bytes: u64) {
    let until = Instant::now() + HANG;
    while bytes_of(device) != bytes {
        assert!(Instant::now() < until, "the device has {} bytes", bytes_of(device));
        pause();
    }
}

/// Returns 4 KiB that contain only this number.
pub fn block_of(number: u64) -> Vec<u8> {
    number.to_le_bytes().repeat(512)
}

/// Reads from the device with direct I/O, so that the page cache is not used.
pub fn read_device(device: &str, blocks: usize) -> Vec<u8> {
    let count = format!("count={blocks}");
    let output = Command::new("dd")
        .args([&format!("if={device}"), "bs=4096", &count, "iflag=direct", "status=none"])
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    output.stdout
}
