//! Runs pgbench on a PostgreSQL whose data is on a volume, and repeatedly kills the storage node that leads the volume.
//! No transaction may fail or stall for long, and all pages and indexes must be intact afterwards.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use holdfast_e2e::command::{kubectl, run as command};
use k8s_openapi::api::apps::v1::StatefulSet;
use kube::Api;
use kube::api::PostParams;
use tokio::time::sleep;

use crate::environment::{Environment, ROLLOUT_TIMEOUT, STEP_TIMEOUT};
use crate::lanes::{Cases, faults};
use crate::objects::{self, Mode, WORK};
use crate::wait::{Seen, until};

pub const CLAIM: &str = "postgres";
const POD: &str = "postgres-0";
/// Scale factor of pgbench. Each unit has a hundred thousand accounts, about 15 MiB.
const SCALE: &str = "20";
const LOAD: Duration = Duration::from_secs(300);
const KILL_EVERY: Duration = Duration::from_secs(20);
/// The longest that a transaction may take. A failover takes less than a second of it; the rest is for a busy host.
pub const STALL_MAX: Duration = Duration::from_secs(3);

pub async fn run(cases: &Cases<'_>) {
    let environment = cases.environment;
    cases.case("postgres leader killed every 20 s", async || under_load(environment).await).await;
}

async fn under_load(environment: &Environment<'_>) -> Result<()> {
    environment.create_claim(CLAIM, Mode::Ext4, "2Gi").await?;
    start(environment).await?;
    in_pod(&["pgbench", "--initialize", "--quiet", "--scale", SCALE, "postgres"], ROLLOUT_TIMEOUT).await?;

    let seconds = LOAD.as_secs().to_string();
    let limit = format!("--latency-limit={}", STALL_MAX.as_millis());
    let load = ["pgbench", "--client=4", "--jobs=2", "--time", &seconds, &limit, "--progress=20", "postgres"];
    // pgbench ends automatically after `LOAD`. The limit also includes the time that it waits for the volume.
    let (report, kills) = tokio::join!(in_pod(&load, ROLLOUT_TIMEOUT), kill_leaders(environment));
    let (report, kills) = (report?, kills?);
    println!("{}", report.trim());
    println!("the leading storage node was killed {kills} times");
    ensure!(kills > 0, "no storage node was killed");
    ensure!(report.contains("number of failed transactions: 0 "), "transactions failed");
    ensure!(report.contains(" ms latency limit: 0/"), "a transaction took longer than {STALL_MAX:?}");

    environment.whole(CLAIM).await?;
    checked().await?;
    // Restart the pod, so that PostgreSQL reads everything from the volume.
    kubectl(&["delete", "pod", "--namespace", WORK, POD]).await?;
    environment.writer_runs(CLAIM).await?;
    answers().await?;
    checked().await?;
    environment.stop_writer(CLAIM).await?;
    environment.delete_claims(&[CLAIM]).await
}

/// Starts PostgreSQL on its claim, and waits until it answers.
pub async fn start(environment: &Environment<'_>) -> Result<()> {
    let image = environment.run.postgres_image.as_deref().context("--postgres-image")?;
    let sets: Api<StatefulSet> = environment.work();
    sets.create(&PostParams::default(), &objects::postgres(CLAIM, image)?).await?;
    environment.writer_runs(CLAIM).await?;
    answers().await
}

pub async fn answers() -> Result<()> {
    until("PostgreSQL answers", ROLLOUT_TIMEOUT, async || Ok(Seen::Done(in_pod(&["pg_isready"], STEP_TIMEOUT).await?)))
        .await
        .map(drop)
}

/// Checks every table against its indexes, and the sums that pgbench keeps equal.
pub async fn checked() -> Result<()> {
    in_pod(&["pg_amcheck", "--install-missing", "--heapallindexed", "--parent-check", "postgres"], ROLLOUT_TIMEOUT)
        .await?;
    let sums = "select (select sum(abalance) from pgbench_accounts) = (select sum(bbalance) from pgbench_branches) \
                and (select sum(tbalance) from pgbench_tellers) = (select coalesce(sum(delta), 0) from \
     pgbench_history) \
                and (select sum(tbalance) from pgbench_tellers) = (select sum(bbalance) from pgbench_branches)";
    let equal =
        in_pod(&["psql", "--tuples-only", "--no-align", "--command", sums, "postgres"], ROLLOUT_TIMEOUT).await?;
    ensure!(equal.trim() == "t", "the sums of the four tables differ: {equal}");
    Ok(())
}

async fn kill_leaders(environment: &Environment<'_>) -> Result<u32> {
    let started = Instant::now();
    let mut kills = 0;
    while started.elapsed() + KILL_EVERY < LOAD {
        sleep(KILL_EVERY).await;
        // Kubernetes waits longer before each restart of a pod that is killed often, soon longer than `KILL_EVERY`. A kill
        // before that restart would leave one replica of three, and writes would rightly wait.
        let waiting = Instant::now();
        environment.whole(CLAIM).await?;
        println!("waited {:.0?} more for the third replica", waiting.elapsed());
        let Ok(Some(leader)) = environment.leader(CLAIM).await else { continue };
        match faults::kill_storage_node_named(environment, &leader).await {
            Ok(()) => kills += 1,
            Err(error) => println!("failed to kill the leader: {error:#}"),
        }
    }
    Ok(kills)
}

pub async fn in_pod(words: &[&str], limit: Duration) -> Result<String> {
    let exec = ["exec", "--namespace", WORK, POD, "--"];
    command("kubectl", &[&exec[..], words].concat(), limit).await
}
