//! A volume on a cluster of its own, attached by the agent.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use holdfast_testkit_cluster::Cluster;

use crate::processes::{Process, of_cluster, resident_mib};
use crate::targets::{Target, durable_file, over_nbd};

pub const NAME: &str = "bench";

/// How the load reaches the volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    Socket,
    /// The socket of an encrypted volume.
    Encrypted,
    Device,
    /// A file on ext4.
    Mounted,
}

pub struct Volume {
    name: &'static str,
    access: Access,
    /// The socket, the device, or the directory at which the volume is mounted.
    pub path: PathBuf,
    pub cluster: Cluster,
}

impl Volume {
    /// With three replicas. `name` is the name in the report. The cluster gets a directory in `dir`.
    pub fn start(name: &'static str, access: Access, dir: &Path, holdfast: &Path, size_mib: u64) -> Result<Volume> {
        // A file system has space for itself and for a database too.
        let size_mib = if access == Access::Mounted { size_mib + size_mib / 8 + 768 } else { size_mib };
        let cluster = start_cluster(dir, holdfast, disk_mib_for(size_mib), &[])?;
        Volume::create(name, access, cluster, size_mib, &[])
    }

    /// `options`: further ones of `volume create`.
    pub fn create(
        name: &'static str,
        access: Access,
        cluster: Cluster,
        size_mib: u64,
        options: &[&str],
    ) -> Result<Volume> {
        let text = |name: &str| cluster.dir().join(name).to_str().map(str::to_owned).context("the path is not UTF-8");
        let (key, path, size) = (text("wrapping.key")?, text("volume")?, format!("{size_mib}MiB"));
        let mut create = [&["volume", "create", NAME, "--size", &size], options].concat();
        let mut attach = match access {
            Access::Socket | Access::Encrypted => vec!["attach", NAME, "--nbd-socket", &path],
            Access::Device => vec!["attach", NAME, "--device"],
            Access::Mounted => vec!["attach", NAME, "--mount", &path],
        };
        if access == Access::Encrypted {
            cluster.run(&["backup", "key", "new", "--output", &key])?;
            create.extend(["--encrypt", "--wrapping-key", &key]);
            attach.extend(["--wrapping-key", &key]);
        }
        if access == Access::Mounted {
            std::fs::create_dir(&path)?;
        }
        cluster.run(&create)?;
        let printed = cluster.run(&attach)?;
        let path = if access == Access::Device { printed.into() } else { path.into() };
        Ok(Volume { name, access, path, cluster })
    }

    /// Returns the resident memory of each process, in MiB.
    pub fn memory(&self) -> Result<Vec<(String, f64)>> {
        self.processes()?.into_iter().map(|process| Ok((process.name, resident_mib(process.pid)?))).collect()
    }
}

impl Target for Volume {
    fn name(&self) -> &'static str {
        self.name
    }

    fn fio(&self, depth: u32) -> Vec<String> {
        match self.access {
            Access::Socket | Access::Encrypted => over_nbd(&self.path),
            Access::Device => durable_file(&self.path, depth),
            Access::Mounted => durable_file(&self.path.join("file"), depth),
        }
    }

    fn processes(&self) -> Result<Vec<Process>> {
        Ok(of_cluster(&self.cluster))
    }
}

impl Drop for Volume {
    fn drop(&mut self) {
        if let Err(error) = self.cluster.run(&["detach", NAME]) {
            eprintln!("{error:#}");
        }
    }
}

/// The size of a disk that has space for one replica of this size.
pub fn disk_mib_for(size_mib: u64) -> u64 {
    size_mib + size_mib / 8 + 512
}

/// Starts three storage nodes in a new directory in `dir`. `options`: further ones of `dev up`.
pub fn start_cluster(dir: &Path, holdfast: &Path, disk_mib: u64, options: &[&str]) -> Result<Cluster> {
    let disk_size = format!("{disk_mib}MiB");
    Cluster::start_in(tempfile::tempdir_in(dir)?, holdfast, &[&["--disk-size", &disk_size], options].concat(), &[])
}
