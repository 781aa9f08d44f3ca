//! Shares, mounted by two agents as if they were two hosts.

mod differential;
mod features;
mod mirror;
mod needs_suites;
mod races;
mod take_over;
mod upkeep;

use std::assert_matches;
use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{ErrorKind, Read as _, Write as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{FileExt as _, MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;

use anyhow::ensure;
use holdfast_testkit_cluster::{Cluster, Process, processes_naming, wait_for};

use crate::world::{HOLDFAST, end_processes, free_bytes, host};

const AGENTS: [&str; 2] = ["a", "b"];

struct Share {
    cluster: Cluster,
    mounts: [PathBuf; 2],
}

impl Share {
    fn new(size: &str) -> Share {
        Share::on(start_cluster("1", &[]), &["--size", size, "--replicas", "1"])
    }

    /// `options`: those of `share create`.
    fn on(cluster: Cluster, options: &[&str]) -> Share {
        let share = Share::unmounted(cluster);
        share.run(&[&["share", "create", "s"], options].concat());
        share.mount();
        share
    }

    fn unmounted(cluster: Cluster) -> Share {
        Share { mounts: AGENTS.map(|agent| cluster.dir().join(agent)), cluster }
    }

    fn mount(&self) {
        for (agent, mount) in AGENTS.iter().zip(&self.mounts) {
            self.run(&["attach", "s", "--share", mount.to_str().unwrap(), "--agent", agent]);
        }
    }

    #[track_caller]
    fn run(&self, arguments: &[&str]) -> String {
        self.cluster.run(arguments).unwrap()
    }

    /// The same file through both mounts.
    fn paths(&self, name: impl AsRef<Path>) -> [PathBuf; 2] {
        self.mounts.clone().map(|mount| mount.join(&name))
    }

    /// Kills the process that has this option.
    fn kill(&self, subcommand: &str, option: &str, value: &str) {
        let processes = wait_for("the process runs", || {
            let mut processes = self.cluster.processes(subcommand);
            processes.retain(|process| process.has_option(option, value));
            ensure!(!processes.is_empty());
            Ok(processes)
        });
        end_processes(&processes.unwrap(), libc::SIGKILL);
    }

    fn kill_server(&self) {
        end_processes(&[self.server()], libc::SIGKILL);
    }

    /// The process that has the files of the only share.
    fn server(&self) -> Process {
        wait_for("one process serves the share", || {
            let mut processes = self.cluster.processes("serve");
            processes.retain(|process| process.arguments[1] == "share-files");
            ensure!(processes.len() == 1, "{processes:?}");
            Ok(processes.remove(0))
        })
        .unwrap()
    }

    /// All processes of the server that holds the share, as if it had a host of its own.
    fn host_of_server(&self) -> Vec<Process> {
        processes_naming(&directory_of(&self.server()))
    }

    /// Checks a snapshot of the file system, which is what a loss of power would leave.
    fn check_file_system(&self) {
        let clone = || self.cluster.run(&["volume", "create", "check", "--from-volume", "s", "--replicas", "1"]);
        wait_for("the disk reports space for a clone", clone).unwrap();
        let device = self.run(&["attach", "check", "--device", "--agent", "a"]);
        host("e2fsck", &["-E", "journal_only", "-p", device.trim()]);
        host("e2fsck", &["-f", "-n", device.trim()]);
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        for (volume, agent) in [("s", "a"), ("s", "b"), ("copy", "a"), ("check", "a")] {
            let _ = self.cluster.output(&["detach", volume, "--force", "--agent", agent]);
        }
    }
}

/// There are as many servers of shares as storage nodes.
fn start_cluster(nodes: &str, environment: &[(&'static str, &'static str)]) -> Cluster {
    let directory = tempfile::Builder::new().prefix("holdfast-").tempdir().unwrap();
    let options = ["--nodes", nodes, "--disk-size", "2GiB", "--serve", "share"];
    Cluster::start_in(directory, HOLDFAST, &options, environment).unwrap()
}

/// Each server has a directory of its own, which all its processes name.
fn directory_of(process: &Process) -> PathBuf {
    process.option("--dir").unwrap().into()
}

fn append_to(path: &Path) -> File {
    OpenOptions::new().append(true).create(true).open(path).unwrap()
}

#[test]
fn a_host_sees_what_another_has_closed_or_unlocked_needs_root_needs_fuse() {
    let share = Share::new("256Mi");
    let [here, there] = share.paths(OsStr::from_bytes(&[0xff; 255]));
    for content in ["first", "other", "a longer one", ""] {
        fs::write(&here, content).unwrap();
        assert_eq!(fs::read_to_string(&there).unwrap(), content);
    }
    assert_eq!(fs::write(share.mounts[0].join("n".repeat(256)), "").unwrap_err().kind(), ErrorKind::InvalidFilename);
    assert_eq!(
        fs::create_dir(share.mounts[0].join(".holdfast-share")).unwrap_err().kind(),
        ErrorKind::PermissionDenied
    );
    assert_eq!(fs::read_dir(&share.mounts[1]).unwrap().count(), 2, "the file and lost+found");

    // Both keep the file open, and have its page cached.
    let files = [&here, &there].map(|path| OpenOptions::new().read(true).write(true).open(path).unwrap());
    for count in 0..40u8 {
        let (file, other, mut byte) = (&files[usize::from(count % 2)], &files[usize::from(1 - count % 2)], [0]);
        file.lock().unwrap();
        assert_matches!(other.try_lock_shared(), Err(TryLockError::WouldBlock));
        file.read_at(&mut byte, 0).unwrap();
        assert_eq!(byte, [count]);
        file.write_all_at(&[count + 1], 0).unwrap();
        file.unlock().unwrap();
    }
    // A mapping asks for no attributes: only the lock can drop its page.
    // SAFETY: a new mapping of an open file.
    let page =
        unsafe { libc::mmap(std::ptr::null_mut(), 1, libc::PROT_READ, libc::MAP_SHARED, files[1].as_raw_fd(), 0) };
    for count in 0..3u8 {
        files[0].write_all_at(&[count], 0).and_then(|()| files[0].sync_all()).unwrap();
        files[1].lock().unwrap();
        // SAFETY: the file has this byte.
        assert_eq!(unsafe { page.cast::<u8>().read_volatile() }, count);
        files[1].unlock().unwrap();
    }
    // SAFETY: the page is not used any more.
    unsafe { libc::munmap(page, 1) };
    fs::set_permissions(&here, fs::Permissions::from_mode(0o6777)).unwrap();
    append_to(&here).write_all(b"more").unwrap();
    assert_eq!(File::open(&there).unwrap().metadata().unwrap().mode() & 0o7777, 0o777);
    let large: Vec<u8> = (0..40u32 << 20).map(|number| (number % 251) as u8).collect();
    let [here, there] = share.paths("large");
    fs::write(&here, &large).unwrap();
    assert!(fs::read(&there).unwrap() == large);

    let refusal = |arguments: &[&str]| format!("{:#}", share.cluster.run(arguments).unwrap_err());
    assert!(refusal(&["attach", "s", "--device"]).contains("is a share"));
    assert!(refusal(&["attach", "s", "--share", "/nowhere", "--read-only"]).contains("cannot be used with"));
    assert!(refusal(&["share", "delete", "s"]).contains("mounted by the agents"));
    assert!(refusal(&["detach", "s", "--agent", "a"]).contains("end the programs"));
    drop(files);
    // The command brings back an agent whose supervisor has given up, without touching the mount.
    share.kill("supervise", "--holder", "a");
    let mut agents = share.cluster.processes("agent");
    agents.retain(|process| process.has_option("--holder", "a"));
    end_processes(&agents, libc::SIGKILL);
    share.run(&["attach", "s", "--share", share.mounts[0].to_str().unwrap(), "--agent", "a"]);
    assert_eq!(fs::metadata(&here).unwrap().len(), 40 << 20);

    share.run(&["snapshot", "create", "s", "one"]);
    share.run(&["share", "create", "copy", "--from-snapshot", "s@one", "--replicas", "1"]);
    let copy = share.cluster.dir().join("copy");
    share.run(&["attach", "copy", "--share", copy.to_str().unwrap(), "--agent", "a"]);
    assert!(fs::read(copy.join("large")).unwrap() == large);
    share.run(&["detach", "copy", "--agent", "a"]);
    share.run(&["share", "delete", "copy"]);
}

#[test]
fn no_line_is_torn_or_doubled_while_servers_and_agents_are_killed_needs_root_needs_fuse() {
    let share = Share::on(start_cluster("3", &[]), &["--size", "256Mi"]);
    let (has_to_stop, rounds) = (AtomicBool::new(false), AtomicUsize::new(0));
    let ([locked, requested], [deleted, there]) = (share.paths("lock"), share.paths("deleted"));
    let lock = File::create(locked).unwrap();
    lock.lock().unwrap();
    fs::write(&deleted, "still here").unwrap();
    let mut deleted = File::open(deleted).unwrap();
    fs::remove_file(there).unwrap();
    let work = |number: usize| {
        let (mount, mut count) = (&share.mounts[number % 2], 0);
        let (mut log, [new, old]) =
            (append_to(&mount.join("log")), ["new", "old"].map(|name| mount.join(format!("{name}-{number}"))));
        while !has_to_stop.load(Ordering::Relaxed) {
            log.write_all(format!("{number} {count} {}\n", "x".repeat(count * 977 % 9000)).as_bytes()).unwrap();
            fs::create_dir(&new).unwrap();
            fs::rename(&new, &old).unwrap();
            fs::remove_dir(&old).unwrap();
            count += 1;
            rounds.fetch_add(1, Ordering::Relaxed);
        }
        log.sync_all().unwrap();
        count
    };
    let counts: Vec<usize> = thread::scope(|scope| {
        let waiters: Vec<_> =
            (0..50).map(|_| scope.spawn(|| File::open(&requested).unwrap().lock_shared().unwrap())).collect();
        let workers: Vec<_> = (0..16).map(|number| scope.spawn(move || work(number))).collect();
        let killer = scope.spawn(|| {
            for round in 0..8 {
                let before = rounds.load(Ordering::Relaxed);
                let goes_on = || (rounds.load(Ordering::Relaxed) > before + 40).ok_or(anyhow::anyhow!("not yet"));
                wait_for("the work goes on", goes_on).unwrap();
                if round % 3 != 0 {
                    share.kill("agent", "--holder", AGENTS[round % 2]);
                }
                match round {
                    1 | 4 => {}
                    2 | 6 => end_processes(&share.host_of_server(), libc::SIGKILL),
                    _ => share.kill_server(),
                }
            }
        });
        let killed = killer.join();
        has_to_stop.store(true, Ordering::Relaxed);
        let had_lock = waiters.iter().any(|waiter| waiter.is_finished());
        lock.unlock().unwrap();
        assert!(killed.is_ok() && !had_lock);
        workers.into_iter().map(|worker| worker.join().unwrap()).collect()
    });
    let mut seen = BTreeMap::new();
    for line in fs::read_to_string(&share.paths("log")[0]).unwrap().lines() {
        let number: usize = line.split(' ').next().unwrap().parse().unwrap();
        let count = seen.entry(number).or_insert(0);
        assert!(line == format!("{number} {count} {}", "x".repeat(*count * 977 % 9000)), "line {count} of {number}");
        *count += 1;
    }
    assert_eq!(seen.into_values().collect::<Vec<_>>(), counts);
    let mut content = String::new();
    deleted.read_to_string(&mut content).unwrap();
    assert_eq!((content.as_str(), deleted.metadata().unwrap().nlink()), ("still here", 0));
    share.check_file_system();
}

#[test]
fn a_full_share_reports_that_and_can_be_emptied_or_grown_needs_root_needs_fuse() {
    let share = Share::new("32Mi");
    let ([here, there], free_at_first) = (share.paths("large"), free_bytes(&share.mounts[0]));
    let fill = |path: &Path| {
        File::create(path).and_then(|mut file| file.write_all(&vec![1; 40 << 20]).and_then(|()| file.sync_all()))
    };
    assert_eq!(fill(&here).unwrap_err().kind(), ErrorKind::StorageFull);
    share.kill_server();
    let open = File::open(&here).unwrap();
    fs::remove_file(&there).unwrap();
    assert!(free_bytes(&share.mounts[0]) < free_at_first / 2, "an open file keeps its space");
    drop(open);
    let has_free = |bytes| {
        ensure!(free_bytes(&share.mounts[1]) >= bytes);
        Ok(())
    };
    wait_for("the space is free", || has_free(free_at_first)).unwrap();
    share.run(&["volume", "resize", "s", "--size", "128Mi"]);
    wait_for("the share has grown", || has_free(64 << 20)).unwrap();
    fill(&there).unwrap();
    assert!(Command::new("cmp").args([&here, &there]).status().unwrap().success());
    share.check_file_system();
}
