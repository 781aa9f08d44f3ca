//! [`Cluster`]: a separate cluster for a test, with this workspace's program. Whatever goes wrong fails the test.

use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use holdfast_reasons::Reason;
use holdfast_testkit_cluster::{self as testkit, Advice, WAIT_TIMEOUT};
use serde_json::{Value, json};
use tempfile::TempDir;

pub const HOLDFAST: &str = env!("CARGO_BIN_EXE_holdfast");
const DISK_SIZE: [&str; 2] = ["--disk-size", "1GiB"];
/// A replica that lacks fewer entries than this under load has caught up: these entries are in flight.
const LAG_ENTRIES_MAX: u64 = 64;
const ANSWER_BYTES_MAX: u64 = 1 << 20;

/// A process that is killed when it is dropped.
pub struct Process(pub Child);

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[track_caller]
fn must<T>(result: Result<T>) -> T {
    match result {
        Ok(value) => value,
        Err(error) => panic!("{error:#}"),
    }
}

/// Polls until `condition` gives a value.
#[track_caller]
pub fn wait_for<T>(what: &str, mut condition: impl FnMut() -> Option<T>) -> T {
    must(testkit::wait_for(what, || condition().context("it is not so")))
}

pub async fn until(what: &str, mut condition: impl AsyncFnMut() -> bool) -> Result<()> {
    let waiting = async {
        while !condition().await {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(WAIT_TIMEOUT, waiting).await.with_context(|| format!("waited in vain until {what}"))
}

pub fn holdfast() -> Command {
    let mut command = Command::new(HOLDFAST);
    command.env_remove("HOLDFAST_CLUSTER").stdin(Stdio::null());
    command
}

#[track_caller]
pub fn signal(pid: u32, signal: libc::c_int) {
    must(testkit::signal(pid, signal));
}

pub fn temporary_directory() -> TempDir {
    tempfile::Builder::new().prefix("holdfast-").tempdir().expect("a temporary directory")
}

pub struct Cluster(testkit::Cluster);

impl Cluster {
    /// Starts a cluster, by default of three nodes, and waits until it is ready.
    pub fn start(options: &[&str]) -> Cluster {
        Cluster::start_in(temporary_directory(), options, &[])
    }

    /// Like [`Cluster::start`], in a directory that may contain a cluster, and with variables for all processes.
    pub fn start_in(directory: TempDir, options: &[&str], environment: &[(&'static str, &'static str)]) -> Cluster {
        Cluster(must(testkit::Cluster::start_in(directory, HOLDFAST, &[&DISK_SIZE, options].concat(), environment)))
    }

    /// Like [`Cluster::start`], with sparse disks of another size, and with variables for all processes.
    pub fn start_with_disks(size: &str, options: &[&str], environment: &[(&'static str, &'static str)]) -> Cluster {
        let options = [&["--disk-size", size, "--sparse"], options].concat();
        Cluster(must(testkit::Cluster::start_in(temporary_directory(), HOLDFAST, &options, environment)))
    }

    /// Shuts all nodes down and starts the same cluster with other options, and with a planted bug.
    pub fn restart(&mut self, options: &[&str], planted: Option<&'static str>) {
        self.0.environment.extend(planted.map(|bug| ("HOLDFAST_PLANTED", bug)));
        must(self.0.restart(&[&DISK_SIZE, options].concat()));
    }

    pub fn dir(&self) -> &Path {
        self.0.dir()
    }

    pub fn log(&self, name: &str) -> String {
        self.0.log(name)
    }

    /// Runs `holdfast --cluster DIR …`.
    #[track_caller]
    pub fn run(&self, arguments: &[&str]) -> Output {
        must(self.0.output(arguments))
    }

    /// Runs a command that must succeed, and returns its output.
    #[track_caller]
    pub fn must(&self, arguments: &[&str]) -> String {
        must(self.0.run(arguments))
    }

    #[track_caller]
    pub fn json(&self, arguments: &[&str]) -> Value {
        must(self.0.json(arguments))
    }

    pub fn file(&self) -> Value {
        must(self.0.file())
    }

    pub fn nodes(&self) -> Vec<String> {
        must(self.0.nodes())
    }

    #[track_caller]
    pub fn pid(&self, node: &str) -> u32 {
        must(self.0.pid(node))
    }

    #[track_caller]
    pub fn volume(&self, name: &str) -> Value {
        self.json(&["volume", "get", name, "--json"])
    }

    /// Waits until the volume meets the condition, and returns it. A command that fails, fails the test at once.
    #[track_caller]
    pub fn wait_volume(&self, name: &str, what: &str, condition: impl Fn(&Value) -> bool) -> Value {
        must(testkit::wait_for(what, || {
            let volume = self.volume(name);
            ensure!(condition(&volume), "{volume:#}");
            Ok(volume)
        }))
    }

    /// The volume as its leader reports it. A leader that answers late is left out of a report.
    #[track_caller]
    pub fn volume_with_leader(&self, name: &str) -> Value {
        self.wait_volume(name, "the volume has a leader", |volume| volume["leader"].is_string())
    }

    #[track_caller]
    pub fn leader(&self, volume: &str) -> String {
        self.volume_with_leader(volume)["leader"].as_str().expect("checked above").to_owned()
    }

    pub fn follower(&self, volume: &str) -> String {
        let leader = self.leader(volume);
        self.nodes().into_iter().find(|node| *node != leader).expect("three nodes")
    }

    /// Waits until the leader reports the node's replica as healthy: it is running and lacks no committed entry.
    #[track_caller]
    pub fn wait_healthy(&self, volume: &str, node: &str) {
        let has_caught_up = |volume: &Value| {
            let replicas = volume["replicas"].as_array()?;
            let replica = replicas.iter().find(|replica| replica["node"] == node)?;
            let flushed = replicas.iter().find(|replica| replica["state"] == "leader")?["flushed"].as_u64()?;
            let lag = flushed.saturating_sub(replica["flushed"].as_u64()?);
            Some(replica["healthy"] == true && lag < LAG_ENTRIES_MAX)
        };
        self.wait_volume(volume, &format!("{node} catches up"), |volume| has_caught_up(volume) == Some(true));
    }

    /// The snapshots of one volume, or of all. A volume whose leader answers late is left out of a list, with a warning.
    #[track_caller]
    pub fn snapshots(&self, volume: Option<&str>) -> Value {
        let arguments: Vec<&str> = ["snapshot", "list", "--json"].into_iter().chain(volume).collect();
        let output = must(testkit::wait_for("the list of snapshots is complete", || {
            let output = self.run(&arguments);
            ensure!(!String::from_utf8_lossy(&output.stderr).contains("has no leader"), "{output:?}");
            Ok(output)
        }));
        assert!(output.status.success(), "{output:?}");
        serde_json::from_slice(&output.stdout).expect("JSON")
    }

    /// Waits until `explain` says all these words about the subject. A node that answers late is left out of a report.
    #[track_caller]
    pub fn wait_explained(&self, subject: [&str; 2], words: &[&str]) -> String {
        must(testkit::wait_for(&format!("the explanation of {subject:?} has {words:?}"), || {
            let explanation = self.must(&["explain", subject[0], subject[1]]);
            ensure!(words.iter().all(|word| explanation.contains(word)), "{explanation}");
            Ok(explanation)
        }))
    }

    /// See [`testkit::Cluster::spoil`].
    #[track_caller]
    pub fn spoil(&self, node: &str, bytes: &[u8]) {
        must(self.0.spoil(node, bytes));
    }

    /// See [`testkit::Cluster::advice_for`].
    #[track_caller]
    pub fn advice_for(&self, reason: Reason, command: &str, step: &str) -> Advice {
        must(self.0.advice_for(reason, command, step))
    }

    /// See [`testkit::Cluster::wait_remedied`].
    #[track_caller]
    pub fn wait_remedied(&self, followed_advice: impl IntoIterator<Item = Advice>) {
        must(self.0.wait_remedied(followed_advice));
    }

    /// Waits until the keyspace has three endpoints. Returns them, its holder's first, and the process of that holder.
    #[track_caller]
    pub fn keyspace(&self, name: &str) -> (Vec<String>, u32) {
        wait_for("the keyspace has three servers", || self.0.keyspace(name).ok().filter(|(urls, _)| urls.len() == 3))
    }

    /// Waits until the keyspace is served, also while other servers are away. Returns the process of its holder.
    #[track_caller]
    pub fn keyspace_holder(&self, name: &str) -> u32 {
        wait_for("the keyspace is served", || self.0.keyspace(name).ok()).1
    }

    /// Waits until three servers serve the store. Returns a client of its key, and the holders of its volumes.
    #[track_caller]
    pub fn s3_store(&self, name: &str, key: &str) -> (holdfast_testkit_s3::Client, Vec<testkit::Process>) {
        let (urls, holders) =
            wait_for("the store has three servers", || self.0.s3_store(name).ok().filter(|(urls, _)| urls.len() == 3));
        let [id, secret, authority] = must(self.0.s3_key(name, key));
        (must(holdfast_testkit_s3::Client::new(urls, &id, &secret, &authority)), holders)
    }

    /// A client with this key, once each node has its server, and the holders of the parts.
    pub fn table_store(&self, name: &str, key: &str) -> (holdfast_testkit_tables::Client, Vec<testkit::Process>) {
        let has_all = |urls: &[String]| urls.len() == self.nodes().len();
        let (urls, holders) = wait_for("the store has its servers", || {
            self.0.store("tables", name).ok().filter(|(urls, _)| has_all(urls))
        });
        let [id, secret, authority] = must(self.0.store_key("tables", name, key));
        (must(holdfast_testkit_tables::Client::new(urls, &id, &secret, &authority)), holders)
    }

    /// The processes of the servers of all pools.
    pub fn servers(&self) -> Vec<u32> {
        self.0.processes("serve").into_iter().map(|process| process.pid).collect()
    }

    /// Deletes a volume, and waits until its name is free.
    #[track_caller]
    pub fn delete_volume(&self, name: &str) {
        must(self.0.delete_volume(name));
    }

    /// Kills a node. Returns the pid of the killed process.
    pub fn kill(&self, node: &str) -> u32 {
        let pid = self.pid(node);
        signal(pid, libc::SIGKILL);
        pid
    }

    pub fn wait_restart(&self, node: &str, old: u32) {
        wait_for("the supervisor restarts the node", || self.0.pid(node).ok().filter(|pid| *pid != old));
    }

    /// Stops a node, and returns the arguments with which it ran.
    pub fn take_over_node(&self, node: &str) -> Vec<String> {
        must(self.0.take_over_node(node))
    }

    /// Starts a stopped node without the supervisor, with further options.
    pub fn spawn_node(&self, node: &str, mut arguments: Vec<String>, options: &[&str]) -> Process {
        arguments.extend(options.iter().map(ToString::to_string));
        Process(must(self.0.spawn_node(node, &arguments)))
    }

    pub fn nbd_socket(&self, agent: &str) -> PathBuf {
        self.dir().join(format!("{agent}.nbd"))
    }

    #[track_caller]
    pub fn attach(&self, volume: &str, agent: &str, more: &[&str]) -> PathBuf {
        let socket = self.nbd_socket(agent);
        let path = socket.to_str().expect("a path in UTF-8");
        self.must(&[&["attach", volume, "--nbd-socket", path, "--agent", agent], more].concat());
        socket
    }

    /// Sends a command to the control socket of an agent, and returns its answer.
    pub fn ask_agent(&self, agent: &str, command: &Value) -> Value {
        let mut stream = self.connect_agent(agent).expect("the agent listens");
        stream.set_read_timeout(Some(WAIT_TIMEOUT)).expect("a timeout");
        writeln!(stream, "{command}").expect("the agent reads");
        let mut line = String::new();
        BufReader::new(stream.take(ANSWER_BYTES_MAX)).read_line(&mut line).expect("the agent answers");
        serde_json::from_str(&line).expect("JSON")
    }

    /// Returns the agent's status of its only volume.
    pub fn attachment(&self, agent: &str) -> Value {
        self.ask_agent(agent, &json!({ "version": 1, "command": "status" }))["result"]["volumes"][0].clone()
    }

    pub fn agent_pid(&self, agent: &str) -> u32 {
        let pids = self.agent_processes(agent, "agent");
        assert_eq!(pids.len(), 1, "one agent {agent}");
        pids[0]
    }

    pub fn agent_log(&self, agent: &str) -> String {
        self.0.agent_log(agent)
    }

    /// Kills the agent and its supervisor. Returns when the control socket refuses connections, which is a moment after
    /// the process has disappeared.
    pub fn kill_agent(&self, agent: &str) {
        // Otherwise the supervisor would restart the agent immediately.
        for pid in self.agent_processes(agent, "supervise") {
            signal(pid, libc::SIGKILL);
        }
        wait_for("its supervisor has ended", || self.agent_processes(agent, "supervise").is_empty().then_some(()));
        signal(self.agent_pid(agent), libc::SIGKILL);
        wait_for("the agent has ended", || self.connect_agent(agent).is_err().then_some(()));
    }

    pub fn connect_agent(&self, agent: &str) -> std::io::Result<UnixStream> {
        UnixStream::connect(self.dir().join("agents").join(agent).join("control.sock"))
    }

    fn agent_processes(&self, agent: &str, subcommand: &str) -> Vec<u32> {
        let processes = self.0.processes(subcommand).into_iter();
        processes.filter(|process| process.has_option("--holder", agent)).map(|process| process.pid).collect()
    }
}
