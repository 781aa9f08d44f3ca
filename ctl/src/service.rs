//! What the commands on keyspaces and on S3 stores have in common.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use holdfast_reasons::Reason;
use holdfast_service_names::{free_port, port_of};
use holdfast_wire_api::cluster_client::CallError;
use holdfast_wire_api::v1;
use tonic::Code;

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
    is_there.then_some(()).ok_or_else(|| CallError::Refused {
        code: Code::Unavailable,
        reason: None,
        message: what.into(),
    })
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

/// A line for a shell.
pub fn export(variable: &str, value: &str) -> String {
    format!("export {variable}='{}'\n", value.replace('\'', r"'\''"))
}

/// Without the empty ones, so that `--server-name ''` removes all.
pub fn server_names(given: &[String]) -> Vec<String> {
    given.iter().map(|name| name.trim().to_owned()).filter(|name| !name.is_empty()).collect()
}
