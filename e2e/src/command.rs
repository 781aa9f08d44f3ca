//! Runs programs on the host, each with a time limit, and returns their output.

use std::fs::File;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use tokio::process::Command;
use tokio::time::timeout;

/// The script behind `kubectl holdfast`.
pub const KUBECTL_PLUGIN: &str = include_str!("../../ctl/src/kubectl-holdfast");
/// Time limit of programs that only make a request.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// Longer than the timeout that `kubectl drain` gets.
const DRAINED_WITHIN: Duration = Duration::from_secs(900);

/// Runs a program and returns its stdout. If it fails, the error contains stdout and stderr.
pub async fn run(program: &str, arguments: &[&str], limit: Duration) -> Result<String> {
    let line = format!("{program} {}", arguments.join(" "));
    let child = Command::new(program).args(arguments).stdin(Stdio::null()).kill_on_drop(true).output();
    let output = timeout(limit, child).await.with_context(|| format!("{line}: timed out after {limit:?}"))?;
    let output = output.with_context(|| line.clone())?;
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    if !output.status.success() {
        bail!("{line}: {}\n{text}{}", output.status, String::from_utf8_lossy(&output.stderr));
    }
    Ok(text)
}

/// Runs a program that takes long, and writes its output to a file that can be watched.
pub async fn run_into(log: &Path, program: &str, arguments: &[&str], limit: Duration) -> Result<()> {
    let output = File::create(log).with_context(|| log.display().to_string())?;
    let mut child = Command::new(program);
    child.args(arguments).stdin(Stdio::null()).stdout(output.try_clone()?).stderr(output).kill_on_drop(true);
    let status =
        timeout(limit, child.status()).await.with_context(|| format!("{program}: timed out after {limit:?}"))?;
    let status = status.with_context(|| program.to_owned())?;
    ensure!(status.success(), "{program}: {status}, see {}", log.display());
    Ok(())
}

pub async fn kubectl(arguments: &[&str]) -> Result<String> {
    run("kubectl", arguments, REQUEST_TIMEOUT).await
}

/// Runs a shell script in a node of the kind cluster, which is a container.
pub async fn on_node(node: &str, script: &str) -> Result<String> {
    run("docker", &["exec", node, "sh", "-c", script], REQUEST_TIMEOUT).await
}

/// Drains a Kubernetes node, runs `meanwhile`, and makes the node schedulable again. If `meanwhile` fails, the node
/// stays drained, so that it can be inspected.
pub async fn drained(node: &str, meanwhile: impl AsyncFnOnce() -> Result<()>) -> Result<()> {
    let words = ["drain", node, "--ignore-daemonsets", "--delete-emptydir-data", "--force", "--timeout=600s"];
    let drained = run("kubectl", &words, DRAINED_WITHIN).await;
    if drained.is_ok() {
        meanwhile().await?;
    }
    kubectl(&["uncordon", node]).await?;
    drained.map(drop)
}

/// The loopback address in a line of output.
pub fn loopback_address(line: &str) -> Option<String> {
    const LOOPBACK: &str = "127.0.0.1:";
    let rest = &line[line.find(LOOPBACK)? + LOOPBACK.len()..];
    let port: String = rest.chars().take_while(char::is_ascii_digit).collect();
    (!port.is_empty()).then(|| format!("{LOOPBACK}{port}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_address_is_found_in_the_output_of_both_servers() {
        for (line, expected) in [
            ("Starting to serve on 127.0.0.1:42351", Some("127.0.0.1:42351")),
            ("level=info component=web msg=\"Listening on\" address=127.0.0.1:39795", Some("127.0.0.1:39795")),
            ("Starting to serve on 127.0.0.1:", None),
            ("nothing", None),
        ] {
            assert_eq!(loopback_address(line).as_deref(), expected, "{line}");
        }
    }
}
