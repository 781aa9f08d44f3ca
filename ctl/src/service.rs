//! What the commands on shares, keyspaces and stores have in common.

pub mod problems;

use std::collections::{BTreeSet, HashMap};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use holdfast_reasons::Reason;
use holdfast_service_names::{PORT_LABEL, Part, free_port, port_of};
use holdfast_wire_api::cluster_client::CallError;
use holdfast_wire_api::v1;
use tonic::Code;

use crate::client::Cluster;
use crate::output::print_line;
use crate::show;

/// The number of services whose servers are asked at the same time.
pub const ASKED_AT_ONCE: usize = 16;
/// It outlasts the start of a cluster, whose nodes wait five seconds for servers that they have not heard yet.
const SERVED_WITHIN: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Repeats the call until a server answers it. `find` gets the volume with its present holder; `kind` is as in `--serve`.
pub async fn served<T>(
    kind: &str,
    find: impl AsyncFn() -> Result<v1::Volume>,
    call: impl AsyncFn(&v1::Volume) -> Result<T, CallError>,
) -> Result<(v1::Volume, T)> {
    use Code::{Aborted, AlreadyExists, FailedPrecondition, InvalidArgument, NotFound};
    let until = Instant::now() + SERVED_WITHIN;
    loop {
        let volume = find().await?;
        let error = match call(&volume).await {
            Ok(answer) => return Ok((volume, answer)),
            Err(
                error @ CallError::Refused {
                    code: InvalidArgument | Aborted | NotFound | AlreadyExists | FailedPrecondition,
                    ..
                },
            ) => {
                return Err(error.into());
            }
            Err(error) => error,
        };
        if Instant::now() >= until {
            if volume.unserved.as_ref().is_some_and(|reason| reason.code == Reason::NoServer.code()) {
                bail!("{error}; without Kubernetes, start the cluster with --serve {kind}");
            }
            return Err(error.into());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Makes [`served`] wait for something else than an answer.
pub fn wait_unless(is_there: bool, what: &str) -> Result<(), CallError> {
    is_there.ok_or_else(|| CallError::Refused { code: Code::Unavailable, reason: None, message: what.into() })
}

/// The port of the volume with this name, which may exist already.
pub fn choose_port(volumes: &[v1::Volume], name: &str, given: Option<u16>) -> Result<u16> {
    let (own, others): (Vec<_>, Vec<_>) = volumes.iter().partition(|volume| volume.name == name);
    if let Some(rival) = others.iter().find(|other| given.is_some() && port_of(&other.labels) == given) {
        bail!("the volume {} has that port: choose another --port, or none", rival.name);
    }
    let taken: BTreeSet<u16> = others.iter().filter_map(|other| port_of(&other.labels)).collect();
    let port = given.or_else(|| port_of(&own.first()?.labels)).or_else(|| free_port(name, &taken));
    port.context("all ports from 20000 to 29999 are taken: name another with --port")
}

/// The labels that make a new volume this part of a service, with data from a mirror or a backup.
pub async fn labels_of_copy(cluster: &Cluster, part: Part<'_>) -> Result<HashMap<String, String>> {
    let all = show::volumes(cluster, false).await?;
    if let Some(other) = all.iter().find(|other| other.part() == Some(part)) {
        bail!(
            "volume {} belongs to another {} with the name {}; delete that",
            other.name,
            part.kind.noun(),
            part.service
        );
    }
    let mut labels = HashMap::from([part.label()]);
    if part.has_port() {
        // Not the port of the original, whose cluster may run on the same host.
        let seed = format!("{}{}", cluster.home()?.0.cluster, part.volume_name());
        let taken = all.iter().filter_map(|other| port_of(&other.labels)).collect();
        labels.extend(free_port(&seed, &taken).map(|port| (PORT_LABEL.to_owned(), port.to_string())));
    }
    Ok(labels)
}

/// A line for a shell.
pub fn export(variable: &str, value: &str) -> String {
    format!("export {variable}='{}'\n", value.replace('\'', r"'\''"))
}

/// Without the empty ones, so that `--server-name ''` removes all.
pub fn server_names(given: &[String]) -> Vec<String> {
    given.iter().map(|name| name.trim().to_owned()).filter(|name| !name.is_empty()).collect()
}

/// The last lines of a check.
pub fn print_check_problems(problems: &[String]) {
    print_line!(
        "problems:   {}",
        if problems.is_empty() { "none".to_owned() } else { problems.join("\n            ") }
    );
}
