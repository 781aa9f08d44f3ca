//! [`Conductor`]: starts the users, and runs the episodes. It leaves all cleaning up to the guard.

use std::collections::BTreeMap;
use std::process::Command;
use std::time::{Duration, Instant};
use std::{env, fs, thread};

use anyhow::{Error, Result, ensure};

use crate::home::{EPISODES, Home, note};
use crate::node::Node;
use crate::options::Options;
use crate::resources::Resources;
use crate::schedule::{Episode, Schedule};
use crate::status::{ORDER, Order, Status};
use crate::world::World;
use crate::{conditions, recovery, users, watch};

/// The second condition of a pair comes up to this much later, while the cluster reacts to the first.
const GAP_MAX: Duration = Duration::from_secs(5);

struct Conductor {
    world: World,
    /// Those of each user.
    volumes: BTreeMap<&'static str, Vec<String>>,
    audits: usize,
}

impl Conductor {
    fn run(&mut self, options: &Options, schedule: &Schedule) -> Result<()> {
        recovery::wait_for_health(&mut self.world)?;
        self.start_users()?;
        self.audit()?;
        let mut baseline = self.measure()?;
        let end = Instant::now() + Duration::from_secs(60) * options.minutes;
        let is_due = |number: &usize| options.episodes.map_or_else(|| Instant::now() < end, |count| *number < count);
        for number in (0..usize::MAX).take_while(is_due) {
            let episode = schedule.episode(number);
            self.world.home.save(EPISODES, &(number + 1))?;
            note(&format!("episode {}: {}", number + 1, episode.name()));
            self.run_episode(&episode)?;
            self.check_resources(&mut baseline)?;
        }
        self.finish()
    }

    fn start_users(&mut self) -> Result<()> {
        self.world.home.save(ORDER, &Order::Audit(0))?;
        for user in users::served_by(&self.world) {
            let home = self.world.home.clone();
            let volumes = (user.create)(&self.world)?;
            self.volumes.insert(user.name, volumes.clone());
            Status::default().save(&home, user.name)?;
            let process =
                Command::new(env::current_exe()?).args(env::args_os().skip(1)).args(["--user", user.name]).spawn()?;
            thread::spawn(move || {
                if let Err(error) = watch::run(&home, user, &volumes, process) {
                    abort(&home, &error);
                }
            });
        }
        Ok(())
    }

    fn run_episode(&mut self, episode: &Episode) -> Result<()> {
        let mut conditions = Vec::new();
        for name in &episode.conditions {
            if !conditions.is_empty() {
                thread::sleep(episode.random("gap").duration(Duration::ZERO, GAP_MAX));
            }
            conditions.push(conditions::begin(name, &mut self.world, &mut episode.random(name))?);
        }
        self.stay(episode.stay())?;
        recovery::run(&mut self.world, &mut conditions)?;
        self.audit()
    }

    fn stay(&self, duration: Duration) -> Result<()> {
        let status_of = |user: &&str| Status::load(&self.world.home, user);
        let earlier_statuses = self.volumes.keys().map(status_of).collect::<Result<Vec<_>>>()?;
        thread::sleep(duration);
        let mut counts = Vec::new();
        for (user, earlier) in self.volumes.keys().zip(earlier_statuses) {
            let status = status_of(user)?;
            let writes = status.writes.saturating_sub(earlier.writes);
            counts.push(format!("{user} {writes}/{}", status.refusals.saturating_sub(earlier.refusals)));
        }
        note(&format!("  writes/refusals in {duration:.0?}: {}", counts.join(", ")));
        Ok(())
    }

    fn audit(&mut self) -> Result<()> {
        self.order(Order::Audit(self.audits))?;
        self.audits += 1;
        self.world.report_crashes()
    }

    fn order(&mut self, order: Order) -> Result<()> {
        self.world.home.save(ORDER, &order)?;
        recovery::poll(&mut self.world, "all users are served and verify their data", |world| {
            for user in users::served_by(world) {
                let status = Status::load(&world.home, user.name)?;
                ensure!(status.completed_order == Some(order), "user {}: {status:?}", user.name);
            }
            Ok(())
        })
    }

    fn measure(&mut self) -> Result<Resources> {
        let resources = recovery::poll(&mut self.world, "resources are measured", |world| {
            Resources::measure(world, &self.volumes)
        })?;
        note(&format!("  resources must return to{resources}"));
        Ok(resources)
    }

    /// After a fault, the present figures become the baseline, so that the same one is not reported again.
    fn check_resources(&mut self, baseline: &mut Resources) -> Result<()> {
        let outcome = recovery::poll(&mut self.world, "resources return", |world| {
            let resources = Resources::measure(world, &self.volumes)?;
            resources.ensure_returned_to(baseline)?;
            note(&format!("  healthy and verified{resources}"));
            Ok(())
        });
        if let Err(error) = outcome {
            self.world.home.report_fault(&format!("{error:#}"))?;
            *baseline = self.measure()?;
        }
        Ok(())
    }

    /// So far, nodes and servers may have answered from their memory.
    fn finish(&mut self) -> Result<()> {
        note("all nodes are killed, their disks checked, and all servers restarted");
        self.world.nodes.iter_mut().try_for_each(|node| node.stop(libc::SIGKILL))?;
        self.world.nodes.iter().try_for_each(Node::check_disk)?;
        self.world.nodes.iter_mut().try_for_each(Node::start)?;
        recovery::wait_for_health(&mut self.world)?;
        self.world.restart_daemons("serve")?;
        recovery::wait_for_health(&mut self.world)?;
        self.audit()?;
        self.order(Order::LoseWrite)?;
        note("each user has verified its data, and then found a write that was lost on purpose");
        Ok(())
    }
}

pub fn run(home: &Home, options: &Options, schedule: &Schedule) -> Result<()> {
    note(&format!("seed {}, in {}", options.seed, home.directory.display()));
    let mut conductor = Conductor { world: World::create(home, options)?, volumes: BTreeMap::new(), audits: 0 };
    if let Err(error) = conductor.run(options, schedule) {
        abort(home, &error);
    }
    Ok(())
}

/// Ends the process after a fault with which the run cannot go on, and keeps what the cluster reports.
fn abort(home: &Home, error: &Error) -> ! {
    if let Err(cause) = home.report_fault(&format!("{error:#}")) {
        eprintln!("{error:#}; failed to record that: {cause:#}");
    }
    for (file, command) in [("explain.txt", "explain cluster"), ("status.txt", "status --json")] {
        let _ = fs::write(home.path(file), home.holdfast(command).unwrap_or_else(|error| format!("{error:#}")));
    }
    std::process::exit(1)
}
