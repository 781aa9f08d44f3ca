//! [`Node`]: a storage node that the soak starts itself, on a loop device, so that its disk can fail or be slow.

use std::fs::{self, File};
use std::net::TcpStream;
use std::process::Child;

use anyhow::{Context, Result, bail, ensure};
use holdfast_testkit_cluster::{signal, wait_for};
use serde_json::Value;

use crate::home::{Home, text};
use crate::{cleanup, command};

/// The smallest xfs fits, and it is filled in seconds.
pub const DISK_BYTES: u64 = 512 << 20;
/// The agent reaches this node through its Unix socket, and the others through the network.
const LOCAL_NODE: &str = "node-0";
const SERVING_MARK: &str = "serving node=";

pub struct Node {
    pub name: String,
    /// For `--device-fault`, from the next start on.
    pub device_fault: Option<String>,
    /// It is being removed from the cluster.
    pub is_leaving: bool,
    home: Home,
    device: String,
    refuses_writes: bool,
    process: Option<Child>,
}

impl Node {
    /// Takes a running node over from `dev up`.
    pub fn adopt(home: &Home, name: &str) -> Result<Node> {
        home.holdfast(&format!("dev node stop {name}"))?;
        let mut node = Node {
            name: name.to_owned(),
            device_fault: None,
            is_leaving: false,
            home: home.clone(),
            device: attach_disk(home, name)?,
            refuses_writes: false,
            process: None,
        };
        node.start()?;
        Ok(node)
    }

    /// Whether it runs, on a disk that accepts writes.
    pub fn works(&self) -> bool {
        self.process.is_some() && !self.refuses_writes
    }

    pub fn ensure_not_dead(&mut self) -> Result<()> {
        if let Some(status) = self.process.as_mut().map(Child::try_wait).transpose()?.flatten() {
            bail!("{} has ended by itself: {status}", self.name);
        }
        Ok(())
    }

    pub fn start(&mut self) -> Result<()> {
        let name = self.name.clone();
        let file: Value = self.home.load("cluster/cluster")?;
        let entries = file["nodes"].as_array().context("cluster.json must have nodes")?;
        let entry = entries.iter().find(|entry| entry["name"] == name).context("cluster.json must have the node")?;
        let directory = self.home.path("cluster");
        let api = text(entry, "api")?;
        let mut line = format!("storage-node --name {name} --dir {directory}/{name} --pki {directory}/pki");
        line += &format!(" --device {} --listen {} --api {api}", self.device, text(entry, "endpoint")?);
        line += &format!(" --join {}", text(&file, "cluster")?);
        for other in entries.iter().filter(|other| *other != entry) {
            line += &format!(" --seed {}", text(other, "api")?);
        }
        if name == LOCAL_NODE {
            line += &format!(" --sockets {directory}/sockets");
        }
        let mut arguments: Vec<String> = line.split(' ').map(str::to_owned).collect();
        arguments.extend(self.device_fault.iter().map(|fault| format!("--device-fault={fault}")));
        self.process = Some(self.home.spawn_daemon(&arguments, &format!("cluster/{name}.log"))?);
        wait_for(&format!("{name} listens"), || {
            let life = self.ensure_not_dead();
            if life.is_ok() {
                TcpStream::connect(api)?;
            }
            Ok(life)
        })?
    }

    pub fn stop(&mut self, with_signal: libc::c_int) -> Result<()> {
        self.ensure_not_dead()?;
        if let Some(process) = &self.process {
            signal(process.id(), with_signal)?;
        }
        self.wait_for_end()
    }

    pub fn wait_for_end(&mut self) -> Result<()> {
        if let Some(process) = &mut self.process {
            wait_for(&format!("{} ends", self.name), || process.try_wait()?.context("it still runs"))?;
        }
        self.process = None;
        Ok(())
    }

    /// Leaves a node alone that does not work: the remedy of that condition starts it.
    pub fn maybe_restart(&mut self) -> Result<()> {
        if !self.works() {
            return Ok(());
        }
        self.stop(libc::SIGTERM)?;
        let log = self.home.path(&format!("cluster/{}.log", self.name));
        let count_starts = || fs::read_to_string(&log).map(|text| text.matches(SERVING_MARK).count());
        let earlier_starts = count_starts()?;
        self.start()?;
        // It listens before it has recovered its disk, and no command shows the end of that without a quorum.
        wait_for(&format!("{} serves", self.name), || {
            ensure!(count_starts()? > earlier_starts, "its log does not say so");
            Ok(())
        })
    }

    pub fn refuse_writes(&mut self, refuses: bool) -> Result<()> {
        self.refuses_writes = refuses;
        command::run(&format!("blockdev {} {}", if refuses { "--setro" } else { "--setrw" }, self.device)).map(drop)
    }

    /// The node must be stopped.
    pub fn check_disk(&self) -> Result<()> {
        self.home.holdfast(&format!("disk check {}", self.device)).map(drop)
    }

    /// Stops the node, and destroys its disk.
    pub fn discard_disk(&mut self) -> Result<()> {
        self.stop(libc::SIGTERM)?;
        cleanup::detach_loop_device(&std::mem::take(&mut self.device))?;
        self.refuses_writes = false;
        Ok(fs::remove_file(disk_path(&self.home, &self.name))?)
    }

    pub fn replace_disk(&mut self) -> Result<()> {
        self.discard_disk()?;
        create_disk(&self.home, &self.name)?;
        self.device = attach_disk(&self.home, &self.name)?;
        self.start()
    }
}

pub fn create_disk(home: &Home, node: &str) -> Result<()> {
    fs::create_dir_all(home.path(&format!("cluster/{node}")))?;
    Ok(File::create_new(disk_path(home, node))?.set_len(DISK_BYTES)?)
}

fn attach_disk(home: &Home, node: &str) -> Result<String> {
    command::run(&format!("losetup --find --show {}", disk_path(home, node)))
}

fn disk_path(home: &Home, node: &str) -> String {
    home.path(&format!("cluster/{node}/disk"))
}
