//! Two of three storage nodes lose their disks under PostgreSQL. The commands of the guide, as they are printed there, must
//! lead to a running pod with an intact database.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;

use anyhow::{Context, Result, bail, ensure};
use holdfast_e2e::command::{KUBECTL_PLUGIN, run_into};
use k8s_openapi::api::core::v1::Pod;

use super::postgres::{self, CLAIM, in_pod};
use super::{Cases, faults, recovery};
use crate::environment::{Environment, ROLLOUT_TIMEOUT, STEP_TIMEOUT, is_true};
use crate::objects::{Mode, WORK};
use crate::wait::{Seen, until};

const GUIDE: &str = include_str!("../../../docs/operations/lost-majority.md");
const SURVIVOR: &str = "main-main-0";
const LOST: [&str; 2] = ["main-main-1", "main-main-2"];
/// Transactions before each loss.
const FURTHER: u64 = 200;

pub async fn run(cases: &Cases<'_>) {
    cases.case("salvage from the last of three disks", async || from_last_disk(cases.environment).await).await;
}

async fn from_last_disk(environment: &Environment<'_>) -> Result<()> {
    environment.create_claim(CLAIM, Mode::Ext4, "2Gi").await?;
    postgres::start(environment).await?;
    in_pod(&["pgbench", "--initialize", "--quiet", "--scale=2", "postgres"], ROLLOUT_TIMEOUT).await?;
    let load = ["pgbench", "--client=2", "--rate=50", "--time=3600", "--no-vacuum", "postgres"];
    let acknowledged = tokio::select! {
        report = in_pod(&load, ROLLOUT_TIMEOUT) => bail!("pgbench has ended before the disks were lost: {report:?}"),
        acknowledged = lose_majority(environment) => acknowledged?,
    };
    follow_guide(environment).await?;
    postgres::answers().await?;
    postgres::checked().await?;
    let kept = transactions().await?;
    ensure!(kept >= acknowledged, "the database has {kept} of {acknowledged} acknowledged transactions");
    environment.cluster_ready().await?;
    environment.whole(CLAIM).await?;
    environment.stop_writer(CLAIM).await?;
    environment.delete_claims(&[CLAIM]).await
}

/// Returns a number of transactions that the survivor must have: they were committed while it was in every quorum.
async fn lose_majority(environment: &Environment<'_>) -> Result<u64> {
    // Otherwise the first storage node would join again with an empty disk.
    environment.patch_cluster(serde_json::json!({ "paused": true })).await?;
    let mut committed = 0;
    for member in LOST {
        let goal = transactions().await? + FURTHER;
        committed = until("transactions are committed", STEP_TIMEOUT, async || {
            let count = transactions().await?;
            Ok(if count >= goal { Seen::Done(count) } else { Seen::Not(format!("{count} of {goal}")) })
        })
        .await?;
        let pod = environment.system::<Pod>().get(member).await?;
        let node = pod.spec.and_then(|spec| spec.node_name).context("its pod is on no node")?;
        recovery::erase_disk(environment, member, &node).await?;
        faults::kill_storage_node_named(environment, member).await?;
    }
    environment.patch_cluster(serde_json::json!({ "paused": false })).await?;
    until("the operator has noticed the loss", STEP_TIMEOUT, async || {
        let conditions = environment.volume_of(CLAIM).await?.status.unwrap_or_default().conditions;
        Ok(if is_true(&conditions, "Ready") { Seen::Not("the Volume is ready".into()) } else { Seen::Done(committed) })
    })
    .await
}

async fn transactions() -> Result<u64> {
    let query = ["psql", "--tuples-only", "--command", "select count(*) from pgbench_history", "postgres"];
    Ok(in_pod(&query, STEP_TIMEOUT).await?.trim().parse()?)
}

/// Runs the blocks of commands in one shell. The names of this test replace the first block.
async fn follow_guide(environment: &Environment<'_>) -> Result<()> {
    let programs = tempfile::tempdir()?;
    let plugin = programs.path().join("kubectl-holdfast");
    fs::write(&plugin, KUBECTL_PLUGIN)?;
    fs::set_permissions(&plugin, Permissions::from_mode(0o755))?;
    let mut script = format!(
        "PATH='{}':$PATH survivor={SURVIVOR} lost='{}' namespace={WORK} workload=statefulset/{CLAIM} claim={CLAIM}\n",
        programs.path().display(),
        LOST.join(" ")
    );
    for block in GUIDE.split("```sh\n").skip(2) {
        script += block.split_once("```").context("a block of the guide has no end")?.0;
    }
    fs::create_dir_all(&environment.run.artifacts)?;
    run_into(&environment.run.artifacts.join("salvage.log"), "sh", &["-euxc", &script], ROLLOUT_TIMEOUT).await
}
