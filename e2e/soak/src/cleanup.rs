//! Removes the processes, mounts, loop devices and disks of a run, in any state, and nothing of others.

use std::path::{Path, PathBuf};
use std::{fs, io};

use anyhow::{Context, Result, ensure};
use holdfast_testkit_cluster::{signal, wait_for};

use crate::command;
use crate::home::Home;

/// A network namespace that this process has created. So all other processes in it are its descendants.
pub struct Namespace {
    identity: PathBuf,
}

impl Namespace {
    /// It must be called on the main thread, before another one is started.
    pub fn enter() -> Result<Namespace> {
        // SAFETY: unshare(2) touches no memory.
        if unsafe { libc::unshare(libc::CLONE_NEWNET) } != 0 {
            return Err(io::Error::last_os_error()).context("create a network namespace, which needs root");
        }
        // With the 64 KiB of loopback, the queue of a thin link would hold only a few packets.
        command::run("ip link set lo up mtu 1500")?;
        Ok(Namespace { identity: fs::read_link("/proc/self/ns/net")? })
    }

    fn kill_others(&self) -> Result<()> {
        let entries = fs::read_dir("/proc")?.flatten();
        let is_inside = |entry: &fs::DirEntry| {
            fs::read_link(entry.path().join("ns/net")).is_ok_and(|identity| identity == self.identity)
        };
        let pids = entries.filter(is_inside).filter_map(|entry| entry.file_name().to_str()?.parse().ok());
        let pids: Vec<u32> = pids.filter(|pid| *pid != std::process::id()).collect();
        pids.iter().for_each(|pid| _ = signal(*pid, libc::SIGKILL));
        ensure!(pids.is_empty(), "{pids:?} still run");
        Ok(())
    }
}

/// The logs stay. A step that fails does not prevent the later ones.
pub fn run(namespace: &Namespace, home: &Home) -> Result<()> {
    // Without agents and keepers, all requests to their devices fail, so nothing below waits for a volume.
    let killing = wait_for("all processes of the run end", || namespace.kill_others());
    let unmounting = wait_for("all mounts of the run are removed", || unmount(home));
    let paths = home.cluster_paths();
    let detaching = wait_for("all loop devices of the run are removed", || detach_loop_devices(home, &paths));
    let deleting = paths.iter().filter(|path| path.ends_with("disk")).try_for_each(fs::remove_file);
    killing.and(unmounting).and(detaching)?;
    Ok(deleting?)
}

fn unmount(home: &Home) -> Result<()> {
    let table = fs::read_to_string("/proc/self/mountinfo")?;
    let targets = table.lines().rev().filter_map(|line| line.split(' ').nth(4));
    for target in targets.filter(|target| Path::new(target).starts_with(&home.directory)) {
        command::run(&format!("umount --lazy --no-canonicalize {target}"))?;
    }
    Ok(())
}

fn detach_loop_devices(home: &Home, paths: &[PathBuf]) -> Result<()> {
    let mut outcome = Ok(());
    for entry in fs::read_dir("/sys/block")?.flatten() {
        let backing_file = entry.path().join("loop/backing_file");
        let is_ours = || fs::read_to_string(&backing_file).is_ok_and(|file| is_of_run(&file, &home.directory, paths));
        if !is_ours() {
            continue;
        }
        let device = format!("/dev/{}", entry.file_name().display());
        // While the device is open, its number cannot pass to another program.
        let _open_device = fs::File::open(&device)?;
        if is_ours() {
            outcome = outcome.and(detach_loop_device(&device));
        }
    }
    outcome
}

pub fn detach_loop_device(device: &str) -> Result<()> {
    // The flag would stay for the next user of the device.
    command::run(&format!("blockdev --setrw {device}"))?;
    command::run(&format!("losetup --detach {device}")).map(drop)
}

/// The file of a volume's device is `/holdfast-VOLUME-EPOCH`, and its agent has a record that is named after the volume.
fn is_of_run(backing_file: &str, directory: &Path, paths: &[PathBuf]) -> bool {
    let volume = backing_file.strip_prefix("/holdfast-").and_then(|name| name.rsplit_once('-'));
    Path::new(backing_file).starts_with(directory)
        || volume.is_some_and(|(id, _)| paths.iter().any(|path| path.file_stem().is_some_and(|stem| stem == id)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loop_devices_of_others_are_left_alone() {
        let is_ours = |file| is_of_run(file, Path::new("/tmp/soak-a"), &["/tmp/soak-a/agent/12-ab.json".into()]);
        assert!(is_ours("/tmp/soak-a/cluster/node-0/disk\n"));
        assert!(is_ours("/holdfast-12-ab-3\n"));
        for file in ["/tmp/soak-ab/disk\n", "/holdfast-12-ac-3\n", "/holdfast-12-3\n", ""] {
            assert!(!is_ours(file), "{file}");
        }
    }
}
