//! The cluster grows and shrinks under pgbench, and replicas follow the policies of their claims.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use holdfast_crds::names::{APART, CSI_DRIVER};
use holdfast_e2e::command::kubectl;
use holdfast_e2e::pgbench::Longest;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use k8s_openapi::api::storage::v1::VolumeAttributesClass;
use kube::Api;
use kube::api::{DeleteParams, ObjectMeta, Patch, PatchParams, PostParams};
use serde_json::{Value, json};

use crate::environment::{Environment, ROLLOUT_TIMEOUT, STEP_TIMEOUT};
use crate::lanes::{Cases, postgres, scale};
use crate::objects::{self, CLUSTER, Mode};
use crate::wait::{Seen, until, watch_until};

/// The longest that a transaction may run while replicas move.
const TRANSACTION_MAX: Duration = Duration::from_secs(1);
/// Each is promised a twentieth of a disk.
const FILLERS: usize = 10;
/// VolumeAttributesClasses, each with its disk class and its locality.
const CLASSES: [(&str, &str, &str); 3] =
    [("plain", "any", "none"), ("fast", "nvme", "none"), ("near", "any", "follow")];
const CLAIMS: [&str; 2] = ["apart-0", "apart-1"];

pub async fn run(cases: &Cases<'_>) {
    let environment = cases.environment;
    if cases.case("growth begin", async || set_delay(environment, "5s").await).await {
        cases.case("growth members 3 to 5 to 3", async || under_pgbench(environment).await).await;
        cases.case("growth policies", async || policies(environment).await).await;
        cases.case("growth end", async || set_delay(environment, "10m").await).await;
    }
}

async fn set_delay(environment: &Environment<'_>, delay: &str) -> Result<()> {
    environment.patch_cluster(json!({"balance": {"delay": delay}})).await?;
    let settings = async || Ok(environment.holdfast(&["balance", "plan"]).await?.lines().take(1).collect::<String>());
    let is_set = |line: &String| line.contains("the mode is full") && line.ends_with(delay);
    watch_until("the balancer has its settings", STEP_TIMEOUT, settings, is_set).await
}

async fn under_pgbench(environment: &Environment<'_>) -> Result<()> {
    environment.create_claim(postgres::CLAIM, Mode::Ext4, "512Mi").await?;
    postgres::start(environment).await?;
    postgres::in_pod(&["pgbench", "--initialize", "--quiet", "--scale", "2", "postgres"], ROLLOUT_TIMEOUT).await?;
    let disks: Value = serde_json::from_str(&environment.holdfast(&["disk", "list", "--json"]).await?)?;
    let size = format!("{}Mi", (disks[0]["capacityBytes"].as_u64().context("no disk")? / 20) >> 20);
    let fillers: Vec<String> = (0..FILLERS).map(|number| format!("filler-{number}")).collect();
    for name in &fillers {
        environment.holdfast(&["volume", "create", name, "--size", &size]).await?;
    }
    let is_done = Cell::new(false);
    let change = async {
        spread_over(environment, 5).await?;
        spread_over(environment, 3).await?;
        is_done.set(true);
        Ok(())
    };
    let ((), stalls) = tokio::try_join!(change, run_pgbench(&is_done))?;
    environment.whole(postgres::CLAIM).await?;
    postgres::checked().await?;
    for name in &fillers {
        kubectl(&["delete", "volumes.holdfast.dev", name]).await?;
    }
    environment.stop_writer(postgres::CLAIM).await?;
    environment.delete_claims(&[postgres::CLAIM]).await?;
    ensure!(stalls.is_empty(), "{stalls:?}");
    Ok(())
}

/// Returns the longest times of each period in which one was above its limit.
async fn run_pgbench(is_done: &Cell<bool>) -> Result<Vec<Longest>> {
    let load = ["pgbench", "--no-vacuum", "--rate=20", "--time=30", "--log", "--log-prefix=/tmp/growth", "postgres"];
    let mut stalls = Vec::new();
    while !is_done.get() {
        let report = postgres::in_pod(&load, STEP_TIMEOUT).await?;
        ensure!(report.contains("number of failed transactions: 0 "), "{report}");
        let log = postgres::in_pod(&["sh", "-c", "cat /tmp/growth.* && rm /tmp/growth.*"], STEP_TIMEOUT).await?;
        let longest = Longest::of_log(&log)?;
        println!("the longest transaction took {:.0?}, and {:.0?} with its queue", longest.running, longest.with_queue);
        if longest.running > TRANSACTION_MAX || longest.with_queue > postgres::STALL_MAX {
            stalls.push(longest);
        }
    }
    Ok(stalls)
}

async fn spread_over(environment: &Environment<'_>, members: i32) -> Result<()> {
    scale::set_members(environment, members).await?;
    wait_for_nodes(environment, members as usize).await?;
    let fills_and_moves = async || {
        let plan: Value = serde_json::from_str(&environment.holdfast(&["balance", "plan", "--json"]).await?)?;
        let disks = plan["disks"].as_array().context("no disks")?;
        let fills: Vec<u64> = disks.iter().filter_map(|disk| disk["percent"].as_u64()).collect();
        Ok((fills, plan["moves"].as_array().context("no moves")?.len()))
    };
    let is_even = |(fills, moves): &(Vec<u64>, usize)| {
        *moves == 0
            && fills.len() == members as usize
            && fills.iter().all(|a| fills.iter().all(|b| a.abs_diff(*b) <= 10))
    };
    watch_until("the fill of the disks, and the moves that are left", ROLLOUT_TIMEOUT, fills_and_moves, is_even).await
}

async fn wait_for_nodes(environment: &Environment<'_>, count: usize) -> Result<()> {
    let are_active = |nodes: &BTreeMap<String, String>| nodes.len() == count && nodes.values().all(|it| it == "Active");
    watch_until("the storage nodes", ROLLOUT_TIMEOUT, async || scale::nodes(environment).await, are_active).await
}

async fn policies(environment: &Environment<'_>) -> Result<()> {
    let classes: Api<VolumeAttributesClass> = Api::all(environment.client.clone());
    for (name, disk_class, locality) in CLASSES {
        let parameters = [("replicas", "1"), ("diskClass", disk_class), ("locality", locality)];
        let class = VolumeAttributesClass {
            metadata: ObjectMeta { name: Some(name.into()), ..ObjectMeta::default() },
            driver_name: CSI_DRIVER.into(),
            parameters: Some(parameters.map(|(key, value)| (format!("holdfast.dev/{key}"), value.into())).into()),
        };
        classes.create(&PostParams::default(), &class).await?;
    }
    let home = format!("{CLUSTER}-main-0");
    start_apart(environment, &home).await?;
    let storage = json!({"class": "nvme", "volumeClaimTemplate": {"size": "1Gi"}});
    environment.patch_cluster(json!({"nodeGroups": [{"name": "fast", "replicas": 1, "storage": storage}]})).await?;
    wait_for_nodes(environment, 4).await?;
    move_by_class(environment, "fast", &format!("{CLUSTER}-fast-0")).await?;
    move_by_class(environment, "near", &home).await?;
    environment.patch_cluster(json!({"nodeGroups": null})).await?;
    for claim in CLAIMS {
        environment.stop_writer(claim).await?;
        environment.progress(claim).await?.check()?;
    }
    environment.delete_claims(&CLAIMS).await?;
    for (name, ..) in CLASSES {
        classes.delete(name, &DeleteParams::default()).await?;
    }
    wait_for_nodes(environment, 3).await
}

/// Both pods run beside this storage node, but only the first volume is on it.
async fn start_apart(environment: &Environment<'_>, home: &str) -> Result<()> {
    let host = environment.system::<holdfast_crds::StorageNode>().get(home).await?.status.and_then(|it| it.node);
    for name in CLAIMS {
        let mut claim = objects::claim(name, Mode::Ext4, "256Mi", None)?;
        claim.metadata.annotations = Some([(APART.into(), "database".into())].into());
        claim.spec.get_or_insert_default().volume_attributes_class_name = Some("plain".into());
        environment.create(&claim).await?;
        environment.start_writer(name, Mode::Ext4, host.as_deref()).await?;
        let replicas = environment.replica_locations(name).await?;
        ensure!(replicas.hosts.contains_key(home) == (name == CLAIMS[0]), "{name}: {replicas:?}");
    }
    Ok(())
}

async fn move_by_class(environment: &Environment<'_>, class: &str, node: &str) -> Result<()> {
    let patch = Patch::Merge(json!({"spec": {"volumeAttributesClassName": class}}));
    environment.work::<PersistentVolumeClaim>().patch(CLAIMS[0], &PatchParams::default(), &patch).await?;
    until(&format!("the replica is on {node}"), ROLLOUT_TIMEOUT, async || {
        let replicas = environment.replica_locations(CLAIMS[0]).await?;
        Ok(if replicas.hosts.keys().eq([node]) { Seen::Done(()) } else { Seen::Not(format!("{replicas:?}")) })
    })
    .await?;
    environment.written(CLAIMS[0], 100).await.map(drop)
}
