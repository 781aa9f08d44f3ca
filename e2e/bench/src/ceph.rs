//! An image of Ceph RBD with three replicas: one monitor and three OSDs on files, on the loopback interface.
//!
//! It runs without authentication and without encryption, which is in its favour. The cache of librbd is off, because it
//! acknowledges writes that no OSD has.

use std::fs::{self, File};
use std::net::TcpListener;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use anyhow::{Context, Result};

use crate::processes::{Process, Server, output};
use crate::targets::Target;

pub const PACKAGES: &str = "ceph-mon ceph-osd ceph-common";

pub struct Ceph {
    /// The monitor is the last one, so that the others end first.
    servers: Vec<Server>,
    dir: PathBuf,
}

impl Ceph {
    /// `dir` does not exist yet.
    pub fn start(dir: PathBuf, size_mib: u64) -> Result<Ceph> {
        fs::create_dir(&dir)?;
        let mut ceph = Ceph { servers: Vec::new(), dir };
        let address = format!("[v2:{}]", TcpListener::bind("127.0.0.1:0")?.local_addr()?);
        let (cluster, map) = (uuid()?, ceph.dir.join("monmap").display().to_string());
        fs::write(ceph.configuration(), ceph.settings(&cluster, &address, size_mib))?;
        let created = ceph.run("monmaptool", &["--create", "--fsid", &cluster, "--addv", "a", &address, &map]);
        created.with_context(|| format!("is Ceph installed? apt-get install {PACKAGES}"))?;
        ceph.run("ceph-mon", &["--id", "a", "--mkfs", "--monmap", &map])?;
        ceph.serve("ceph-mon", "a")?;
        for _ in 0..3 {
            let disk = uuid()?;
            let id = ceph.run("ceph", &["osd", "new", &disk])?.trim().to_owned();
            fs::create_dir(ceph.dir.join(format!("osd-{id}")))?;
            ceph.run("ceph-osd", &["--id", &id, "--mkfs", "--osd-uuid", &disk])?;
            ceph.serve("ceph-osd", &id)?;
        }
        ceph.run("ceph", &["osd", "pool", "create", "rbd", "64"])?;
        // It waits until the pool is active.
        ceph.run("timeout", &["120", "rbd", "create", "bench", "--size", &size_mib.to_string()])?;
        Ok(ceph)
    }

    pub fn configuration(&self) -> PathBuf {
        self.dir.join("ceph.conf")
    }

    fn settings(&self, cluster: &str, address: &str, size_mib: u64) -> String {
        let (dir, disk_bytes) = (self.dir.display(), (size_mib + 4096) << 20);
        format!(
            "[global]
fsid = {cluster}
mon host = {address}
public addr = 127.0.0.1
cluster addr = 127.0.0.1
auth cluster required = none
auth service required = none
auth client required = none
run dir = {dir}
crash dir = {dir}
admin socket =
log file =
mon cluster log file = {dir}/cluster.log
mon data = {dir}/mon
mon data avail crit = 1
osd data = {dir}/osd-$id
osd crush chooseleaf type = 0
osd pool default pg autoscale mode = off
bluestore block size = {disk_bytes}
bluestore debug enforce settings = ssd
osd op num shards = 8
osd op num threads per shard = 2
client mount timeout = 60
rbd cache = false
"
        )
    }

    pub fn run(&self, program: &str, arguments: &[&str]) -> Result<String> {
        output(Command::new(program).args(arguments).env("CEPH_CONF", self.configuration()))
    }

    fn serve(&mut self, program: &str, id: &str) -> Result<()> {
        let log = File::create(self.dir.join(format!("{program}-{id}.log")))?;
        let mut command = Command::new(program);
        command.args(["-f", "--id", id]).env("CEPH_CONF", self.configuration());
        let child = command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).spawn();
        self.servers.insert(0, Server(child.with_context(|| format!("start {program}"))?));
        Ok(())
    }
}

impl Target for Ceph {
    fn name(&self) -> &'static str {
        "Ceph RBD, 3 replicas"
    }

    fn fio(&self, _depth: u32) -> Vec<String> {
        ["--ioengine=rbd", "--pool=rbd", "--rbdname=bench", "--clientname=admin"].map(str::to_owned).into()
    }

    fn environment(&self) -> Option<(&'static str, PathBuf)> {
        Some(("CEPH_CONF", self.configuration()))
    }

    fn processes(&self) -> Result<Vec<Process>> {
        Ok(self.servers.iter().map(|server| Process { name: "ceph".into(), pid: server.0.id() }).collect())
    }
}

fn uuid() -> Result<String> {
    Ok(fs::read_to_string("/proc/sys/kernel/random/uuid")?.trim().to_owned())
}
