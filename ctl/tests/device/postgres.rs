//! A PostgreSQL server on a mounted volume.

mod mirror;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::ensure;
use holdfast_testkit_cluster::wait_for;

use crate::world::{World, host};

/// A PostgreSQL server with its data on the mounted volume. It runs as the user postgres, because it refuses to run as
/// root.
struct Postgres {
    programs: PathBuf,
    data: PathBuf,
    socket: PathBuf,
}

impl Postgres {
    const USER: &str = "postgres";

    fn create(world: &World) -> Postgres {
        let postgres = Postgres::at(world);
        postgres.initialize(&[]);
        postgres
    }

    fn at(world: &World) -> Postgres {
        let installed = fs::read_dir("/usr/lib/postgresql").unwrap().flatten().map(|entry| entry.path().join("bin"));
        let (data, socket) = (world.mount.join("pg"), world.cluster.dir().join("pg"));
        let postgres = Postgres { programs: installed.max().unwrap(), data, socket };
        own_directory(&postgres.socket);
        host("chmod", &["755", world.cluster.dir().to_str().unwrap()]);
        postgres
    }

    fn initialize(&self, more: &[&str]) {
        own_directory(&self.data);
        self.must(
            "initdb",
            &[&["--auth=trust", "--data-checksums", "--pgdata", self.data.to_str().unwrap()], more].concat(),
        );
    }

    fn command(&self, program: &str, arguments: &[&str]) -> Command {
        let mut command = Command::new("setpriv");
        command.args(["--reuid", Self::USER, "--regid", Self::USER, "--clear-groups"]);
        command.arg(self.programs.join(program)).args(arguments);
        command.env("PGHOST", &self.socket).env("PGDATABASE", "postgres").current_dir("/").stdin(Stdio::null());
        command
    }

    fn must(&self, program: &str, arguments: &[&str]) -> String {
        let output = self.command(program, arguments).output().unwrap();
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{program} {arguments:?}: {error}");
        String::from_utf8(output.stdout).unwrap().trim().to_owned()
    }

    /// Runs pg_ctl. The server's log is not on the volume, which must be free to be unmounted.
    fn control(&self, verb: &str, more: &[&str]) {
        let (data, log) = (self.data.to_str().unwrap(), self.socket.join("log"));
        let options = format!("-c listen_addresses= -c unix_socket_directories={}", self.socket.display());
        let mut arguments = vec![verb, "--wait", "--timeout=120", "--silent", "--pgdata", data];
        if verb == "start" {
            arguments.extend(["--log", log.to_str().unwrap(), "--options", &options]);
        }
        arguments.extend(more);
        self.must("pg_ctl", &arguments);
    }

    fn ask(&self, query: &str) -> String {
        self.must("psql", &["--no-psqlrc", "--tuples-only", "--no-align", "--command", query])
    }

    /// Checks that all transactions that pgbench reported are there, and that every balance is the sum of its changes.
    fn verify(&self, transactions: usize) {
        assert_eq!(self.ask("select count(*) from pgbench_history"), transactions.to_string());
        let sums = [("abalance", "accounts"), ("bbalance", "branches"), ("tbalance", "tellers"), ("delta", "history")];
        let sums = sums.map(|(column, table)| self.ask(&format!("select sum({column}) from pgbench_{table}")));
        assert!(sums.iter().all(|sum| *sum == sums[0]), "{sums:?}");
    }
}

fn own_directory(directory: &Path) {
    fs::create_dir(directory).unwrap();
    host("chown", &[Postgres::USER, directory.to_str().unwrap()]);
}

impl Drop for Postgres {
    fn drop(&mut self) {
        let stop = ["stop", "--silent", "--mode=immediate", "--pgdata", self.data.to_str().unwrap()];
        let _ = self.command("pg_ctl", &stop).stdout(Stdio::null()).stderr(Stdio::null()).status();
    }
}

#[test]
fn pgbench_continues_while_agents_are_killed_needs_root_needs_fuse_needs_postgres() {
    const CLIENTS: usize = 4;
    const TRANSACTIONS: usize = 1000;
    let world = World::new();
    let device = world.mount("ext4");
    let postgres = Postgres::create(&world);
    postgres.control("start", &[]);
    postgres.must("pgbench", &["--initialize", "--quiet", "--scale=2"]);
    let (clients, each) = (CLIENTS.to_string(), TRANSACTIONS.to_string());
    let run = ["--client", &clients, "--jobs=2", "--transactions", &each, "--max-tries=1", "--no-vacuum"];
    let bench = postgres.command("pgbench", &run).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let all = CLIENTS * TRANSACTIONS;
    for quarter in 1..4 {
        wait_for("pgbench continues", || {
            let count: usize = postgres.ask("select count(*) from pgbench_history").parse()?;
            ensure!(count >= all * quarter / 4, "{count} transactions");
            Ok(())
        })
        .unwrap();
        world.kill("agent", libc::SIGKILL);
        assert_eq!(world.run(&["attach", "v", "--device"]), device, "the same device");
    }
    let output = bench.wait_with_output().unwrap();
    let (printed, error) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{printed}{error}");
    assert!(printed.contains(&format!("transactions actually processed: {all}/{all}")), "{printed}{error}");
    postgres.verify(all);
    // Stop PostgreSQL without a checkpoint, so that it must recover from its durable data. Then check the checksums of
    // all pages, read from the nodes.
    postgres.control("stop", &["--mode=immediate"]);
    postgres.control("start", &[]);
    postgres.verify(all);
    postgres.control("stop", &["--mode=fast"]);
    world.run(&["detach", "v"]);
    world.mount("ext4");
    postgres.must("pg_checksums", &["--check", "--pgdata", postgres.data.to_str().unwrap()]);
    world.run(&["detach", "v"]);
}
