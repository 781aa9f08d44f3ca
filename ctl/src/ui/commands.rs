//! The commands of this program that carry out the actions of the console. The console runs exactly those that it shows.

use std::process::Stdio;

use holdfast_console_server::{Action, Change, Refusal};
use holdfast_types::units::format_size;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::Command;

use crate::args::{BackupOptions, ClusterOptions};

/// The arguments of each command, in the order in which they run.
pub fn of(action: &Action, cluster: &ClusterOptions, backups: &BackupOptions) -> Result<Vec<Vec<String>>, Refusal> {
    let store = backups.arguments();
    let store: Vec<&str> = store.iter().map(String::as_str).collect();
    let command = |verb: &str, names: &[&str], options: &[&str]| {
        // A name that begins with a hyphen is no option.
        let rest = match names.iter().any(|name| name.starts_with('-')) {
            true => [options, &["--"], names].concat(),
            false => [names, options].concat(),
        };
        cluster.arguments().into_iter().chain(verb.split(' ').chain(rest).map(str::to_owned)).collect::<Vec<String>>()
    };
    Ok(vec![match action {
        Action::Create { name, size_bytes, replicas, .. } => {
            command("volume create", &[name], &["--size", &size(*size_bytes), "--replicas", &replicas.to_string()])
        }
        Action::Volume(target, change) => {
            let volume = &*target.name;
            match change {
                Change::Snapshot { name } => command("snapshot create", &[volume, name], &[]),
                Change::Clone { name, snapshot } => {
                    let (option, source) = match snapshot {
                        Some(snapshot) => ("--from-snapshot", format!("{volume}@{snapshot}")),
                        None => ("--from-volume", volume.to_owned()),
                    };
                    command("volume create", &[name], &[option, &source, "--replicas", &target.replicas.to_string()])
                }
                Change::Grow { size_bytes } => command("volume resize", &[volume], &["--size", &size(*size_bytes)]),
                Change::Replicas { count } => command("volume set", &[volume], &["--replicas", &count.to_string()]),
                Change::Limits(limits) => {
                    let text = |limit: u64, text: String| if limit == 0 { "none".to_owned() } else { text };
                    let [reads, writes] = [limits.read_iops, limits.write_iops].map(|it| text(it, it.to_string()));
                    let [read, written] =
                        [limits.read_bytes_per_second, limits.write_bytes_per_second].map(|it| text(it, size(it)));
                    let options = [
                        "--max-read-iops",
                        &reads,
                        "--max-write-iops",
                        &writes,
                        "--max-read-bps",
                        &read,
                        "--max-write-bps",
                        &written,
                    ];
                    command("volume set", &[volume], &options)
                }
                Change::Class { .. } => return Err(Refusal::new("classes need Kubernetes")),
                Change::BackUp { .. } => command("backup create", &[volume], &store),
                // The name may be that of another volume by now.
                Change::DeleteSnapshot { name } => command("snapshot delete", &[&target.id, name], &[]),
                Change::Delete => command("volume delete", &[&target.id], &[]),
            }
        }
        Action::Restore { backup, name, .. } => {
            command("backup restore", &[&backup.name], &[&["--volume", name][..], &store].concat())
        }
        Action::ReplaceDisk { disk, .. } => command("disk replace", &[disk], &[]),
        Action::Drain { node, .. } => command("node remove", &[node], &[]),
        Action::CancelDrain { node, disks, is_whole } => {
            let of_node = (*is_whole || disks.is_empty()).then(|| command("node add", &[node], &[]));
            return Ok(of_node.into_iter().chain(disks.iter().map(|disk| command("disk add", &[disk], &[]))).collect());
        }
    }])
}

/// Runs this program, and returns the last line of its output. `progress` gets what it reports meanwhile.
pub async fn run(arguments: &[String], progress: &(dyn Fn(String) + Send + Sync)) -> Result<String, Refusal> {
    // This path also works after the file of the program was replaced.
    let mut command = Command::new("/proc/self/exe");
    command.arg0("holdfast").args(arguments).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let failed = |error: std::io::Error| Refusal::new(format!("cannot run the command: {error}"));
    let mut child = command.spawn().map_err(failed)?;
    let mut lines = BufReader::new(child.stderr.take().expect("it is piped")).lines();
    let errors = async {
        let mut error = String::new();
        while let Ok(Some(line)) = lines.next_line().await {
            match line.strip_prefix("holdfast: ").or(line.strip_prefix("error: ")) {
                Some(message) => message.clone_into(&mut error),
                None if line.starts_with("backing up: ") || line.starts_with("restoring: ") => progress(line),
                None => {}
            }
        }
        error
    };
    let (output, error) = tokio::join!(child.wait_with_output(), errors);
    let output = output.map_err(failed)?;
    if !output.status.success() {
        return Err(Refusal::new(if error.is_empty() {
            format!("the command has ended: {}", output.status)
        } else {
            error
        }));
    }
    Ok(String::from_utf8_lossy(&output.stdout).lines().last().unwrap_or_default().to_owned())
}

/// With a unit if that is exact.
fn size(bytes: u64) -> String {
    Some(format_size(bytes)).filter(|text| !text.contains('.')).unwrap_or_else(|| bytes.to_string())
}
