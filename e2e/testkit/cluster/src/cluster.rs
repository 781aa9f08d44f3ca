//! [`Cluster`]: one running `dev up`.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::sync::mpsc;
use std::thread;

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;
use tempfile::TempDir;

use crate::process::{Process, processes_naming, signal};
use crate::wait::{WAIT_TIMEOUT, wait_for};

/// Lines of each node's log that are printed when a test fails.
const LOG_TAIL_LINES: usize = 20;

/// A running cluster. When it is dropped, its directory is removed, and all processes that name the directory are
/// killed. The nodes also end with the thread that has started them.
pub struct Cluster {
    /// The program with which commands are run.
    pub program: PathBuf,
    /// Variables for the processes that are started from now on.
    pub environment: Vec<(&'static str, &'static str)>,
    directory: TempDir,
    supervisor: Option<Child>,
}

impl Cluster {
    /// Creates a cluster in a temporary directory, and waits until it is up. `options` are those of `dev up`.
    pub fn start(program: impl AsRef<Path>, options: &[&str]) -> Result<Cluster> {
        let directory = tempfile::Builder::new().prefix("holdfast-").tempdir()?;
        Cluster::start_in(directory, program, options, &[])
    }

    /// Like [`Cluster::start`], in a directory that may contain a cluster already.
    pub fn start_in(
        directory: TempDir,
        program: impl AsRef<Path>,
        options: &[&str],
        environment: &[(&'static str, &'static str)],
    ) -> Result<Cluster> {
        let program = program.as_ref().to_owned();
        let mut cluster = Cluster { program, environment: environment.to_vec(), directory, supervisor: None };
        cluster.restart(options)?;
        Ok(cluster)
    }

    pub fn dir(&self) -> &Path {
        self.directory.path()
    }

    /// The log of a node, or with `up` that of the supervisor.
    pub fn log(&self, name: &str) -> String {
        fs::read_to_string(self.dir().join(format!("{name}.log"))).unwrap_or_default()
    }

    pub fn agent_log(&self, agent: &str) -> String {
        self.log(&format!("agents/{agent}/agent"))
    }

    /// The content of `cluster.json`.
    pub fn file(&self) -> Result<Value> {
        Ok(serde_json::from_slice(&fs::read(self.dir().join("cluster.json"))?)?)
    }

    /// The names of the nodes.
    pub fn nodes(&self) -> Result<Vec<String>> {
        let file = self.file()?;
        let nodes = file["nodes"].as_array().context("cluster.json has no nodes")?;
        nodes.iter().map(|node| Ok(node["name"].as_str().context("a node has no name")?.to_owned())).collect()
    }

    /// # Errors
    /// The supervisor does not run the node now.
    pub fn pid(&self, name: &str) -> Result<u32> {
        let file = self.file()?;
        let node = file["nodes"].as_array().and_then(|nodes| nodes.iter().find(|node| node["name"] == name));
        let pid = node.and_then(|node| node["pid"].as_u64()).filter(|pid| *pid != 0);
        Ok(u32::try_from(pid.with_context(|| format!("{name} is not running"))?)?)
    }

    /// The processes of this cluster with this subcommand, such as `agent`.
    pub fn processes(&self, subcommand: &str) -> Vec<Process> {
        processes_naming(self.dir()).into_iter().filter(|process| process.subcommand() == subcommand).collect()
    }

    /// The pages of metrics of all servers of its pools, one after the other.
    pub fn metrics_of_servers(&self) -> Result<String> {
        let url = |server: Process| Some(format!("http://{}/metrics", server.option("--http")?));
        let urls = self.processes("serve").into_iter().filter_map(url);
        let curl = Command::new("curl").args(["--silent", "--noproxy", "*"]).args(urls).output()?;
        Ok(String::from_utf8(curl.stdout)?)
    }

    /// The endpoints of a keyspace, the first of which is its holder's, and the process of that holder.
    pub fn keyspace(&self, name: &str) -> Result<(Vec<String>, u32)> {
        let status = self.json(&["keyspace", "get", name, "--json"])?["status"].take();
        let (host, _) =
            status["server"].as_str().and_then(|server| server.rsplit_once(':')).context("it has no server")?;
        let mut urls: Vec<String> = serde_json::from_value(status["endpoints"].clone())?;
        urls.sort_by_key(|url| !url.contains(&format!("/{host}:")));
        let is_holder =
            |process: &Process| process.has_option("serve", "etcd") && process.has_option("--address", host);
        let holder = self.processes("serve").into_iter().find(is_holder);
        Ok((urls, holder.context("its server has ended")?.pid))
    }

    /// The endpoints of an S3 store, and the processes of the holders of its volumes. The first of each has the index.
    pub fn s3_store(&self, name: &str) -> Result<(Vec<String>, Vec<Process>)> {
        self.store("s3", name)
    }

    /// The same for a store of the kind with this command.
    pub fn store(&self, command: &str, name: &str) -> Result<(Vec<String>, Vec<Process>)> {
        let store = self.json(&[command, "get", name, "--json"])?;
        let mut servers = self.processes("serve");
        servers.retain(|server| server.has_option("serve", command));
        let mut urls: Vec<String> = serde_json::from_value(store["status"]["endpoints"].clone())?;
        let volumes = store["volumes"].as_array().context("it has no volumes")?;
        let hosts = volumes.iter().map(|volume| Some(volume["server"].as_str()?.rsplit_once(':')?.0));
        let hosts: Vec<_> = hosts.collect::<Option<_>>().context("a volume has no server")?;
        urls.sort_by_key(|url| !url.contains(&format!("/{}:", hosts[0])));
        let holders =
            hosts.iter().map(|host| servers.iter().find(|process| process.has_option("--address", host)).cloned());
        Ok((urls, holders.collect::<Option<_>>().context("a server has ended")?))
    }

    /// The identifier and the secret of an access key, and the authority of its store.
    pub fn s3_key(&self, store: &str, key: &str) -> Result<[String; 3]> {
        self.store_key("s3", store, key)
    }

    /// The same for a store of the kind with this command.
    pub fn store_key(&self, command: &str, store: &str, key: &str) -> Result<[String; 3]> {
        let path = self.dir().join(format!("{store}-authority.crt"));
        let exports =
            self.json(&[command, "key", "get", store, key, "--json", "--ca-file", path.to_str().context("UTF-8")?])?;
        let [id, secret] = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"]
            .map(|name| exports[name].as_str().unwrap_or_default().to_owned());
        Ok([id, secret, fs::read_to_string(path)?])
    }

    /// Runs `holdfast --cluster DIR …` to its end, whether it succeeds or not.
    pub fn output(&self, arguments: &[&str]) -> Result<Output> {
        let mut command = self.command();
        command.arg("--cluster").arg(self.dir()).args(arguments).stdout(Stdio::piped()).stderr(Stdio::piped());
        let child = command.spawn().with_context(|| format!("start {}", self.program.display()))?;
        let pid = child.id();
        let (sender, receiver) = mpsc::channel();
        thread::spawn(move || sender.send(child.wait_with_output()));
        let Ok(output) = receiver.recv_timeout(WAIT_TIMEOUT) else {
            signal(pid, libc::SIGKILL)?;
            bail!("{arguments:?} did not end within {WAIT_TIMEOUT:?}");
        };
        Ok(output?)
    }

    /// Runs a command that must succeed, and returns what it prints, without the last line break.
    pub fn run(&self, arguments: &[&str]) -> Result<String> {
        let Output { status, stdout, stderr } = self.output(arguments)?;
        ensure!(status.success(), "{arguments:?}: {status}: {}", String::from_utf8_lossy(&stderr).trim());
        Ok(String::from_utf8(stdout)?.trim_end().to_owned())
    }

    /// Like [`Cluster::run`], for a command with `--json`.
    pub fn json(&self, arguments: &[&str]) -> Result<Value> {
        let printed = self.run(arguments)?;
        serde_json::from_str(&printed).with_context(|| format!("{arguments:?}: {printed:.200}"))
    }

    /// Deletes a volume, and waits until its name is free: the command leaves slow disks to the background.
    pub fn delete_volume(&self, name: &str) -> Result<()> {
        self.run(&["volume", "delete", name])?;
        wait_for("the volume is deleted", || {
            let output = self.output(&["volume", "get", name])?;
            ensure!(String::from_utf8_lossy(&output.stderr).contains("UnknownVolume"), "{output:?}");
            Ok(())
        })
    }

    /// Stops a node. Returns the arguments with which it ran, so that the caller can start it in another way.
    pub fn take_over_node(&self, name: &str) -> Result<Vec<String>> {
        let process = Process::with_pid(self.pid(name)?).with_context(|| format!("{name} has ended"))?;
        let dir = self.dir().to_str().context("the path of the directory is not UTF-8")?;
        self.run(&["dev", "node", "stop", name, "--dir", dir])?;
        Ok(process.arguments)
    }

    /// Starts a process of a node that the supervisor does not know. It writes to the node's log.
    pub fn spawn_node(&self, name: &str, arguments: &[String]) -> Result<Child> {
        let log = File::options().append(true).create(true).open(self.dir().join(format!("{name}.log")))?;
        let mut command = self.command();
        command.args(arguments).stdout(log.try_clone()?).stderr(log).spawn().with_context(|| format!("start {name}"))
    }

    /// Shuts down the supervisor and its nodes. Agents go on.
    pub fn stop_nodes(&mut self) -> Result<()> {
        let Some(mut supervisor) = self.supervisor.take() else { return Ok(()) };
        signal(supervisor.id(), libc::SIGTERM)?;
        wait_for("`dev up` ends", || supervisor.try_wait()?.context("it still runs")).map(drop)
    }

    /// Shuts down the nodes, starts them with these options of `dev up`, and waits until the cluster is up.
    pub fn restart(&mut self, options: &[&str]) -> Result<()> {
        self.stop_nodes()?;
        let mut command = self.command();
        command.args(["dev", "up"]).args(options).arg("--dir").arg(self.dir());
        command.stdout(Stdio::piped()).stderr(File::create(self.dir().join("up.log"))?);
        // The kernel kills the cluster if the test runner is killed.
        // SAFETY: prctl is async-signal-safe and touches only the child.
        unsafe {
            command.pre_exec(|| match libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL) {
                0 => Ok(()),
                _ => Err(io::Error::last_os_error()),
            });
        }
        let supervisor = command.spawn().with_context(|| format!("start {}", self.program.display()))?;
        let stdout = self.supervisor.insert(supervisor).stdout.take().expect("the output is piped");
        let (sender, lines) = mpsc::channel();
        thread::spawn(move || {
            BufReader::new(stdout).lines().map_while(Result::ok).for_each(|line| _ = sender.send(line))
        });
        let is_up = lines.recv_timeout(WAIT_TIMEOUT).is_ok_and(|line| line.contains("is up"));
        ensure!(is_up, "the cluster did not start: {}", self.log("up").trim());
        Ok(())
    }

    /// Sends the signal to all processes of the cluster until none is left: a supervisor of an agent starts another.
    pub fn end_processes(&self, with_signal: libc::c_int) -> Result<()> {
        wait_for("all processes of the cluster end", || {
            let processes = processes_naming(self.dir());
            // A process may have ended in the meantime.
            processes.iter().for_each(|process| _ = signal(process.pid, with_signal));
            ensure!(processes.is_empty(), "{processes:?}");
            Ok(())
        })
    }

    fn command(&self) -> Command {
        let mut command = Command::new(&self.program);
        // Most tests place replicas and leaders themselves.
        command.env("HOLDFAST_BALANCE", "needed");
        command.env_remove("HOLDFAST_CLUSTER").envs(self.environment.iter().copied()).stdin(Stdio::null());
        command
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if thread::panicking() {
            for name in self.nodes().unwrap_or_default() {
                let log = self.log(&name);
                let lines: Vec<&str> = log.lines().collect();
                eprintln!("--- {name}\n{}", lines[lines.len().saturating_sub(LOG_TAIL_LINES)..].join("\n"));
            }
        }
        // The supervisor goes first, so that it collects its nodes.
        for result in [self.stop_nodes(), self.end_processes(libc::SIGKILL)] {
            if let Err(error) = result {
                eprintln!("{error:#}");
            }
        }
    }
}
