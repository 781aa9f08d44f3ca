//! The lanes. Each lane creates the objects it needs on an installed Holdfast, tests one aspect, and cleans up.

mod backup;
mod churn;
mod conformance;
mod disks;
mod failover;
mod faults;
mod monitoring;
mod node;
mod postgres;
mod recovery;
mod sanity;
mod scale;
mod shards;
mod smoke;
mod snapshots;
mod startup;
mod strangers;
mod upgrade;

use anyhow::{Result, bail};
use clap::ValueEnum;

use crate::arguments::{Lane, Run};
use crate::collect;
use crate::environment::Environment;
use crate::progress::now_ms;

/// Installs Holdfast, runs the lanes on this installation, and removes it.
pub async fn run(run: &Run) -> Result<()> {
    let environment = Environment::new(run).await?;
    let mut cases = Cases { environment: &environment, filter: run.case.as_deref(), failed: Vec::new() };
    let usual = || Lane::value_variants().iter().copied().filter(|lane| *lane != Lane::Conformance).collect();
    let lanes: Vec<Lane> = if run.lane.is_empty() { usual() } else { run.lane.clone() };
    // This lane installs the last release itself. The others run on the installation that it has upgraded.
    if lanes.contains(&Lane::Upgrade) {
        println!("== lane {:?}", Lane::Upgrade);
        upgrade::run(&mut cases).await;
    }
    if cases.failed.is_empty() && cases.case("install", async || environment.install(&run.image).await).await {
        for lane in lanes.into_iter().filter(|lane| *lane != Lane::Upgrade) {
            println!("== lane {lane:?}");
            match lane {
                Lane::Upgrade => unreachable!("it was filtered out"),
                Lane::Smoke => smoke::run(&mut cases).await,
                Lane::Sanity => sanity::run(&mut cases).await,
                Lane::Faults => faults::run(&mut cases).await,
                Lane::Node => node::run(&mut cases).await,
                Lane::Failover => failover::run(&mut cases).await,
                Lane::Churn => churn::run(&mut cases).await,
                Lane::Postgres => postgres::run(&mut cases).await,
                Lane::Scale => scale::run(&mut cases).await,
                Lane::Disks => disks::run(&mut cases).await,
                Lane::Startup => startup::run(&mut cases).await,
                Lane::Snapshots => snapshots::run(&mut cases).await,
                Lane::Backup => backup::run(&mut cases).await,
                Lane::Recovery => recovery::run(&mut cases).await,
                Lane::Strangers => strangers::run(&mut cases).await,
                Lane::Monitoring => monitoring::run(&mut cases).await,
                Lane::Conformance => conformance::run(&mut cases).await,
            }
        }
    }
    // After a failure, keep the installation so that it can be inspected.
    if cases.failed.is_empty() && !run.keep {
        cases.case("uninstall", async || environment.uninstall().await).await;
    }
    if cases.failed.is_empty() {
        return Ok(());
    }
    bail!("{} failed: {}", cases.failed.len(), cases.failed.join(", "))
}

/// Runs cases one after the other, prints the result of each, and collects diagnostic data if one fails.
pub struct Cases<'a> {
    pub environment: &'a Environment<'a>,
    filter: Option<&'a str>,
    failed: Vec<String>,
}

impl Cases<'_> {
    /// Runs a case. Returns true if it passed or was excluded by the filter.
    pub async fn case(&mut self, name: &str, test: impl AsyncFnOnce() -> Result<()>) -> bool {
        let always = ["install", "uninstall", "backup begin", "backup end"].contains(&name);
        if !always && self.filter.is_some_and(|filter| !name.contains(filter)) {
            return true;
        }
        let started = now_ms();
        let outcome = test().await;
        let seconds = (now_ms() - started) as f64 / 1000.0;
        let Err(error) = outcome else {
            println!("ok      {seconds:7.1} s  {name}");
            return true;
        };
        println!("FAILED  {seconds:7.1} s  {name}: {error:#}");
        match collect::collect(self.environment, name).await {
            Ok(directory) => println!("        see {}", directory.display()),
            Err(error) => println!("        failed to collect diagnostic data: {error:#}"),
        }
        self.failed.push(name.to_owned());
        false
    }
}
