//! A cluster with one volume, and the tools that use its device.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use anyhow::{Context, ensure};
use holdfast_testkit_cluster::{Cluster, Process, signal, wait_for};

pub const HOLDFAST: &str = env!("CARGO_BIN_EXE_holdfast");

/// A cluster with one volume. When it is dropped, its mounts, devices and processes are removed, even after a failure.
pub struct World {
    pub cluster: Cluster,
    pub mount: PathBuf,
}

impl World {
    pub fn new() -> World {
        let nodes = if is_emulated() { "1" } else { "3" };
        let cluster = Cluster::start(HOLDFAST, &["--nodes", nodes, "--disk-size", "2GiB"]).unwrap();
        let mount = cluster.dir().join("mnt");
        fs::create_dir(&mount).unwrap();
        let world = World { cluster, mount };
        world.run(&["volume", "create", "v", "--size", "512Mi", "--replicas", nodes]);
        world
    }

    /// A cluster whose agents do not let the kernel send requests again.
    pub fn keeping_requests() -> World {
        World::with("HOLDFAST_KEEP_REQUESTS")
    }

    /// A cluster in which this variable is `true` for all agents.
    pub fn with(variable: &'static str) -> World {
        let mut world = World::new();
        world.cluster.environment.push((variable, "true"));
        world
    }

    pub fn output(&self, arguments: &[&str]) -> Output {
        self.cluster.output(arguments).unwrap()
    }

    #[track_caller]
    pub fn run(&self, arguments: &[&str]) -> String {
        self.cluster.run(arguments).unwrap()
    }

    pub fn agent_log(&self) -> String {
        self.cluster.agent_log("local")
    }

    pub fn mount(&self, file_system: &str) -> String {
        self.run(&["attach", "v", "--mount", self.mount.to_str().unwrap(), "--fs", file_system])
    }

    /// Waits until this number of processes has this subcommand, and returns them.
    #[track_caller]
    pub fn wait_for_processes(&self, subcommand: &str, count: usize) -> Vec<Process> {
        let what = format!("{count} processes {subcommand} run");
        wait_for(&what, || {
            let processes = self.cluster.processes(subcommand);
            ensure!(processes.len() == count, "{processes:?}");
            Ok(processes)
        })
        .unwrap()
    }

    /// Ends the only process with this subcommand.
    #[track_caller]
    pub fn kill(&self, subcommand: &str, with_signal: libc::c_int) {
        end_processes(&self.wait_for_processes(subcommand, 1), with_signal);
    }

    /// Kills the keeper. The agent starts another one and passes the device to it. Returns when the new keeper has the
    /// device's descriptor: if both its agent and its keeper end, the device is lost.
    pub fn kill_keeper(&self) {
        self.kill("keeper", libc::SIGKILL);
        self.wait_for_keeper_with_device();
    }

    pub fn wait_for_keeper_with_device(&self) {
        wait_for("a keeper has the device", || {
            let mut keepers = self.cluster.processes("keeper").into_iter();
            keepers.find(|keeper| keeper.has_open("/dev/fuse")).with_context(|| self.agent_log())
        })
        .unwrap();
    }

    /// Returns the devices of this volume, of any epoch.
    pub fn devices(&self) -> Vec<String> {
        let volume = self.cluster.json(&["volume", "get", "v", "--json"]).unwrap();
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
        let table = fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
        if table.contains(self.mount.to_str().unwrap()) {
            let _ = Command::new("umount").args(["-l", "--"]).arg(&self.mount).stderr(Stdio::null()).status();
        }
        for agent in fs::read_dir(self.cluster.dir().join("agents")).into_iter().flatten().flatten() {
            for volume in ["v", "w", "x", "y"] {
                let _ =
                    self.cluster.output(&["detach", volume, "--force", "--agent", agent.file_name().to_str().unwrap()]);
            }
        }
    }
}

/// Sends the signal to all these processes, and then waits for their end. A supervisor may have started others by then.
#[track_caller]
pub fn end_processes(processes: &[Process], with_signal: libc::c_int) {
    processes.iter().for_each(|process| _ = signal(process.pid, with_signal));
    wait_for("the processes end", || {
        ensure!(processes.iter().all(|process| Process::with_pid(process.pid).is_none()), "{processes:?}");
        Ok(())
    })
    .unwrap();
}

/// Whether the tests run on an emulated processor, some twenty times slower. They are about the kernel there, and one
/// storage node is enough.
pub fn is_emulated() -> bool {
    std::env::var_os("HOLDFAST_EMULATED").is_some()
}

pub fn host(program: &str, arguments: &[&str]) {
    output_of(program, arguments);
}

pub fn output_of(program: &str, arguments: &[&str]) -> String {
    let output = Command::new(program).args(arguments).output().unwrap();
    let printed = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(output.status.success(), "{program} {arguments:?}: {printed}{}", String::from_utf8_lossy(&output.stderr));
    printed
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
    wait_for("the device has its new size", || {
        ensure!(bytes_of(device) == bytes, "it has {} bytes", bytes_of(device));
        Ok(())
    })
    .unwrap();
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
