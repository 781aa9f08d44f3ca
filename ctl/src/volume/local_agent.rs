//! The agents of this host that attach volumes of a cluster of `dev up`: started when they are needed, and asked over
//! their control sockets.

use std::io::ErrorKind;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Error, Result, anyhow, bail, ensure};
use holdfast_attach_control::CallError;
use holdfast_attach_peers::NodeAddress;
use holdfast_wire_api::v1;
use serde_json::{Value, json};

use crate::dev::bootstrap;
use crate::dev::layout::{ClusterFile, lock_directory};

/// Time for a new agent to listen on its control socket.
const AGENT_WITHIN: Duration = Duration::from_secs(60);
/// Timeout for the answer to one command. The agent answers `pending` before that.
const ANSWER_WITHIN: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// File in the agent's directory with the pid of the process that restarts the agent if it dies.
const SUPERVISOR: &str = "supervisor.pid";

/// The nodes with the replicas of a volume.
pub fn nodes_of(volume: &v1::Volume) -> Result<Vec<NodeAddress>> {
    let mut nodes = Vec::new();
    for replica in &volume.replicas {
        nodes.push(NodeAddress { node: replica.node_id.parse()?, address: replica.peer_address.parse()? });
    }
    Ok(nodes)
}

/// Directory of the records, the log and the sockets of an agent.
pub fn agent_dir(cluster_dir: &Path, agent: &str) -> PathBuf {
    cluster_dir.join("agents").join(agent)
}

/// The agents that have ever run for this cluster.
pub fn agent_names(cluster_dir: &Path) -> impl Iterator<Item = String> {
    let agents = std::fs::read_dir(cluster_dir.join("agents")).into_iter().flatten().flatten();
    agents.filter_map(|agent| agent.file_name().into_string().ok())
}

fn control_socket(cluster_dir: &Path, agent: &str) -> PathBuf {
    agent_dir(cluster_dir, agent).join("control.sock")
}

/// Returns the agent's status of the volume, or `None` if it is not attached there.
pub fn status_of(dir: &Path, volume: &str, agent: &str) -> Result<Option<Value>> {
    let status = call_agent(dir, agent, json!({ "command": "status" }))?;
    let mut volumes = status["volumes"].as_array().into_iter().flatten();
    Ok(volumes.find(|status| status["volume"] == volume).cloned())
}

/// Shuts the agent down, and waits until it has ended.
pub fn shut_down_agent(dir: &Path, agent: &str) -> Result<()> {
    call_agent(dir, agent, json!({ "command": "shutdown" }))?;
    holdfast_attach_agent::wait_for_predecessor(&agent_dir(dir, agent)).context("the agent does not shut down")
}

/// Sends one command to a running agent and returns its result.
pub fn call_agent(dir: &Path, agent: &str, command: Value) -> Result<Value> {
    holdfast_attach_control::call(&control_socket(dir, agent), command, ANSWER_WITHIN).map_err(|error| match error {
        CallError::Unreachable { path, source } => {
            Error::new(source).context(format!("no agent {agent:?} listens on {}", path.display()))
        }
        CallError::Silent(source) => Error::new(source).context("the agent does not answer"),
        CallError::Garbled(source) => Error::new(source).context("invalid answer from the agent"),
        CallError::Refused { code, message } => anyhow!("{message} ({code})"),
    })
}

/// Starts the agent as a daemon if none is running.
pub fn ensure_agent(dir: &Path, agent: &str) -> Result<()> {
    let socket = control_socket(dir, agent);
    if is_running(&socket) {
        return Ok(());
    }
    ensure!(
        !agent.is_empty() && agent.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-'),
        "invalid agent name: use only letters, digits and hyphens"
    );
    let home = agent_dir(dir, agent);
    std::fs::create_dir_all(&home).with_context(|| format!("create {}", home.display()))?;
    let _lock = lock_directory(&home)?;
    let mut started = if is_supervised(&home) { None } else { Some(start_agent(dir, agent)?) };
    let until = Instant::now() + AGENT_WITHIN;
    while !is_running(&socket) {
        if let Some(status) = started.as_mut().and_then(|child| child.try_wait().transpose()).transpose()? {
            bail!("the agent exited immediately ({status}): see {}", home.join("agent.log").display());
        }
        ensure!(
            Instant::now() < until,
            "the agent does not listen on its control socket: see {}",
            home.join("agent.log").display()
        );
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}

/// An agent that was just killed still takes connections, until the kernel has closed its files.
fn is_running(socket: &Path) -> bool {
    match holdfast_attach_control::call::<Value>(socket, json!({ "command": "status" }), Duration::from_secs(1)) {
        Err(CallError::Unreachable { .. }) => false,
        Err(CallError::Silent(error)) => {
            !matches!(error.kind(), ErrorKind::BrokenPipe | ErrorKind::ConnectionReset | ErrorKind::UnexpectedEof)
        }
        _ => true,
    }
}

/// Starts the agent under a supervisor that restarts it immediately if it dies. Until then, every process that reads
/// its devices, as each `blkid` does, waits for it.
fn start_agent(dir: &Path, agent: &str) -> Result<Child> {
    bootstrap::agent_identity(dir, agent)?;
    let home = agent_dir(dir, agent);
    let log = std::fs::OpenOptions::new().create(true).append(true).open(home.join("agent.log"))?;
    let mut command = Command::new(std::env::current_exe().context("find the path of this program")?);
    command.args(["supervise", "agent", "--until-idle", "--holder", agent]).arg("--dir").arg(&home);
    command.arg("--pki").arg(ClusterFile::pki(dir)).arg("--sockets").arg(ClusterFile::sockets(dir));
    command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).process_group(0);
    let child = command.spawn().context("start the agent")?;
    std::fs::write(home.join(SUPERVISOR), child.id().to_string()).context("record the agent's supervisor")?;
    Ok(child)
}

/// Returns whether a supervisor is running that restarts the agent.
fn is_supervised(home: &Path) -> bool {
    let Ok(number) = std::fs::read_to_string(home.join(SUPERVISOR)) else { return false };
    let line = std::fs::read(format!("/proc/{number}/cmdline")).unwrap_or_default();
    let mut words = line.split(|byte| *byte == 0);
    words.clone().nth(1) == Some(b"supervise") && words.any(|word| word == home.as_os_str().as_bytes())
}
