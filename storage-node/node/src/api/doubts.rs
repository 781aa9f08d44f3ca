//! Reasons for groups whose last write before a crash is in doubt. Pure.

use std::collections::BTreeSet;

use holdfast_reasons::Reason;
use holdfast_storage_node_metadata::Catalogue;
use holdfast_storage_node_shard::{DoubtReport, ShardReport};
use holdfast_types::id::NodeId;
use holdfast_types::units::format_age;
use holdfast_wire_api::v1;

use super::convert;

const METADATA_SUBJECT: &str = "metadata";

/// What the replicas on a disk report. Without the catalogue, other nodes appear by the identifiers of their shards.
pub(super) fn reasons(report: &ShardReport) -> Vec<v1::Reason> {
    let mut reasons = Vec::new();
    if let Some(doubt) = report.metadata.as_ref().and_then(|metadata| metadata.doubt.as_ref()) {
        // Nothing can be declared lost without the metadata plane.
        reasons.push(reason(doubt, "the metadata plane", METADATA_SUBJECT.into(), "wait for that time"));
    }
    for volume in &report.volumes {
        let Some(doubt) = &volume.replica.doubt else { continue };
        let name = &volume.name;
        let otherwise = "wait for that time, or declare the loss with: holdfast node replace NODE";
        reasons.push(reason(doubt, &format!("volume {name}"), format!("volume/{name}"), otherwise));
    }
    if let Some(catalogue) = &report.catalogue {
        reasons.iter_mut().for_each(|reason| name_nodes(catalogue, reason));
    }
    reasons
}

/// Names the awaited nodes, and keeps one reason for each group that waits: several of its replicas may be candidates.
pub(super) fn complete(catalogue: &Catalogue, nodes: &mut [v1::ClusterNode]) {
    let is_wait = |reason: &v1::Reason| is_doubt(reason) && reason.code == Reason::LogDamaged.code();
    let mut subjects = BTreeSet::new();
    for node in nodes {
        node.reasons.retain(|reason| !is_wait(reason) || subjects.insert(reason.subject.clone()));
        node.reasons.iter_mut().filter(|reason| is_wait(reason)).for_each(|reason| name_nodes(catalogue, reason));
    }
}

/// Whether this reason of a node is one of [`reasons`].
pub(super) fn is_doubt(reason: &v1::Reason) -> bool {
    let is_of_group = reason.subject == METADATA_SUBJECT || reason.subject.starts_with("volume/");
    is_of_group && [Reason::LogDamaged, Reason::LogRepaired].map(Reason::code).contains(&reason.code.as_str())
}

/// `otherwise`: the advice if the awaited nodes cannot be started.
fn reason(doubt: &DoubtReport, group: &str, subject: String, otherwise: &str) -> v1::Reason {
    match doubt {
        DoubtReport::Waiting { shards, left } => {
            let nodes = shards.iter().map(NodeId::to_string).collect::<Vec<_>>().join(" and ");
            let left = format_age(*left);
            let message = format!(
                "{group} waits for {nodes} for up to {left}: the last write before a crash is torn or spoiled on \
                 another replica, and may have been acknowledged"
            );
            let action = format!("start {nodes} if possible; to go on without that write, {otherwise}");
            convert::reason(Reason::LogDamaged, message, &action, subject)
        }
        DoubtReport::Dropped { after } => {
            let message = format!(
                "the log of {group} was truncated after entry {} while a replica was away: the last write before a \
                 crash was torn, which loses nothing, or a disk has spoiled it after it was acknowledged",
                after.0
            );
            let action = "check the last changes before the crash, if a disk also reports damage";
            convert::reason(Reason::LogRepaired, message, action, subject)
        }
    }
}

fn name_nodes(catalogue: &Catalogue, reason: &mut v1::Reason) {
    let name_of = |word: &str| {
        let shard: NodeId = word.parse().ok()?;
        let node = catalogue.nodes().keys().find(|node| node.disk_number(shard).is_some())?;
        Some(catalogue.node_label(*node))
    };
    for text in [&mut reason.message, &mut reason.action] {
        let words: Vec<String> = text.split(' ').map(|word| name_of(word).unwrap_or_else(|| word.into())).collect();
        *text = words.join(" ");
    }
}
