//! The first process of a run: starts the conductor, cleans up however that ends, and prints the result.

use std::process::{ExitCode, Stdio};
use std::time::Duration;
use std::{env, fs};

use anyhow::{Result, bail, ensure};
use tokio::process::Command;
use tokio::signal::unix::{SignalKind, signal};

use crate::cleanup::{self, Namespace};
use crate::home::{EPISODES, Home};
use crate::options::Options;
use crate::schedule::Schedule;

/// Every wait of the conductor has a shorter limit, so this ends only a system call that hangs.
const EPISODE_TIME_MAX: Duration = Duration::from_secs(30 * 60);

pub fn run(options: &Options, schedule: &Schedule) -> Result<ExitCode> {
    for program in options.from.iter().chain([&options.program]) {
        ensure!(program.is_file(), "the program {} must exist", program.display());
    }
    ensure!(options.dir.is_dir(), "--dir must be a directory");
    let parent = options.dir.canonicalize()?;
    ensure!(!parent.to_string_lossy().contains(char::is_whitespace), "--dir must have no space in its path");
    let namespace = Namespace::enter()?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let home = Home::new(tempfile::Builder::new().prefix("soak-").tempdir_in(parent)?.keep());
    home.save(EPISODES, &0)?;
    let outcome = runtime.block_on(supervise(&home));
    let cleanup = cleanup::run(&namespace, &home);

    let episodes: usize = home.load(EPISODES)?;
    let faults = home.faults();
    if outcome.is_ok() && cleanup.is_ok() && faults.is_empty() {
        fs::remove_dir_all(&home.directory)?;
        println!("passed: {episodes} episodes with seed {}", options.seed);
        return Ok(ExitCode::SUCCESS);
    }
    for (count, fault) in faults.lines().filter_map(|line| line.split_once(' ')) {
        println!("FAILED in episode {count}: {fault}");
        if let Some(episode) = count.parse::<usize>()?.checked_sub(1).map(|number| schedule.episode(number)) {
            let count = 1 + usize::from(options.from.is_some());
            println!("  that episode alone: {}", options.command(episode.seed, &[episode.name()], count));
        }
    }
    for error in [outcome, cleanup].into_iter().filter_map(Result::err) {
        println!("{error:#}");
    }
    println!("the logs are in {}", home.directory.display());
    println!("to repeat the run: {}", options.command(options.seed, &options.conditions, episodes));
    Ok(ExitCode::FAILURE)
}

async fn supervise(home: &Home) -> Result<()> {
    // The handlers stay, so a second signal does not interrupt the cleanup.
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut hangup = signal(SignalKind::hangup())?;
    let mut command = Command::new(env::current_exe()?);
    command.args(env::args_os().skip(1)).arg("--home").arg(&home.directory);
    // No variable of the caller leads a command to another cluster or backup store.
    command.env_clear().envs(env::vars_os().filter(|(name, _)| name == "PATH" || name == "HOLDFAST_NETWORK_THREADS"));
    // Otherwise backups would stall on a busy host, as they are meant to.
    command.env("HOLDFAST_BACKUP_KEEP_PRIORITY", "true");
    // A thread that starts for a passing volume would count as a leak of descriptors.
    command.env("HOLDFAST_AGENT_THREADS", "2");
    let mut conductor = command.stdin(Stdio::null()).process_group(0).kill_on_drop(true).spawn()?;
    loop {
        let episodes: usize = home.load(EPISODES)?;
        tokio::select! {
            status = conductor.wait() => {
                ensure!(status?.success(), "the run has ended early");
                return Ok(());
            }
            _ = interrupt.recv() => break,
            _ = terminate.recv() => break,
            _ = hangup.recv() => break,
            () = tokio::time::sleep(EPISODE_TIME_MAX) => {
                ensure!(home.load::<usize>(EPISODES)? > episodes, "episode {episodes} hangs");
            }
        }
    }
    bail!("the run was interrupted")
}
