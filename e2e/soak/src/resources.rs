//! [`Resources`]: the memory, descriptors and space in use, and the verdict on their growth.

use std::collections::BTreeMap;
use std::{fmt, fs};

use anyhow::{Context, Result, ensure};
use holdfast_testkit_cluster::processes_naming;
use serde_json::Value;

use crate::users;
use crate::world::World;

/// Caches fill during a run. This is a fraction of what one episode of full disks sends through a process.
const MEMORY_GROWTH_MIB_MAX: u64 = 64;
/// Connections follow leaders and holders. One descriptor lost in each episode exceeds this within a round.
const DESCRIPTOR_GROWTH_MAX: u64 = 16;
/// For maps, the catalogue, and the delay of the figure. It is a third of one snapshot that fills the disks.
const DISK_GROWTH_MIB_MAX: u64 = 32;
const DAEMONS: [&str; 4] = ["storage-node", "agent", "keeper", "serve"];

/// Processes and disks come and go, so each figure is the highest among those of one kind.
#[derive(Default)]
pub struct Resources(BTreeMap<String, Figure>);

struct Figure {
    amount: u64,
    growth_max: u64,
}

impl Resources {
    /// `volumes`: those of each user.
    pub fn measure(world: &World, volumes: &BTreeMap<&str, Vec<String>>) -> Result<Resources> {
        let mut resources = Resources::default();
        for process in processes_naming(world.cluster.dir()).iter().filter(|it| DAEMONS.contains(&it.subcommand())) {
            let words: Vec<_> = process.arguments.iter().take_while(|word| !word.starts_with('-')).cloned().collect();
            let kind = words.join(" ");
            let status = fs::read_to_string(format!("/proc/{}/status", process.pid))?;
            let memory = status.lines().find_map(|line| line.strip_prefix("RssAnon:")?.split_whitespace().next());
            let memory_kib: u64 = memory.context("the process has ended")?.parse()?;
            resources.add(format!("memory (MiB): {kind}"), memory_kib >> 10, MEMORY_GROWTH_MIB_MAX);
            let descriptors = fs::read_dir(format!("/proc/{}/fd", process.pid))?.count();
            resources.add(format!("descriptors: {kind}"), descriptors as u64, DESCRIPTOR_GROWTH_MAX);
        }
        let mut all_users_bytes = 0;
        for (user, volumes) in volumes {
            let mut bytes = 0;
            for volume in volumes {
                bytes += number(&world.home.json(&format!("volume usage {volume}"))?["volume"], "allocatedBytes")?;
            }
            resources.add(format!("space (MiB): {user}"), bytes >> 20, users::named(user)?.growth_mib_max);
            all_users_bytes += bytes;
        }
        // Each disk has a replica of every volume. Those of removed nodes have none, and keep their last figures.
        for disk in
            world.home.list("disk list")?.iter().filter(|disk| disk["state"] == "active" && disk["replicas"] != 0)
        {
            let bytes = number(disk, "capacityBytes")?.saturating_sub(number(disk, "freeBytes")? + all_users_bytes);
            resources.add("space (MiB): rest of a disk".to_owned(), bytes >> 20, DISK_GROWTH_MIB_MAX);
        }
        Ok(resources)
    }

    pub fn ensure_returned_to(&self, baseline: &Resources) -> Result<()> {
        let mut faults = Vec::new();
        for (name, start) in &baseline.0 {
            let amount = self.0.get(name).with_context(|| format!("{name} is missing"))?.amount;
            if amount > start.amount + start.growth_max {
                faults.push(format!("{name} has grown from {} to {amount}", start.amount));
            }
        }
        ensure!(faults.is_empty(), "{}", faults.join("; "));
        Ok(())
    }

    fn add(&mut self, name: String, amount: u64, growth_max: u64) {
        let figure = self.0.entry(name).or_insert(Figure { amount, growth_max });
        figure.amount = figure.amount.max(amount);
    }
}

impl fmt::Display for Resources {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut last_resource = "";
        for (name, figure) in &self.0 {
            let (resource, owner) = name.split_once(": ").unwrap_or_default();
            if resource == last_resource {
                write!(f, ", {owner} {}", figure.amount)?;
            } else {
                write!(f, "\n           {name} {}", figure.amount)?;
            }
            last_resource = resource;
        }
        Ok(())
    }
}

fn number(object: &Value, field: &str) -> Result<u64> {
    object[field].as_u64().with_context(|| format!("{object} must have the number {field}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resources(amounts: &[u64]) -> Resources {
        let mut resources = Resources::default();
        amounts.iter().for_each(|amount| resources.add("descriptors: agent".into(), *amount, 5));
        resources
    }

    #[test]
    fn one_process_that_has_grown_is_a_fault_and_so_is_a_figure_that_is_missing() {
        let has_returned = |amounts| resources(amounts).ensure_returned_to(&resources(&[20, 10])).is_ok();
        assert!(has_returned(&[1, 25]));
        assert!(!has_returned(&[1, 26, 1]));
        assert!(!has_returned(&[]));
    }
}
