//! `holdfast status`.

use anyhow::Result;
use serde_json::json;

use crate::args::{ClusterOptions, Format};
use crate::client::{Cluster, block_on, open};
use crate::output::{print_json, print_line};
use crate::show::{all_volumes, list_nodes, overcommit, print_nodes, print_volumes, views_of, volume_json};
use crate::{explain, service};

pub fn run(cluster: ClusterOptions, format: Format) -> Result<()> {
    let cluster = open(cluster)?;
    block_on(print(&cluster, format))
}

async fn print(cluster: &Cluster, format: Format) -> Result<()> {
    let nodes = list_nodes(cluster).await?;
    let volumes = all_volumes(cluster).await?;
    let service_problems = service::problems::of(cluster, &volumes).await;
    // An older node does not report the value, and its ratio is always 100 %.
    let percent = nodes.overcommit_percent.max(100);
    if format.json {
        return print_json(&json!({
            "cluster": nodes.cluster_id,
            "revision": nodes.revision,
            "overcommitPercent": percent,
            "catalogue": nodes.catalogue.as_ref().map(|reason| &reason.message),
            "nodes": views_of(&nodes.nodes),
            "volumes": volumes.iter().map(volume_json).collect::<Vec<_>>(),
            "serviceProblems": service_problems,
        }));
    }
    print_line!("cluster {}", nodes.cluster_id);
    print_line!("{}", overcommit(percent));
    if let Some(reason) = &nodes.catalogue {
        print_line!("{} ({})", reason.message, reason.code);
    }
    print_line!();
    print_nodes(&views_of(&nodes.nodes));
    print_line!();
    print_volumes(&volumes);
    if !service_problems.is_empty() {
        print_line!();
        explain::print(&service_problems);
    }
    Ok(())
}
