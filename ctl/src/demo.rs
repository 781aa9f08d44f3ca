//! `holdfast demo`: starts three nodes in a temporary directory, writes to a volume, kills the volume's leader
//! meanwhile, and reads every byte back.
//!
//! Everything is real: the nodes and the agent are the processes that `dev up` and `attach` start, and the leader dies
//! by SIGKILL. The demo writes files on the mounted volume. Where this host cannot mount it, the demo writes blocks
//! through an NBD socket that any NBD client could use.
//!
//! The demo always cleans up. A signal only requests the end, so that all ways out run the same clean-up.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::ScopedJoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context, Error, Result, anyhow, bail, ensure};
use holdfast_testkit_random::Prng;
use holdfast_types::block::checksum;
use holdfast_types::units::format_size;
use holdfast_wire_api::v1;
use tokio::runtime::Handle;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{oneshot, watch};

use crate::args::{Attach, AttachHow, Demo, Format};
use crate::client::{Cluster, block_on};
use crate::dev::supervisor::{Options, Supervisor};
use crate::dev::{bootstrap, control, layout::ClusterFile};
use crate::nbd_client::NbdClient;
use crate::volume::attaching::{attach_here, detach_here};
use crate::volume::local_agent::{shut_down_agent, status_of};
use crate::{device, volume};

const NODES: usize = 3;
const VOLUME: &str = "demo";
const AGENT: &str = "demo";
/// Size of one write. Each write is durable before the next one begins.
const PART_BYTES: u64 = 256 << 10;
/// Every file whose number is a multiple of this is large.
const LARGE_EVERY: u64 = 64;
const LARGE_BYTES: u64 = 7 << 20;
/// Time after which a single request fails, and the demo with it.
const REQUEST_WITHIN_SECONDS: u32 = 20;
/// Time for the killed node to restart and catch up.
const HEAL_WITHIN: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Interval of progress messages while nothing else is reported.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

pub fn run(options: Demo) -> Result<()> {
    block_on(demo(options))
}

async fn demo(options: Demo) -> Result<()> {
    let began = Instant::now();
    let interrupted = interruption()?;
    let temp_dir =
        tempfile::Builder::new().prefix("holdfast-demo-").tempdir().context("create a temporary directory")?;
    let dir = temp_dir.path().canonicalize()?;
    let runtime = Handle::current();
    let (data_bytes, is_bootstrapped) = (options.data << 20, Arc::default());
    let result = with_nodes(DemoRun { dir, data_bytes, began, interrupted, runtime, is_bootstrapped }).await;
    if options.keep {
        say(began, &format!("kept the directory: {}", temp_dir.keep().display()));
        return result;
    }
    let removed = temp_dir.close().context("remove the temporary directory");
    result.and(removed)?;
    say(began, "volume unmounted and detached, all processes stopped, directory removed: done");
    Ok(())
}

/// Becomes true when the process receives SIGINT, SIGTERM or SIGHUP. From here on these signals do not end the process,
/// because it has to clean up.
fn interruption() -> Result<watch::Receiver<bool>> {
    let (interrupt, interrupted) = watch::channel(false);
    for kind in [SignalKind::interrupt(), SignalKind::terminate(), SignalKind::hangup()] {
        let (mut signals, interrupt) = (signal(kind)?, interrupt.clone());
        tokio::spawn(async move {
            signals.recv().await;
            interrupt.send_replace(true);
        });
    }
    Ok(interrupted)
}

/// Prints a line with the elapsed time. Errors are ignored: the demo must clean up even if its output is closed.
fn say(began: Instant, text: &str) {
    let _ = writeln!(std::io::stdout(), "{:5.1} s  {text}", began.elapsed().as_secs_f64());
}

async fn with_nodes(mut demo_run: DemoRun) -> Result<()> {
    demo_run.say(&format!("starting {NODES} storage nodes in {}", demo_run.dir.display()));
    let file = bootstrap::prepare(&demo_run.dir, NODES, &[1])?;
    let disk_bytes = (512 << 20) + 4 * demo_run.data_bytes;
    let options = Options {
        dir: demo_run.dir.clone(),
        restart: false,
        disk_bytes,
        shards: None,
        services: Vec::new(),
        device_fault: None,
    };
    let supervisor = Supervisor::start(options, file).await?;
    demo_run.is_bootstrapped = supervisor.is_bootstrapped();
    let (stop, stopped) = oneshot::channel::<()>();
    let running = tokio::spawn(supervisor.run_until(async move {
        let _ = stopped.await;
    }));
    let result = tokio::task::spawn_blocking(move || demo_run.run_all()).await.context("run the demo")?;
    let _ = stop.send(());
    result.and(running.await.context("run the storage nodes")?)
}

/// State that all steps of the demo use. The steps run on a thread that may block on devices. Another thread supervises
/// the nodes.
struct DemoRun {
    dir: PathBuf,
    data_bytes: u64,
    began: Instant,
    interrupted: watch::Receiver<bool>,
    runtime: Handle,
    /// Set once the cluster is bootstrapped; the supervisor reads it.
    is_bootstrapped: Arc<AtomicBool>,
}

impl DemoRun {
    fn run_all(&self) -> Result<()> {
        let cluster = Cluster::open_unmade(&self.dir)?;
        self.wait(bootstrap::bootstrap(&cluster))?;
        self.is_bootstrapped.store(true, Ordering::Relaxed);
        self.say("the nodes have formed a cluster, with mutual TLS and without etcd or Kubernetes");
        let request = v1::CreateVolumeRequest {
            name: VOLUME.into(),
            size_bytes: 2 * self.data_bytes,
            logical_block_bytes: 4096,
            ..v1::CreateVolumeRequest::default()
        };
        let created = self.wait(volume::create(&cluster, request))?;
        let nodes: Vec<&str> = created.replicas.iter().map(|replica| replica.node_name.as_str()).collect();
        self.say(&format!("volume {VOLUME}: {}, replicas on {}", format_size(created.size_bytes), nodes.join(", ")));

        let detach = |force| detach_here(&self.dir, &created.volume_id, AGENT, force).map(drop);
        let result = self.run_steps(&cluster, &created.volume_id).and_then(|()| detach(false));
        if result.is_err() {
            // Detach by force: the data has no further use. The first error is the one that is reported.
            self.say("cleaning up");
            let _ = detach(true);
        }
        let ended = shut_down_agent(&self.dir, AGENT);
        result.and(ended)
    }

    fn run_steps(&self, cluster: &Cluster, volume: &str) -> Result<()> {
        let mut place = self.attach(volume)?;
        let parts = data_set(self.data_bytes);
        let (all, files) = (format_size(self.data_bytes), parts.last().map_or(0, |part| part.file));
        self.say(&match place {
            Place::Files(_) => format!("writing {all}: {files} files, many small and some large"),
            Place::Blocks(_) => format!("writing {all}"),
        });
        let written = AtomicU64::new(0);
        let (killed, noted) = std::thread::scope(|scope| {
            let writer = scope.spawn(|| self.write(&mut place, &parts, &written));
            self.follow(&writer, &written, self.data_bytes / 2);
            let killed = self.kill_leader(cluster, volume, &written);
            self.follow(&writer, &written, self.data_bytes);
            let noted = writer.join().map_err(|_| anyhow!("the writer panicked"))??;
            Ok::<_, Error>((killed?, noted))
        })?;
        let longest = noted.longest_stall.as_millis();
        self.say(&format!(
            "{all} written, and another node leads the volume now; the longest stall between two writes: {longest} ms"
        ));

        let Killed { node, written_before } = killed;
        control::call(&self.dir, &control::Command::Start(node.clone()))?;
        let healed = self.wait(heal(cluster, &node))?;
        let copied = copied(healed.copied_bytes, written_before, self.written_bytes(volume)?);
        self.say(&format!("{node} is running again as a {}: {copied}", healed.role));

        if let Place::Files(directory) = &place {
            // Mount the volume again, so that the data is read from the nodes and not from the page cache of this host.
            detach_here(&self.dir, volume, AGENT, false)?;
            self.mount(directory)?;
        }
        for (part, sum) in parts.iter().zip(&noted.checksums) {
            self.check_interrupted()?;
            let data = place.read(part).with_context(|| format!("read {part:?}"))?;
            ensure!(checksum(&data) == *sum, "{part:?} differs from what was written");
        }
        self.say(&format!("{all} read back from the nodes, every checksum matches"));
        Ok(())
    }

    /// Mounts the volume. Where this host cannot do that, attaches it as an NBD socket.
    fn attach(&self, volume: &str) -> Result<Place> {
        let directory = self.dir.join("mnt");
        fs::create_dir(&directory)?;
        let mounted =
            holdfast_attach_kernel::check_host(false).map_err(Error::msg).and_then(|_| self.mount(&directory));
        let error = match mounted {
            Ok(device) => {
                self.say(&format!("attached as {}, mounted at {}", device.display(), directory.display()));
                return Ok(Place::Files(directory));
            }
            Err(error) => error,
        };
        self.say(&format!("not mounted, but served on an NBD socket: {error:#}"));
        // Remove what the failed attempt may have left of the device.
        let _ = detach_here(&self.dir, volume, AGENT, true);
        let socket = self.dir.join("demo.sock");
        let how = AttachHow { share: None, nbd_socket: Some(socket.clone()), device: false, mount: None };
        attach_here(&self.dir, &attach_options(how))?;
        Ok(Place::Blocks(NbdClient::connect(&socket, "", Duration::from_secs(REQUEST_WITHIN_SECONDS.into()))?))
    }

    /// Attaches and mounts the volume. Returns the path of the device.
    fn mount(&self, directory: &Path) -> Result<PathBuf> {
        let how = AttachHow { share: None, nbd_socket: None, device: false, mount: Some(directory.to_owned()) };
        device::device_of(&attach_here(&self.dir, &attach_options(how))?)
    }

    /// Writes the data set, one part at a time.
    fn write(&self, place: &mut Place, parts: &[Part], written: &AtomicU64) -> Result<Noted> {
        let mut noted = Noted { checksums: Vec::with_capacity(parts.len()), longest_stall: Duration::ZERO };
        let mut last = Instant::now();
        for part in parts {
            self.check_interrupted()?;
            let data = content(part);
            place.write(part, &data).with_context(|| format!("write {part:?}"))?;
            noted.checksums.push(checksum(&data));
            noted.longest_stall = noted.longest_stall.max(last.elapsed());
            last = Instant::now();
            written.fetch_add(part.bytes, Ordering::Relaxed);
        }
        Ok(noted)
    }

    /// Waits until `bytes` are written or the writer has ended, and reports progress.
    fn follow(&self, writer: &ScopedJoinHandle<'_, Result<Noted>>, written: &AtomicU64, bytes: u64) {
        let mut last_report = Instant::now();
        while !writer.is_finished() && written.load(Ordering::Relaxed) < bytes {
            std::thread::sleep(POLL_INTERVAL);
            if last_report.elapsed() >= PROGRESS_INTERVAL {
                last_report = Instant::now();
                self.say(&format!("{} written", format_size(written.load(Ordering::Relaxed))));
            }
        }
    }

    fn kill_leader(&self, cluster: &Cluster, volume: &str, written: &AtomicU64) -> Result<Killed> {
        let node = self.wait(leader_of(cluster))?;
        let pid = pid_of(&self.dir, &node)?;
        let written_before = self.written_bytes(volume)?;
        let so_far = format_size(written.load(Ordering::Relaxed));
        self.say(&format!("{so_far} written; killing {node}, which leads the volume (SIGKILL {pid})"));
        // SAFETY: plain kill(2) of a process that this demo started.
        ensure!(unsafe { libc::kill(pid as libc::pid_t, libc::SIGKILL) } == 0, "failed to kill {node}");
        Ok(Killed { node, written_before })
    }

    /// Bytes written to the device so far, including the file system's own blocks.
    fn written_bytes(&self, volume: &str) -> Result<u64> {
        let status = status_of(&self.dir, volume, AGENT)?;
        status
            .and_then(|status| status["written_bytes"].as_u64())
            .context("the agent does not report the written bytes")
    }

    /// Waits for an answer of the cluster, or fails when the demo is interrupted. This thread does not belong to the
    /// runtime, so it may block.
    fn wait<T>(&self, answer: impl Future<Output = Result<T>>) -> Result<T> {
        let mut interrupted = self.interrupted.clone();
        self.runtime.block_on(async {
            tokio::select! {
                result = answer => result,
                _ = interrupted.wait_for(|interrupted| *interrupted) => bail!("interrupted"),
            }
        })
    }

    fn check_interrupted(&self) -> Result<()> {
        ensure!(!*self.interrupted.borrow(), "interrupted");
        Ok(())
    }

    fn say(&self, text: &str) {
        say(self.began, text);
    }
}

struct Killed {
    node: String,
    /// Bytes written to the device when the leader was killed.
    written_before: u64,
}

/// What the writer records for the check at the end.
struct Noted {
    /// One of each part, in the order of the parts.
    checksums: Vec<u32>,
    longest_stall: Duration,
}

/// Part of a file; or of the device, where the demo writes blocks.
#[derive(Debug)]
struct Part {
    file: u64,
    file_offset: u64,
    device_offset: u64,
    bytes: u64,
}

/// Returns the parts of many small files and a few large ones. All files have whole blocks. Without a file system their
/// parts are written to the device one after the other.
fn data_set(bytes: u64) -> Vec<Part> {
    let mut parts = Vec::new();
    let (mut file, mut begin) = (0, 0);
    while begin < bytes {
        file += 1;
        let file_bytes = if file % LARGE_EVERY == 0 { LARGE_BYTES } else { 4096 * (1 + file % 8) };
        let end = bytes.min(begin + file_bytes);
        parts.extend((begin..end).step_by(PART_BYTES as usize).map(|at| Part {
            file,
            file_offset: at - begin,
            device_offset: at,
            bytes: PART_BYTES.min(end - at),
        }));
        begin = end;
    }
    parts
}

/// Content that is different in every block and cannot be guessed from neighbouring blocks.
fn content(part: &Part) -> Vec<u8> {
    Prng::new(part.device_offset).bytes(part.bytes as usize)
}

/// Where the data set is written.
enum Place {
    Files(PathBuf),
    Blocks(NbdClient),
}

impl Place {
    /// Returns once the data is durable.
    fn write(&mut self, part: &Part, data: &[u8]) -> Result<()> {
        match self {
            Place::Files(directory) => {
                let path = directory.join(part.file.to_string());
                let file = File::options().write(true).create(true).truncate(false).open(path)?;
                file.write_all_at(data, part.file_offset)?;
                Ok(file.sync_data()?)
            }
            Place::Blocks(client) => client.write(part.device_offset, data),
        }
    }

    fn read(&mut self, part: &Part) -> Result<Vec<u8>> {
        match self {
            Place::Files(directory) => {
                let mut data = vec![0; part.bytes as usize];
                File::open(directory.join(part.file.to_string()))?.read_exact_at(&mut data, part.file_offset)?;
                Ok(data)
            }
            Place::Blocks(client) => client.read(part.device_offset, part.bytes as u32),
        }
    }
}

fn attach_options(how: AttachHow) -> Attach {
    Attach {
        keys: crate::args::WrappingKeys::default(),
        volume: VOLUME.into(),
        how,
        fs: None,
        overwrite: false,
        take_over: false,
        shared: false,
        read_only: false,
        no_cache: false,
        when_full: None,
        trim_every: None,
        unavailable_after: Some(REQUEST_WITHIN_SECONDS),
        agent: AGENT.into(),
        format: Format { json: false },
    }
}

async fn leader_of(cluster: &Cluster) -> Result<String> {
    let view = volume::get(cluster, VOLUME).await?;
    let leader = view.replicas.iter().find(|replica| replica.node_id == view.leader_node_id);
    Ok(leader.context("the volume has no leader")?.node_name.clone())
}

fn pid_of(dir: &Path, node: &str) -> Result<u32> {
    let file = ClusterFile::load(dir)?;
    let entry = file.nodes.iter().find(|entry| entry.name == node).context("the leader is not in cluster.json")?;
    ensure!(entry.pid != 0, "{node} is not running");
    Ok(entry.pid)
}

struct Healed {
    role: &'static str,
    /// Set if the log no longer had all that the replica missed. The replica was then rebuilt by comparison with
    /// another one.
    copied_bytes: Option<u64>,
}

/// Describes what was copied to the killed node. If the replica was not rebuilt, it got everything that was written to
/// the device since the kill. The agent counts that from its own start, so the number is unknown if it has restarted.
fn copied(rebuilt_bytes: Option<u64>, written_before: u64, written_now: u64) -> String {
    match rebuilt_bytes.or_else(|| written_now.checked_sub(written_before)) {
        Some(bytes) => format!("{} that it had missed were copied to it", format_size(bytes)),
        None => "everything that it had missed was copied to it".into(),
    }
}

/// Waits until the node's replica has everything that the leader has.
async fn heal(cluster: &Cluster, node: &str) -> Result<Healed> {
    let until = Instant::now() + HEAL_WITHIN;
    let mut seen = String::from("no node answers");
    loop {
        if let Ok(view) = volume::get(cluster, VOLUME).await {
            let highest = view.replicas.iter().map(|replica| replica.flushed_index).max().unwrap_or(0);
            let replica = view
                .replicas
                .iter()
                .find(|replica| replica.node_name == node)
                .context("the node has no replica any more")?;
            let reasons = view.replicas.iter().filter_map(|replica| replica.reason.as_ref());
            let reasons: Vec<&str> = reasons.map(|reason| reason.message.as_str()).collect();
            seen = format!("applied {} of {highest}; {}", replica.applied_index, reasons.join("; "));
            let answers = replica.role() != v1::ReplicaRole::Unspecified;
            if answers
                && replica.healthy
                && replica.applied_index == highest
                && view.health() == v1::VolumeHealth::Healthy
            {
                let role = if replica.role() == v1::ReplicaRole::Leader { "leader" } else { "follower" };
                return Ok(Healed { role, copied_bytes: replica.rebuild.as_ref().map(|rebuild| rebuild.bytes_copied) });
            }
        }
        if Instant::now() >= until {
            bail!("the replica on {node} did not catch up within {} s: {seen}", HEAL_WITHIN.as_secs());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_copied_amount_is_left_out_if_the_agent_restarted_in_between() {
        assert_eq!(copied(None, 1 << 20, 3 << 20), "2MiB that it had missed were copied to it");
        assert_eq!(copied(Some(4096), 1 << 20, 0), "4KiB that it had missed were copied to it");
        assert_eq!(copied(None, 1 << 20, 4096), "everything that it had missed was copied to it");
    }
}
