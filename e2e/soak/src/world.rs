//! [`World`]: the cluster that conditions act on.

use std::collections::BTreeSet;
use std::fs;
use std::mem::ManuallyDrop;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use holdfast_testkit_cluster::{Cluster, Process, processes_naming, signal, wait_for};

use crate::home::{Home, note};
use crate::node::{DISK_BYTES, Node};
use crate::options::Options;

const SERVICES: &str = "share,etcd,s3,tables";
const SERVICES_BEFORE_TABLES: &str = "share,etcd,s3";
/// Then a process that has not followed SIGTERM is killed, as in Kubernetes.
const GRACE_PERIOD: Duration = Duration::from_secs(30);
/// What a log has when a process has crashed.
const CRASH_MARKS: [&str; 2] = ["panicked at", "the process died"];

pub struct World {
    pub home: Home,
    /// The guard removes it, and keeps its logs after a failure.
    pub cluster: ManuallyDrop<Cluster>,
    pub nodes: Vec<Node>,
    /// The number of servers of each service.
    servers: usize,
    /// An older program may not know them.
    pub has_tables: bool,
    /// The program to test, while an older one runs.
    pub next_program: Option<PathBuf>,
    reported_crashes: BTreeSet<String>,
}

impl World {
    pub fn create(home: &Home, options: &Options) -> Result<World> {
        home.install(options.from.as_ref().unwrap_or(&options.program))?;
        let directory = tempfile::Builder::new().prefix("cluster").rand_bytes(0).tempdir_in(&home.directory)?;
        let size = DISK_BYTES.to_string();
        let mut arguments = vec!["--sparse", "--no-restart", "--disk-size", &size];
        let mut cluster = ManuallyDrop::new(Cluster::start_in(directory, home.path("holdfast"), &arguments, &[])?);
        home.holdfast("cluster set --overcommit 1000")?;
        let has_tables = options.from.is_none() || home.holdfast("tables --help").is_ok();
        if !has_tables {
            note("the older program has no tables, so this run has no user of them");
        }
        let services = if has_tables { SERVICES } else { SERVICES_BEFORE_TABLES };
        arguments.extend(["--serve", services]);
        cluster.restart(&arguments)?;
        let servers = usize::from(options.servers);
        for service in services.split(',') {
            let supervisors = cluster.processes("supervise").into_iter().filter(|it| it.has_option("serve", service));
            supervisors.skip(servers).try_for_each(|supervisor| signal(supervisor.pid, libc::SIGTERM))?;
        }
        let nodes = cluster.nodes()?.iter().map(|name| Node::adopt(home, name)).collect::<Result<_>>()?;
        let next_program = options.from.is_some().then(|| options.program.clone());
        Ok(World {
            home: home.clone(),
            cluster,
            nodes,
            servers,
            has_tables,
            next_program,
            reported_crashes: BTreeSet::new(),
        })
    }

    /// The names of the nodes that work and will stay.
    pub fn working_nodes(&self) -> Vec<String> {
        self.nodes.iter().filter(|node| node.works() && !node.is_leaving).map(|node| node.name.clone()).collect()
    }

    /// Waits until a service has as many endpoints as it has servers.
    pub fn endpoints(&self, urls_of: impl Fn(&Cluster) -> Result<Vec<String>>) -> Result<Vec<String>> {
        wait_for("the service has its servers", || {
            let urls = urls_of(&self.cluster)?;
            ensure!(urls.len() == self.servers, "{urls:?}");
            Ok(urls)
        })
    }

    pub fn node(&mut self, name: &str) -> Result<&mut Node> {
        self.nodes.iter_mut().find(|node| node.name == name).with_context(|| format!("there is no node {name}"))
    }

    /// Restarts the supervised processes with this subcommand, one after the other, with the installed program.
    pub fn restart_daemons(&self, subcommand: &str) -> Result<()> {
        let mut supervisors = self.cluster.processes("supervise");
        supervisors.retain(|supervisor| supervisor.arguments[1] == subcommand);
        ensure!(!supervisors.is_empty(), "no process `{subcommand}` runs");
        for Process { pid, arguments } in supervisors {
            let log = fs::read_link(format!("/proc/{pid}/fd/2"))?.display().to_string();
            let began = Instant::now();
            signal(pid, libc::SIGTERM)?;
            wait_for(&format!("the process with {log} ends"), || {
                if began.elapsed() > GRACE_PERIOD {
                    note(&format!("  killing the process with {log}, which has not shut down"));
                    let mut daemons = processes_naming(self.cluster.dir());
                    daemons.retain(|daemon| daemon.arguments == arguments[1..]);
                    daemons.iter().for_each(|daemon| _ = signal(daemon.pid, libc::SIGKILL));
                }
                ensure!(Process::with_pid(pid).is_none(), "it still runs");
                Ok(())
            })?;
            let mut successor = self.home.spawn_daemon(&arguments, &log)?;
            std::thread::spawn(move || successor.wait());
        }
        Ok(())
    }

    /// Creates a volume beside those of the users, and returns its device.
    pub fn create_neighbour(&self, volume: &str, size_mib: u64) -> Result<String> {
        self.home.holdfast(&format!("volume create {volume} --size {size_mib}Mi"))?;
        self.home.holdfast(&format!("attach {volume} --device"))
    }

    pub fn delete_neighbour(&self, volume: &str) -> Result<()> {
        wait_for("the neighbour is detached", || self.home.holdfast(&format!("detach {volume}")))?;
        wait_for("the neighbour is deleted", || self.home.holdfast(&format!("volume delete {volume}"))).map(drop)
    }

    /// A supervisor hides a crash from the users.
    pub fn report_crashes(&mut self) -> Result<()> {
        for path in self.home.cluster_paths().iter().filter(|path| path.extension().is_some_and(|it| it == "log")) {
            let log = fs::read_to_string(path)?;
            for line in log.lines().filter(|line| CRASH_MARKS.iter().any(|mark| line.contains(mark))) {
                if self.reported_crashes.insert(line.to_owned()) {
                    self.home.report_fault(&format!("{}: {line}", path.display()))?;
                }
            }
        }
        Ok(())
    }
}
