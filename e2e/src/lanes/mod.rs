//! The lanes. Each lane creates the objects it needs on an installed Holdfast, tests one aspect, and cleans up.

mod backup;
mod buckets;
mod churn;
mod conformance;
mod console;
mod disks;
mod failover;
mod faults;
mod growth;
mod idle_pods;
mod keyspaces;
mod migrate;
mod monitoring;
mod node;
mod postgres;
mod recovery;
mod salvage;
mod sanity;
mod scale;
mod secret_client;
mod services;
mod shards;
mod shares;
mod smoke;
mod snapshots;
mod startup;
mod strangers;
mod tables;
mod undo;
mod upgrade;

use std::cell::RefCell;
use std::time::Instant;

use anyhow::{Result, ensure};
use clap::ValueEnum;
use holdfast_e2e::progress::now_ms;

use crate::arguments::{Lane, Run};
use crate::collect;
use crate::environment::Environment;

/// Installs Holdfast, runs the lanes on this installation, and removes it.
pub async fn run(run: &Run) -> Result<()> {
    let environment = Environment::new(run).await?;
    let cases = Cases { environment: &environment, filter: run.case.as_deref(), failed: RefCell::default() };
    let usual = || Lane::value_variants().iter().copied().filter(|lane| *lane != Lane::Conformance).collect();
    let lanes: Vec<Lane> = if run.lane.is_empty() { usual() } else { run.lane.clone() };
    // This lane installs the last release itself. The others run on the installation that it has upgraded.
    if lanes.contains(&Lane::Upgrade) {
        println!("== lane {:?}", Lane::Upgrade);
        upgrade::run(&cases).await;
    }
    if cases.failed.borrow().is_empty() && cases.case("install", async || environment.install(&run.image).await).await {
        for lane in lanes.into_iter().filter(|lane| *lane != Lane::Upgrade) {
            println!("== lane {lane:?}");
            let started = Instant::now();
            match lane {
                Lane::Upgrade => unreachable!("it was filtered out"),
                Lane::Smoke => smoke::run(&cases).await,
                Lane::Sanity => sanity::run(&cases).await,
                Lane::Kills => faults::run_kills(&cases).await,
                Lane::Shares => shares::run(&cases).await,
                Lane::Keyspaces => keyspaces::run(&cases).await,
                Lane::Buckets => buckets::run(&cases).await,
                Lane::Tables => tables::run(&cases).await,
                Lane::Mirrors => backup::mirrors::run(&cases).await,
                Lane::Console => console::run(&cases).await,
                Lane::Faults => faults::run(&cases).await,
                Lane::Node => node::run(&cases).await,
                Lane::Failover => failover::run(&cases).await,
                Lane::Churn => churn::run(&cases).await,
                Lane::Postgres => postgres::run(&cases).await,
                Lane::Scale => scale::run(&cases).await,
                Lane::Growth => growth::run(&cases).await,
                Lane::Undo => undo::run(&cases).await,
                Lane::Migrate => migrate::run(&cases).await,
                Lane::Disks => disks::run(&cases).await,
                Lane::Startup => startup::run(&cases).await,
                Lane::Snapshots => snapshots::run(&cases).await,
                Lane::Backup => backup::run(&cases).await,
                Lane::Recovery => recovery::run(&cases).await,
                Lane::Salvage => salvage::run(&cases).await,
                Lane::Strangers => strangers::run(&cases).await,
                Lane::Monitoring => monitoring::run(&cases).await,
                Lane::Conformance => conformance::run(&cases).await,
            }
            println!("== lane {lane:?}: {} s", started.elapsed().as_secs());
        }
    }
    // After a failure, keep the installation so that it can be inspected.
    if cases.failed.borrow().is_empty() && !run.keep {
        cases.case("uninstall", async || environment.uninstall().await).await;
    }
    let failed = cases.failed.into_inner();
    ensure!(failed.is_empty(), "{} failed: {}", failed.len(), failed.join(", "));
    Ok(())
}

/// Runs cases, one after the other or side by side, prints the result of each, and collects diagnostic data if one fails.
pub struct Cases<'a> {
    pub environment: &'a Environment<'a>,
    filter: Option<&'a str>,
    failed: RefCell<Vec<String>>,
}

impl Cases<'_> {
    /// Runs a case. Returns true if it passed or was excluded by the filter.
    pub async fn case(&self, name: &str, test: impl AsyncFnOnce() -> Result<()>) -> bool {
        let always = ["install", " begin", " leftovers", " end"].iter().any(|ending| name.ends_with(ending));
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
        self.failed.borrow_mut().push(name.to_owned());
        false
    }
}
