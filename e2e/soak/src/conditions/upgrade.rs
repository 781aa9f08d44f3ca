//! Every process is replaced, one after the other. Without an older program, that is a rolling restart.

use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use holdfast_testkit_cluster::{Process, WAIT_TIMEOUT, signal, wait_for};
use holdfast_testkit_random::Prng;

use crate::condition::Condition;
use crate::home::note;
use crate::world::World;

/// How long the users work with each mixture of versions. Nothing waits for health, which the other condition may prevent.
const STEP_TIME: Duration = Duration::from_secs(4);
const AGENT: &str = "cluster/agents/local";

struct Upgrade;

impl Condition for Upgrade {}

pub fn begin(world: &mut World, random: &mut Prng) -> Result<Box<dyn Condition>> {
    if let Some(program) = world.next_program.take() {
        note(&format!("  all processes are upgraded to {}", program.display()));
        world.home.install(&program)?;
    } else {
        note("  no older program runs (--from), so this is only a rolling restart");
    }
    let mut nodes = world.working_nodes();
    random.shuffle(&mut nodes);
    for node in nodes {
        world.node(&node)?.maybe_restart()?;
        thread::sleep(STEP_TIME);
    }
    world.restart_daemons("serve")?;
    thread::sleep(STEP_TIME);
    world.restart_daemons("agent")?;
    // The devices are lost if their keeper ends before the agent has them.
    wait_for("the agent answers", || ask_agent(world))?;
    let former_pid = keeper(world)?.pid;
    signal(former_pid, libc::SIGKILL)?;
    wait_for("the next keeper has the devices", || {
        let keeper = keeper(world)?;
        ensure!(keeper.pid != former_pid && keeper.has_open("/dev/fuse"), "{keeper:?}");
        Ok(())
    })?;
    Ok(Box::new(Upgrade))
}

fn ask_agent(world: &World) -> Result<()> {
    let mut socket = UnixStream::connect(world.home.path(&format!("{AGENT}/control.sock")))?;
    socket.set_read_timeout(Some(WAIT_TIMEOUT))?;
    socket.write_all(b"{\"version\":1,\"command\":\"status\"}\n")?;
    let answer = BufReader::new(socket).lines().next().context("no answer")??;
    ensure!(answer.contains("volumes"), "{answer}");
    Ok(())
}

fn keeper(world: &World) -> Result<Process> {
    let directory = world.home.path(AGENT);
    let is_of_agent = |keeper: &Process| keeper.arguments.iter().any(|word| Path::new(word).starts_with(&directory));
    world.cluster.processes("keeper").into_iter().find(is_of_agent).context("the agent has no keeper")
}
