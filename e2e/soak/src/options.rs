//! [`Options`]: the command line.

use std::path::PathBuf;

use anyhow::Result;
use clap::Parser;

use crate::schedule::Schedule;

/// Run verifying users on a local cluster, under conditions that last; needs root
#[derive(Parser)]
#[command(bin_name = "cargo xtask soak")]
pub struct Options {
    /// Chooses the episodes, their details, and the requests of the users
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// Begin no episode after this time
    #[arg(long, default_value_t = 60)]
    pub minutes: u32,
    /// Run this number of episodes, however long they take
    #[arg(long, conflicts_with = "minutes")]
    pub episodes: Option<usize>,
    /// The episodes to run in turn, such as full-disks,node-away+thin-link (default: each condition, then each pair)
    #[arg(long, value_delimiter = ',')]
    pub conditions: Vec<String>,
    /// The program to test; without this option, `cargo xtask soak` makes a release build
    #[arg(long)]
    pub program: PathBuf,
    /// An older program, which creates the cluster and is upgraded in the first episode
    #[arg(long, value_name = "PROGRAM")]
    pub from: Option<PathBuf>,
    /// Servers of each service, 1 to 3; with a debug program, their heartbeats cost more than the users
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u8).range(1..=3))]
    pub servers: u8,
    /// Where the directory of the run is created, which needs 2 GiB
    #[arg(long, default_value_os_t = std::env::temp_dir())]
    pub dir: PathBuf,
    /// The directory of the run that this process is a part of
    #[arg(long, hide = true)]
    pub home: Option<PathBuf>,
    #[arg(long, hide = true, requires = "home")]
    pub user: Option<String>,
}

impl Options {
    pub fn schedule(&self, known_conditions: &[&'static str]) -> Result<Schedule> {
        // The older program is not expected to bear the other conditions.
        let opening = self.from.is_some().then_some("upgrade");
        Schedule::new(self.seed, known_conditions, &self.conditions, opening)
    }

    /// The command for a run with the same programs.
    pub fn command(&self, seed: u64, conditions: &[String], episodes: usize) -> String {
        let mut line = format!("cargo xtask soak --seed {seed} --episodes {episodes} --servers {}", self.servers);
        if !conditions.is_empty() {
            line += &format!(" --conditions {}", conditions.join(","));
        }
        if let Some(from) = &self.from {
            line += &format!(" --from {}", from.display());
        }
        format!("{line} --program {} --dir {}", self.program.display(), self.dir.display())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_printed_commands_repeat_the_run_and_one_episode() {
        let parse = |line: &str| Options::parse_from(line.split(' ').skip(2));
        let episode = |line: &str, number| parse(line).schedule(&["a", "b", "upgrade"]).unwrap().episode(number);
        let line = "cargo xtask soak --seed 7 --program new --from old";
        let last = episode(line, 17);
        assert_eq!(episode(&parse(line).command(7, &[], 18), 17), last);
        assert_eq!(episode(&parse(line).command(last.seed, &[last.name()], 2), 1), last);
    }
}
