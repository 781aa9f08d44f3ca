//! `holdfast dev up`: starts the nodes, restarts those that die, serves `dev node stop|start`, and stops all nodes when
//! it receives SIGINT or SIGTERM.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use holdfast_daemon_process::supervisor::end_with_this_thread;
use holdfast_service_names::Kind;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{UnixListener, UnixStream};
use tokio::process::{Child, Command};
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::control::{self, Answer};
use super::layout::ClusterFile;
use super::servers;

/// Time from the death of a node to its restart. It is long enough to observe how the other nodes continue without it.
const RESTART_AFTER: Duration = Duration::from_secs(2);
/// Time for a node to shut down after SIGTERM, before it is killed.
const STOP_WITHIN: Duration = Duration::from_secs(5);
/// Time for a client to send its command.
const READ_WITHIN: Duration = Duration::from_secs(5);
/// Maximum number of clients whose command is being read. Further ones wait in the kernel's accept queue.
const READING_MAX: usize = 64;
/// Interval at which the supervisor checks its nodes and the bootstrap flag while the cluster is being created. The end
/// of the bootstrap raises no event.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The same interval afterwards. The death of a child process and the due time of a restart trigger a check, too.
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(60);

#[derive(Clone, Debug)]
pub struct Options {
    pub dir: PathBuf,
    pub restart: bool,
    pub disk_bytes: u64,
    pub shards: Option<u8>,
    pub device_fault: Option<String>,
    pub services: Vec<Kind>,
}

enum Running {
    Child(Child),
    /// The node died or was not started yet. It is to be started at this time.
    Due(Instant),
    /// The node was stopped by command, or died under `--no-restart`.
    Stopped,
}

pub struct Supervisor {
    options: Options,
    file: ClusterFile,
    nodes: BTreeMap<String, Running>,
    /// They restart the servers of the services.
    server_supervisors: Vec<Child>,
    listener: UnixListener,
    /// Set by the code that bootstraps the cluster, once that is done. The supervisor then records it in
    /// `cluster.json`.
    is_bootstrapped: Arc<AtomicBool>,
    /// `cluster.json` has changed and could not be written yet. The write is tried again.
    is_unsaved: bool,
}

impl Supervisor {
    /// Starts the nodes. Fails if another supervisor runs on the same directory.
    pub async fn start(options: Options, mut file: ClusterFile) -> Result<Supervisor> {
        let socket = control::socket(&options.dir);
        if socket.exists() {
            ensure!(
                UnixStream::connect(&socket).await.is_err(),
                "another `holdfast dev up` runs on {}",
                options.dir.display()
            );
            fs::remove_file(&socket)?;
        }
        let listener = UnixListener::bind(&socket).with_context(|| format!("listen on {}", socket.display()))?;
        file.supervisor_pid = std::process::id();
        let now = Instant::now();
        let nodes = file.nodes.iter().map(|node| (node.name.clone(), Running::Due(now))).collect();
        let is_bootstrapped = Arc::new(AtomicBool::new(file.is_bootstrapped));
        let mut supervisor = Supervisor {
            options,
            file,
            nodes,
            server_supervisors: Vec::new(),
            listener,
            is_bootstrapped,
            is_unsaved: false,
        };
        supervisor.file.store(&supervisor.options.dir)?;
        supervisor.check_nodes().await?;
        for service in &supervisor.options.services {
            supervisor.server_supervisors.extend(servers::spawn(*service, &supervisor.options.dir, &supervisor.file)?);
        }
        Ok(supervisor)
    }

    /// The flag that the caller sets once the cluster is bootstrapped.
    pub fn is_bootstrapped(&self) -> Arc<AtomicBool> {
        Arc::clone(&self.is_bootstrapped)
    }

    /// Runs until SIGINT or SIGTERM, and stops all nodes before it returns.
    pub async fn run(self) -> Result<()> {
        self.run_until(holdfast_daemon_process::signals::termination()?).await
    }

    /// Like [`Supervisor::run`], but runs until `stop` is ready.
    pub async fn run_until(mut self, stop: impl Future<Output = ()>) -> Result<()> {
        tokio::pin!(stop);
        let mut deaths = signal(SignalKind::child())?;
        // Commands are read concurrently, so that a client that sends nothing delays neither other clients nor the
        // nodes.
        let mut reading = JoinSet::new();
        loop {
            let next_check = self.next_check();
            tokio::select! {
                () = &mut stop => break,
                _ = deaths.recv() => self.check_nodes().await?,
                () = tokio::time::sleep_until(next_check) => self.check_nodes().await?,
                connection = self.listener.accept(), if reading.len() < READING_MAX => {
                    let (stream, _) = connection.context("the control socket failed")?;
                    reading.spawn(read_command(stream));
                }
                Some(read) = reading.join_next() => {
                    let (command, stream) = read.context("failed to read a command")?;
                    self.serve(command, stream).await;
                }
            }
        }
        self.stop_all().await
    }

    /// Stops all nodes. A node that still runs after [`STOP_WITHIN`] is killed.
    pub async fn stop_all(&mut self) -> Result<()> {
        // First, because they need the nodes to finish their work.
        self.server_supervisors.iter().for_each(terminate);
        for mut server in self.server_supervisors.drain(..) {
            if tokio::time::timeout(STOP_WITHIN, server.wait()).await.is_err() {
                tracing::warn!("a server has not stopped in time");
            }
        }
        let names: Vec<String> = self.nodes.keys().cloned().collect();
        for name in &names {
            if let Some(Running::Child(child)) = self.nodes.get(name) {
                terminate(child);
            }
        }
        for name in &names {
            self.stop(name).await?;
        }
        self.file.supervisor_pid = 0;
        self.save();
        let _ = fs::remove_file(control::socket(&self.options.dir));
        Ok(())
    }

    fn next_check(&self) -> Instant {
        let due = |running: &Running| if let Running::Due(at) = running { Some(*at) } else { None };
        let every = match self.file.is_bootstrapped {
            _ if self.is_unsaved => RESTART_AFTER,
            true => POLL_INTERVAL_MAX,
            false => POLL_INTERVAL,
        };
        self.nodes.values().filter_map(due).chain([Instant::now() + every]).min().expect("the chain is not empty")
    }

    async fn check_nodes(&mut self) -> Result<()> {
        let mut changed = self.is_bootstrapped.load(Ordering::Relaxed) != self.file.is_bootstrapped;
        self.file.is_bootstrapped = self.is_bootstrapped.load(Ordering::Relaxed);
        for (name, running) in &mut self.nodes {
            match running {
                Running::Child(child) => {
                    let Some(status) = child.try_wait()? else { continue };
                    let log = ClusterFile::log(&self.options.dir, name);
                    tracing::warn!(node = %name, %status, log = %log.display(), "storage node exited");
                    *running = match self.options.restart {
                        true => Running::Due(Instant::now() + RESTART_AFTER),
                        false => Running::Stopped,
                    };
                    self.file.node_mut(name)?.pid = 0;
                    changed = true;
                }
                Running::Due(at) if *at <= Instant::now() => match spawn(&self.options, &self.file, name) {
                    Ok(child) => {
                        self.file.node_mut(name)?.pid = child.id().unwrap_or(0);
                        *running = Running::Child(child);
                        changed = true;
                    }
                    Err(error) => {
                        tracing::error!(node = %name, "failed to start the storage node, trying again: {error:#}");
                        *at = Instant::now() + RESTART_AFTER;
                    }
                },
                Running::Due(_) | Running::Stopped => {}
            }
        }
        if changed || self.is_unsaved {
            self.save();
        }
        Ok(())
    }

    /// Writes `cluster.json`. If that fails, for example on a full disk, the nodes continue to run and the write is
    /// tried again.
    fn save(&mut self) {
        let saved = self.file.store(&self.options.dir);
        if let Err(error) = &saved {
            tracing::error!("failed to write cluster.json, trying again: {error:#}");
        }
        self.is_unsaved = saved.is_err();
    }

    async fn serve(&mut self, command: Result<control::Command>, mut stream: UnixStream) {
        let outcome = match command {
            Ok(control::Command::Stop(name)) => self.stop(&name).await,
            Ok(control::Command::Start(name)) => self.start_node(&name).await,
            Ok(control::Command::Add(name)) => self.add_node(&name).await,
            Err(error) => Err(error),
        };
        let answer = Answer { error: outcome.err().map(|error| format!("{error:#}")) };
        let mut line = serde_json::to_vec(&answer).expect("a plain struct is JSON");
        line.push(b'\n');
        let _ = stream.write_all(&line).await;
    }

    async fn stop(&mut self, name: &str) -> Result<()> {
        self.file.node_mut(name)?;
        let running = self.nodes.insert(name.to_owned(), Running::Stopped);
        if let Some(Running::Child(mut child)) = running {
            terminate(&child);
            if tokio::time::timeout(STOP_WITHIN, child.wait()).await.is_err() {
                child.kill().await?;
            }
        }
        self.file.node_mut(name)?.pid = 0;
        self.save();
        Ok(())
    }

    async fn add_node(&mut self, name: &str) -> Result<()> {
        ensure!(
            self.is_bootstrapped.load(Ordering::Relaxed),
            "the cluster is still being created: try again when `dev up` reports that it is up"
        );
        let node = self.file.plan_node(&self.options.dir, name)?;
        super::bootstrap::node_identity(&self.options.dir, &node)?;
        self.file.nodes.push(node);
        self.start_node(name).await
    }

    async fn start_node(&mut self, name: &str) -> Result<()> {
        self.file.node_mut(name)?;
        if !matches!(self.nodes.get(name), Some(Running::Child(_))) {
            self.nodes.insert(name.to_owned(), Running::Due(Instant::now()));
        }
        self.check_nodes().await
    }
}

fn terminate(child: &Child) {
    if let Some(pid) = child.id() {
        // SAFETY: plain kill(2) of our own child. It was not waited for yet, so no other process can have its pid.
        unsafe { libc::kill(pid as libc::pid_t, libc::SIGTERM) };
    }
}

async fn read_command(mut stream: UnixStream) -> (Result<control::Command>, UnixStream) {
    let mut line = Vec::new();
    let mut reader = BufReader::new(&mut stream).take(control::LINE_BYTES_MAX);
    let command = match tokio::time::timeout(READ_WITHIN, reader.read_until(b'\n', &mut line)).await {
        Ok(Ok(_)) => serde_json::from_slice(&line).context("invalid command; an example is {\"stop\":\"node-0\"}"),
        Ok(Err(error)) => Err(error.into()),
        Err(_) => Err(anyhow!("received no command within {} s", READ_WITHIN.as_secs())),
    };
    (command, stream)
}

fn spawn(options: &Options, file: &ClusterFile, name: &str) -> Result<Child> {
    let node = file.nodes.iter().find(|node| node.name == name).context("the supervisor runs known nodes only")?;
    let log = fs::OpenOptions::new().create(true).append(true).open(ClusterFile::log(&options.dir, name))?;
    let mut command = Command::new(std::env::current_exe().context("find the path of this program")?);
    command
        .arg("storage-node")
        .args(["--name", name, "--listen", &node.endpoint, "--api", &node.api])
        .args(["--disk-size", &options.disk_bytes.to_string()])
        .arg("--dir")
        .arg(&node.dir)
        .arg("--pki")
        .arg(ClusterFile::pki(&options.dir))
        .arg("--sockets")
        .arg(ClusterFile::sockets(&options.dir));
    if node.disks > 1 {
        for device in node.devices() {
            command.arg("--device").arg(device);
        }
    }
    // The only node of a cluster has no other one to join.
    if file.is_bootstrapped && file.nodes.len() > 1 {
        command.args(["--join", &file.cluster.to_string()]);
        for other in file.nodes.iter().filter(|other| other.name != name) {
            command.args(["--seed", &other.api]);
        }
    }
    command.args(options.shards.map(shards_option));
    if let Some(fault) = &options.device_fault {
        command.args(["--device-fault", fault]);
    }
    end_with_this_thread(&mut command, libc::SIGKILL);
    command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).kill_on_drop(true);
    // With its own process group the node does not receive Ctrl-C from the terminal. Only the supervisor does, and it
    // stops the nodes in order.
    command.process_group(0);
    command.spawn().with_context(|| format!("start {name}"))
}

pub fn shards_option(shards: u8) -> String {
    format!("--shards={shards}")
}
