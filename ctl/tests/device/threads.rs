//! Devices that different threads of one agent serve.

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, JoinHandle};

use anyhow::{Result, ensure};
use holdfast_testkit_cluster::wait_for;

use crate::world::{World, block_of, read_device};

const VOLUMES: [&str; 4] = ["v", "w", "x", "y"];

/// Writes rising numbers to the first block of a device, and reads each back, until it is dropped.
struct Writer {
    writes: Arc<AtomicU64>,
    is_stopped: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Writer {
    fn start(device: String, first_number: u64) -> Writer {
        let mut writer = Writer { writes: Arc::default(), is_stopped: Arc::default(), thread: None };
        let writes = Arc::clone(&writer.writes);
        let is_stopped = Arc::clone(&writer.is_stopped);
        writer.thread = Some(thread::spawn(move || {
            let file = File::options().write(true).open(&device).unwrap();
            for number in (first_number..).take_while(|_| !is_stopped.load(Ordering::Relaxed)) {
                file.write_all_at(&block_of(number), 0).and_then(|()| file.sync_data()).expect("no I/O error");
                assert!(read_device(&device, 1) == block_of(number), "{device} has lost a write");
                writes.fetch_add(1, Ordering::Relaxed);
            }
        }));
        writer
    }

    fn wait_for_progress(&self) -> Result<()> {
        let writes_before = self.writes.load(Ordering::Relaxed);
        wait_for("the writer continues", || {
            ensure!(self.writes.load(Ordering::Relaxed) > writes_before + 2, "it hangs, or has failed");
            Ok(())
        })
    }

    fn stop(mut self) {
        let thread = self.thread.take().unwrap();
        drop(self);
        thread.join().unwrap();
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.is_stopped.store(true, Ordering::Relaxed);
    }
}

/// How many entries of a directory of the process match.
fn count_in_process(world: &World, subcommand: &str, directory: &str, matches: fn(&Path) -> bool) -> usize {
    let pid = world.wait_for_processes(subcommand, 1)[0].pid;
    let entries = fs::read_dir(format!("/proc/{pid}/{directory}")).into_iter().flatten().flatten();
    entries.filter(|entry| matches(&entry.path())).count()
}

fn wait_for_workers(world: &World, expected: usize) -> Result<()> {
    let is_worker =
        |thread: &Path| fs::read_to_string(thread.join("comm")).is_ok_and(|name| name.starts_with("volumes-"));
    // Another thread has the name of the worker that starts it, until it has set its own.
    wait_for("the agent has its threads", || {
        let count = count_in_process(world, "agent", "task", is_worker);
        ensure!(count == expected, "{count} serve volumes, not {expected}");
        Ok(())
    })
}

#[test]
fn the_devices_of_all_threads_outlive_their_keeper_and_their_agent_needs_root_needs_fuse() -> Result<()> {
    let mut world = World::new();
    world.cluster.environment.push(("HOLDFAST_AGENT_THREADS", "3"));
    for volume in &VOLUMES[1..] {
        world.run(&["volume", "create", volume, "--size", "64Mi"]);
    }
    let mut writers = Vec::new();
    for (count, volume) in (1..).zip(VOLUMES) {
        writers.push(Writer::start(world.run(&["attach", volume, "--device"]), (count as u64) << 32));
        wait_for_workers(&world, usize::min(count, 3))?;
    }
    for signal in [libc::SIGKILL, libc::SIGTERM] {
        world.kill("keeper", libc::SIGKILL);
        wait_for("the next keeper has all devices", || {
            let is_device = |link: &Path| fs::read_link(link).is_ok_and(|file| file == Path::new("/dev/fuse"));
            let count = count_in_process(&world, "keeper", "fd", is_device);
            ensure!(count == VOLUMES.len(), "it has {count}");
            Ok(())
        })?;
        world.kill("agent", signal);
        world.run(&["attach", "v", "--device"]);
        writers.iter().try_for_each(Writer::wait_for_progress)?;
        wait_for_workers(&world, 3)?;
    }
    writers.into_iter().for_each(Writer::stop);
    for volume in VOLUMES {
        world.run(&["detach", volume]);
    }
    Ok(())
}
