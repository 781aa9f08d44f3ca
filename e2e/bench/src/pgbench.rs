//! PostgreSQL with its default settings in a directory, under pgbench's TPC-B-like transactions. Needs root, to run it as
//! its own user.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use crate::processes::output;

/// Where Debian has the programs of each version.
const VERSIONS: &str = "/usr/lib/postgresql";
pub const CLIENTS: [u32; 2] = [1, 8];
/// More branches than clients, so that these do not wait for each other's rows.
const SCALE: &str = "10";

pub struct Postgres {
    programs: PathBuf,
    data: PathBuf,
}

/// The directory with the programs; `None` if PostgreSQL is not installed.
pub fn programs() -> Option<PathBuf> {
    let versions = fs::read_dir(VERSIONS).ok()?.flatten().map(|version| version.path().join("bin"));
    versions.filter(|programs| programs.join("pgbench").exists()).max()
}

impl Postgres {
    /// `top`: the benchmark's own directory, which contains `dir`.
    pub fn start(programs: &Path, top: &Path, dir: &Path) -> Result<Postgres> {
        for directory in dir.ancestors().take_while(|directory| directory.starts_with(top)) {
            fs::set_permissions(directory, fs::Permissions::from_mode(0o711))?;
        }
        let postgres = Postgres { programs: programs.to_owned(), data: dir.join("postgres") };
        output(Command::new("install").args(["--directory", "--owner=postgres", "--mode=700"]).arg(&postgres.data))?;
        postgres.run("initdb", &["--auth=trust"])?;
        let options = format!("-c listen_addresses= -k '{}'", postgres.data.display());
        postgres.run("pg_ctl", &["start", "--wait", "--log=log", "--options", &options])?;
        postgres.run("pgbench", &["--initialize", "--scale", SCALE])?;
        Ok(postgres)
    }

    pub fn transactions_per_second(&self, clients: u32, seconds: u32) -> Result<f64> {
        let printed = self.run("pgbench", &["--client", &clients.to_string(), "--time", &seconds.to_string()])?;
        let rate = printed.lines().find_map(|line| line.strip_prefix("tps = ")?.split(' ').next()?.parse().ok());
        rate.with_context(|| format!("pgbench printed no rate: {printed}"))
    }

    fn run(&self, program: &str, arguments: &[&str]) -> Result<String> {
        let mut command = Command::new("setpriv");
        command.args(["--reuid=postgres", "--regid=postgres", "--clear-groups"]).arg(self.programs.join(program));
        command.env("PGDATA", &self.data).env("PGHOST", &self.data).env("PGUSER", "postgres").env("LC_ALL", "C");
        output(command.args(arguments).current_dir(&self.data))
    }
}

impl Drop for Postgres {
    fn drop(&mut self) {
        let _ = self.run("pg_ctl", &["stop", "--wait", "--mode=immediate"]);
    }
}
