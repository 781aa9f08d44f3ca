//! Asks the servers of services for the problems that storage nodes cannot see.

use std::time::Duration;

use futures::StreamExt as _;
use holdfast_views::Reason;
use holdfast_views::service::{Report, Subject, in_time};
use holdfast_wire_api::{calls, v1};

use super::ASKED_AT_ONCE;
use crate::client::Cluster;
use crate::output::print_error;

/// For all services together. Each one of a server that hangs takes three seconds.
const ANSWERS_WITHIN: Duration = Duration::from_secs(20);

/// Those of the services among these volumes. Of each service, all volumes must be given.
pub async fn of(cluster: &Cluster, volumes: &[v1::Volume]) -> Vec<Reason> {
    let remaining = volumes.iter().filter(|volume| volume.state() != v1::VolumeState::Deleting);
    let mut parts: Vec<_> = remaining.filter_map(|volume| Some((volume.part()?, volume))).collect();
    parts.sort_by_key(|(part, _)| *part);
    let services: Vec<_> = parts.chunk_by(|(part, _), (next, _)| part.is_sibling(*next)).collect();
    let judged = futures::stream::iter(&services).map(async |parts| {
        let (part, volume) = parts[0];
        let subject = Subject::new(part, &volume.name, parts.len());
        if part.number == 0 { ask(cluster, subject, &volume.volume_id).await } else { Some(subject.missing_volume()) }
    });
    let problems: Vec<_> =
        judged.buffered(ASKED_AT_ONCE).take_until(tokio::time::sleep(ANSWERS_WITHIN)).collect().await;
    if problems.len() < services.len() {
        let unasked = services.len() - problems.len();
        print_error(&format!("warning: no time was left to ask {unasked} services; explain each one by its name"));
    }
    problems.into_iter().flatten().collect()
}

async fn ask(cluster: &Cluster, subject: Subject<'_>, volume_id: &str) -> Option<Reason> {
    let volume = match calls::volume(cluster.client(), volume_id).await {
        Ok(volume) => volume?,
        Err(error) => return Some(subject.silence(&error.to_string())),
    };
    // The storage nodes explain a volume without a server, unless it needs none, as a standby does.
    volume.server().ok()?;
    match in_time(Report::read(cluster.client(), subject.kind, &volume)).await {
        Ok(report) => subject.problem(&report),
        Err(why) => Some(subject.silence(&why)),
    }
}
