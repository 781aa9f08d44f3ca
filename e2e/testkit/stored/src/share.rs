//! A share with directories, links, owners, modes and a file with a hole. All of this needs root.

use std::process::Command;

use anyhow::{Result, ensure};
use holdfast_testkit_cluster::Cluster;
use serde_json::Value;

const SHARE: &str = "files";
const FILL: &str = "mkdir -p tree/below && cd tree
    seq 20000 >numbers && ln numbers below/linked && ln -s ../numbers below/symbolic
    echo private >'a name with spaces' && chown 1000:2000 a* && chmod 640 a*
    truncate --size=5M sparse && echo end >>sparse
    echo first >renamed && echo second >new && mv new renamed
    mkfifo pipe && sync --file-system .";
const READ: &str = r"find tree -printf '%p %y %m %U:%G %n %s %T@ %l\n' -type f -exec sha256sum {} \; | sort";

pub fn fill(cluster: &Cluster) -> Result<()> {
    cluster.run(&["share", "create", SHARE, "--size", "32Mi", "--replicas", "1"])?;
    run_in(cluster, FILL).map(drop)
}

/// Every file with its attributes and its checksum.
pub fn read(cluster: &Cluster) -> Result<Value> {
    Ok(run_in(cluster, READ)?.lines().collect())
}

/// Mounts the share for a script, and returns the output of that.
pub fn run_in(cluster: &Cluster, script: &str) -> Result<String> {
    let mount = cluster.dir().join("mnt");
    cluster.run(&["attach", SHARE, "--share", &mount.to_string_lossy()])?;
    let output = Command::new("sh").args(["-ec", script]).env("LC_ALL", "C").current_dir(&mount).output();
    cluster.run(&["detach", SHARE])?;
    let output = output?;
    ensure!(output.status.success() && output.stderr.is_empty(), "{script}: {output:?}");
    Ok(String::from_utf8(output.stdout)?)
}
