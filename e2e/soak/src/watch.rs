//! Watches a user during the whole run, whatever the conductor is waiting for.

use std::process::Child;
use std::thread;
use std::time::{Duration, SystemTime};

use anyhow::{Result, bail, ensure};

use crate::home::{Home, note};
use crate::problem::{self, Problem};
use crate::stall::{Stall, UNEXPLAINED_MAX};
use crate::status::Status;
use crate::store::User;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// `explain` is asked at this interval while a user waits. It starts a process, which costs more than the user does.
const EXPLAIN_INTERVAL: Duration = Duration::from_secs(10);

/// Returns when the user has ended.
///
/// # Errors
/// The user has failed.
pub fn run(home: &Home, user: &User, volumes: &[String], mut process: Child) -> Result<()> {
    let name = user.name;
    let mut stall = Stall::default();
    let mut asked_at = SystemTime::UNIX_EPOCH;
    loop {
        thread::sleep(POLL_INTERVAL);
        let exit = process.try_wait()?;
        let status = Status::load(home, name)?;
        if let Some(failure) = status.failure {
            bail!("user {name}: {failure}");
        }
        if let Some(exit) = exit {
            ensure!(exit.success(), "user {name}: {exit}");
            return Ok(());
        }
        let Some(since) = status.waiting_since() else { continue };
        if SystemTime::now() < since.max(asked_at) + EXPLAIN_INTERVAL {
            continue;
        }
        let is_new_wait = asked_at < since;
        asked_at = SystemTime::now();
        let answer = explain(home, volumes);
        let codes = answer.as_deref().map(problem::codes).map_err(|error| format!("{error:#}"));
        let facts = format!("{:?}; explain: {codes:?}; refusal: {:?}", status.waits.keys(), status.last_refusal);
        if is_new_wait {
            note(&format!("  user {name} waits for {facts:.300}"));
        }
        if codes.is_ok_and(|codes| !codes.is_empty()) {
            stall.on_explained(SystemTime::now());
        } else if Status::load(home, name)?.waiting_since() == Some(since) && stall.on_unexplained(asked_at, since) {
            home.report_fault(&format!(
                "user {name} has waited {UNEXPLAINED_MAX:?} without an explanation for {facts}"
            ))?;
        }
    }
}

fn explain(home: &Home, volumes: &[String]) -> Result<Vec<Problem>> {
    for volume in volumes {
        let problems = problem::explain(home, &format!("volume {volume}"))?;
        if !problems.is_empty() {
            return Ok(problems);
        }
    }
    problem::explain(home, "cluster")
}
