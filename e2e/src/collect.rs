//! Collects diagnostic data of a failed test in one directory, before the data is deleted.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Result;
use holdfast_e2e::command::{REQUEST_TIMEOUT, kubectl, on_node, run};

use crate::environment::Environment;
use crate::objects::{CLUSTER, SYSTEM, WORK};

/// Limits the number of lines of each container's log.
const TAIL: &str = "--tail=4000";

/// Fills the directory `artifacts/<name>` and returns its path. Data that cannot be collected is replaced by the error.
pub async fn collect(environment: &Environment<'_>, name: &str) -> Result<PathBuf> {
    let directory = environment.run.artifacts.join(name.replace([' ', '/'], "-"));
    fs::create_dir_all(&directory)?;
    let questions: [(&str, &[&str]); 11] = [
        ("buckets.yaml", &["get", "s3stores,bucketclaims", "-A", "-o", "yaml"]),
        ("keyspaces.yaml", &["get", "keyspaces", "-A", "-o", "yaml"]),
        ("tables.yaml", &["get", "tablestores", "-A", "-o", "yaml"]),
        (
            "backups.yaml",
            &["get", "backupstores,volumebackups,volumebackupschedules,volumemirrors", "-A", "-o", "yaml"],
        ),
        (
            "objects.txt",
            &["get", "stc,volumes,storagenodes,storagedisks,pods,pvc,pv,volumeattachments,nodes", "-A", "-o", "wide"],
        ),
        ("holdfast.yaml", &["get", "stc,volumes,storagenodes,storagedisks", "-A", "-o", "yaml"]),
        ("claims.yaml", &["get", "pvc,pv,volumeattachments,csinodes", "-A", "-o", "yaml"]),
        ("events.txt", &["get", "events", "-A", "--sort-by=.lastTimestamp"]),
        ("pods.txt", &["describe", "pods", "-n", SYSTEM]),
        ("workload.txt", &["describe", "pods,pvc", "-n", WORK]),
        ("leases.txt", &["get", "leases", "-A", "-o", "wide"]),
    ];
    for (file, arguments) in questions {
        write(&directory, file, kubectl(arguments).await)?;
    }
    let namespaces = kubectl(&["get", "namespaces", "--output=jsonpath={.items[*].metadata.name}"]).await;
    let namespaces = namespaces.unwrap_or_default();
    for namespace in namespaces.split(' ').filter(|name| *name == SYSTEM || name.starts_with(WORK)) {
        let pods = kubectl(&["get", "pods", "-n", namespace, "-o", "name"]).await.unwrap_or_default();
        for pod in pods.lines() {
            for (suffix, previous) in [("log", "--previous=false"), ("previous.log", "--previous=true")] {
                let log =
                    kubectl(&["logs", "-n", namespace, pod, "--all-containers", "--prefix", TAIL, previous]).await;
                if !(previous.ends_with("true") && log.is_err()) {
                    write(&directory, &format!("{}.{suffix}", pod.replace('/', "-")), log)?;
                }
            }
        }
    }
    // The container of the controller has the certificates that the command line needs.
    let controller = format!("deploy/{CLUSTER}-csi-controller");
    for (file, question) in [("status.txt", &["status"][..]), ("explain.txt", &["explain", "cluster"])] {
        let inside = ["exec", "-n", SYSTEM, &controller, "-c", "driver", "--", "holdfast"];
        write(&directory, file, kubectl(&[&inside, question].concat()).await)?;
    }
    for node in environment.workers().await.unwrap_or_default() {
        let host = "losetup --list; findmnt; journalctl --unit=kubelet --lines=1000 --no-pager; dmesg | tail -n 300";
        write(&directory, &format!("{node}.txt"), on_node(&node, host).await)?;
    }
    let cpu = run("sh", &["-c", "uptime; free -m; df -h /"], REQUEST_TIMEOUT).await;
    write(&directory, "host.txt", cpu)?;
    Ok(directory)
}

fn write(directory: &Path, file: &str, content: Result<String>) -> Result<()> {
    let content = content.unwrap_or_else(|error| format!("{error:#}"));
    Ok(fs::write(directory.join(file), content)?)
}
