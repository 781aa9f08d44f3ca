//! PostgreSQL with its data and its WAL on two volumes survives the loss of its site, and returns to it.

use std::fs;
use std::path::PathBuf;
use std::process::Stdio;

use anyhow::ensure;
use holdfast_testkit_cluster::{Cluster, wait_for};
use serde_json::Value;

use super::{Postgres, own_directory};
use crate::world::{HOLDFAST, World};

const OPTIONS: [&str; 4] = ["--nodes", "1", "--disk-size", "2GiB"];

/// The data is on the volume `v`, and the WAL on `w`.
struct Site<'a> {
    postgres: Postgres,
    world: World,
    store: &'a [&'a str],
}

impl<'a> Site<'a> {
    fn start(store: &'a [&'a str]) -> Site<'a> {
        let cluster = Cluster::start(HOLDFAST, &OPTIONS).unwrap();
        let world = World { mount: cluster.dir().join("mnt"), cluster };
        let site = Site { postgres: Postgres::at(&world), world, store };
        [&site.world.mount, &site.wal()].into_iter().for_each(|directory| fs::create_dir(directory).unwrap());
        site
    }

    fn wal(&self) -> PathBuf {
        self.world.cluster.dir().join("wal")
    }

    #[track_caller]
    fn mirror(&self, arguments: &[&str]) -> Value {
        self.world.cluster.json(&[&["mirror"], arguments, self.store, &["--json"]].concat()).unwrap()
    }

    fn mount(&self) {
        self.world.mount("ext4");
        self.world.run(&["attach", "w", "--mount", self.wal().to_str().unwrap()]);
    }

    fn detach(&self) {
        ["v", "w"].into_iter().for_each(|volume| _ = self.world.run(&["detach", volume]));
    }

    /// Starts the server of the mirrored volumes, checks it, and returns its transactions.
    fn serve(&self) -> usize {
        self.mount();
        // Both sites are on one host: the path of the WAL differs, and the process of the other server may still exist.
        let data = &self.postgres.data;
        fs::remove_file(data.join("pg_wal")).unwrap();
        std::os::unix::fs::symlink(self.wal().join("pg"), data.join("pg_wal")).unwrap();
        _ = fs::remove_file(data.join("postmaster.pid"));
        self.postgres.control("start", &[]);
        self.postgres.must("pg_amcheck", &["--install-missing", "--heapallindexed", "--parent-check"]);
        self.postgres.verify(self.transactions());
        self.transactions()
    }

    fn transactions(&self) -> usize {
        self.postgres.ask("select count(*) from pgbench_history").parse().unwrap()
    }

    fn wait_for_more(&self, transactions: usize) -> usize {
        let until = self.transactions() + transactions;
        let count = || {
            ensure!(self.transactions() >= until, "too few transactions");
            Ok(until)
        };
        wait_for("pgbench continues", count).unwrap()
    }
}

#[test]
fn a_database_survives_the_loss_of_its_site_and_returns_needs_root_needs_fuse_needs_postgres() {
    let home = tempfile::tempdir().unwrap();
    let [location, key] = ["store", "key"].map(|name| home.path().join(name).display().to_string());
    let store = ["--store", &location, "--key-file", &key];
    let (mut a, b) = (Site::start(&store), Site::start(&store));
    a.world.run(&["backup", "key", "new", "--output", &key]);
    a.world.run(&[&["backup", "store", "create"], &store[..]].concat());
    ["v", "w"]
        .into_iter()
        .for_each(|name| _ = a.world.run(&["volume", "create", name, "--size", "256Mi", "--replicas", "1"]));
    a.mount();
    own_directory(&a.wal().join("pg"));
    a.postgres.initialize(&["--waldir", a.wal().join("pg").to_str().unwrap(), "--wal-segsize=1"]);
    a.postgres.control("start", &[]);
    a.postgres.must("pgbench", &["--initialize", "--quiet"]);
    let mut load = a.postgres.command("pgbench", &["--client=2", "--time=600", "--rate=200", "--no-vacuum"]);
    let mut load = load.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
    a.mirror(&["create", "db", "v", "w"]);
    b.mirror(&["create", "db", "--standby"]);
    let before_point = a.wait_for_more(100);
    // So that the point has pages that are newer than its last checkpoint, or than an older WAL.
    a.postgres.ask("checkpoint");
    a.mirror(&["sync", "db"]);
    let before_loss = a.wait_for_more(100);

    let nodes = a.world.cluster.processes("storage-node").into_iter().chain(a.world.cluster.processes("dev"));
    nodes.rev().for_each(|process| _ = holdfast_testkit_cluster::signal(process.pid, libc::SIGKILL));
    load.kill().unwrap();
    load.wait().unwrap();
    b.mirror(&["promote", "db", "--take-over-after", "1"]);
    let survived = b.serve();
    assert!((before_point..before_loss).contains(&survived), "{survived} of {before_point} to {before_loss}");

    a.world.cluster.restart(&OPTIONS).unwrap();
    let refusal = a.world.output(&[&["mirror", "sync", "db"], &store[..]].concat());
    assert!(String::from_utf8_lossy(&refusal.stderr).contains("(Diverged)"), "{refusal:?}");
    _ = a
        .postgres
        .command("pg_ctl", &["stop", "--mode=immediate", "--pgdata", a.postgres.data.to_str().unwrap()])
        .output();
    let former = a.world.cluster.dir().join("pg/.s.PGSQL.5432.lock");
    if let Some(pid) = fs::read_to_string(former).ok().and_then(|lock| lock.lines().next()?.parse().ok()) {
        _ = holdfast_testkit_cluster::signal(pid, libc::SIGQUIT);
    }
    wait_for("the fenced server has ended", || {
        ["v", "w"].into_iter().try_for_each(|volume| a.world.cluster.run(&["detach", volume, "--force"]).map(drop))
    })
    .unwrap();
    let kept = a.mirror(&["resync", "db", "--after", "2"])["kept"].clone();
    assert_eq!(kept.as_array().map(Vec::len), Some(2), "{kept}");

    b.postgres.must("pgbench", &["--client=2", "--transactions=100", "--no-vacuum"]);
    b.postgres.control("stop", &["--mode=immediate"]);
    b.detach();
    b.mirror(&["demote", "db"]);
    a.mirror(&["promote", "db"]);
    assert_eq!(a.serve(), survived + 200);
    a.postgres.control("stop", &["--mode=fast"]);
    a.detach();

    // What had diverged is a whole database too, with every transaction that was acknowledged.
    a.mirror(&["delete", "db"]);
    let c = Site::start(&store);
    for kept in kept.as_array().unwrap() {
        let [backup, volume] = ["backup", "volume"].map(|field| kept[field].as_str().unwrap());
        c.world.run(&[&["backup", "restore", backup, "--volume", volume], &store[..]].concat());
    }
    assert!(c.serve() >= before_loss);
    c.postgres.control("stop", &["--mode=fast"]);
    c.detach();
}
