//! `kubectl holdfast preflight` and `migrate`, between kind's class `standard` and Holdfast.

use std::cell::Cell;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use holdfast_e2e::command::{KUBECTL_PLUGIN, kubectl, run as command};
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod};
use kube::api::{ListParams, PostParams};
use kube::{Api, ResourceExt as _};
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::Command;
use tokio::time::{sleep, timeout};

use crate::environment::{Environment, ROLLOUT_TIMEOUT, STEP_TIMEOUT};
use crate::lanes::{Cases, postgres};
use crate::objects::{self, Mode, WORK};

const FORMER_CLASS: &str = "standard";
/// That of the first pod of the StatefulSet `postgres`.
const DATABASE_CLAIM: &str = "volume-postgres-0";
/// Far more than a migration has steps.
const RUNS_MAX: usize = 60;

pub async fn run(cases: &Cases<'_>) {
    let environment = cases.environment;
    cases.case("migrate preflight", async || preflight(environment).await).await;
    let has_database = cases.case("migrate begin", async || start_database(environment).await).await;
    if !has_database {
        return;
    }
    cases.case("migrate refusals", async || refusals(environment).await).await;
    cases.case("migrate to a volume that is too small", async || too_small(environment).await).await;
    cases.case("migrate aborted after the switch", async || aborted(environment).await).await;
    cases.case("migrate there and back, killed at each step", async || there_and_back(environment).await).await;
    cases.case("migrate a raw device", async || device(environment).await).await;
    cases.case("migrate end", async || end(environment).await).await;
}

async fn preflight(environment: &Environment<'_>) -> Result<()> {
    let check = ["preflight", "--namespace", WORK, "--image", &environment.run.image];
    kubectl(&["label", "namespace", WORK, "pod-security.kubernetes.io/enforce=baseline"]).await?;
    follow_advice(&refusal(&check, "privileged pods").await?).await?;
    let report = plugin(&check).await?;
    println!("{report}");
    for worker in environment.workers().await? {
        ensure!(report.lines().any(|line| line.starts_with(&format!("{worker} "))), "{worker} is missing");
    }
    refusal(&["preflight", "--directory", "/missing", "--timeout", "2s"], "could not be checked").await?;
    kubectl(&["label", "namespace", WORK, "pod-security.kubernetes.io/enforce-"]).await.map(drop)
}

async fn start_database(environment: &Environment<'_>) -> Result<()> {
    let image = environment.run.postgres_image.as_deref().context("--postgres-image")?;
    let mut claim = objects::claim("volume", Mode::Ext4, "512Mi", None)?;
    claim.spec.get_or_insert_default().storage_class_name = Some(FORMER_CLASS.into());
    let mut set = objects::postgres(postgres::CLAIM, image)?;
    let spec = &mut set.spec;
    spec.volume_claim_templates = Some(vec![claim]);
    let pod = spec.template.spec.get_or_insert_default();
    pod.volumes = None;
    // PostgreSQL waits for its clients after SIGTERM.
    pod.termination_grace_period_seconds = Some(5);
    environment.work::<StatefulSet>().create(&PostParams::default(), &set).await?;
    environment.writer_runs(postgres::CLAIM).await?;
    postgres::answers().await?;
    postgres::in_pod(&["pgbench", "--initialize", "--quiet", "postgres"], ROLLOUT_TIMEOUT).await?;
    sql("create table acknowledged (number bigint primary key)").await.map(drop)
}

async fn refusals(environment: &Environment<'_>) -> Result<()> {
    let before = claim(environment, DATABASE_CLAIM).await?;
    refusal(&migration(&["--to", "fast"]), FORMER_CLASS).await?;
    refusal(&migration(&["--abort"]), "no migration").await?;
    refusal(&["migrate", "pvc", "default/missing"], "does not exist").await?;

    let pods: Api<Pod> = environment.work();
    pods.create(&PostParams::default(), &objects::idle(DATABASE_CLAIM, &environment.run.image)?).await?;
    refusal(&migration(&[]), &format!("the pod {DATABASE_CLAIM} uses the claim")).await?;
    kubectl(&["delete", "pod", "--namespace", WORK, DATABASE_CLAIM]).await?;

    let node = pods.get("postgres-0").await?.spec.and_then(|spec| spec.node_name).context("the pod has no node")?;
    kubectl(&["cordon", &node]).await?;
    follow_advice(&refusal(&migration(&[]), "cordoned").await?).await?;

    kubectl(&["label", "namespace", WORK, "pod-security.kubernetes.io/enforce=restricted"]).await?;
    follow_advice(&refusal(&migration(&[]), "runs as root").await?).await?;
    let plan = plugin(&migration(&["--dry-run"])).await?;
    println!("{plan}");
    ensure!(plan.contains("stops postgres-0 after a first copy"), "{plan}");
    is_unchanged(environment, &before).await
}

async fn too_small(environment: &Environment<'_>) -> Result<()> {
    let before = claim(environment, DATABASE_CLAIM).await?;
    let pod = environment.work::<Pod>().get("postgres-0").await?;
    println!("{}", refusal(&migration(&["--size", "32Mi"]), "a larger --size").await?);
    ensure!(environment.work::<Pod>().get("postgres-0").await?.uid() == pod.uid(), "the application was stopped");
    let after = claim(environment, DATABASE_CLAIM).await?;
    ensure!(after.resource_version() != before.resource_version(), "a stalled command could still delete the claim");
    is_unchanged(environment, &before).await
}

async fn aborted(environment: &Environment<'_>) -> Result<()> {
    let before = claim(environment, DATABASE_CLAIM).await?;
    run_until(&migration(&[]), |line| line.contains("reserved the volume")).await?;
    // The StatefulSet still asks for its pod and its claim, and its events say why it gets neither.
    let events = kubectl(&["events", "--namespace", WORK, "--for", "statefulset/postgres"]).await?;
    ensure!(events.contains("is being migrated"), "{events}");
    println!("{}", plugin(&migration(&["--abort"])).await?);
    is_unchanged(environment, &before).await?;
    postgres::answers().await?;
    environment.no_volume_is_left().await
}

async fn there_and_back(environment: &Environment<'_>) -> Result<()> {
    let is_done = Cell::new(false);
    let migrate = async {
        let outcome = async {
            for class in ["holdfast", FORMER_CLASS] {
                migrate_with_kills(environment, class).await?;
            }
            anyhow::Ok(())
        };
        let outcome = outcome.await;
        is_done.set(true);
        outcome
    };
    let insert = async {
        let mut acknowledged = Vec::new();
        for number in (0u64..).take_while(|_| !is_done.get()) {
            if sql(&format!("insert into acknowledged values ({number})")).await.is_ok() {
                acknowledged.push(number);
            }
            sleep(Duration::from_millis(500)).await;
        }
        acknowledged
    };
    let (outcome, acknowledged) = tokio::join!(migrate, insert);
    outcome?;
    let stored = sql("select number from acknowledged").await?;
    let lost: Vec<_> =
        acknowledged.iter().filter(|number| !stored.lines().any(|it| it == number.to_string())).collect();
    println!("{} transactions were acknowledged", acknowledged.len());
    ensure!(!acknowledged.is_empty() && lost.is_empty(), "lost transactions: {lost:?}");
    postgres::checked().await
}

async fn migrate_with_kills(environment: &Environment<'_>, class: &str) -> Result<()> {
    let former_volume = volume_name(&claim(environment, DATABASE_CLAIM).await?);
    for _ in 0..RUNS_MAX {
        if !run_until(&migration(&["--to", class]), |_| true).await?.contains("already") {
            continue;
        }
        let claim = claim(environment, DATABASE_CLAIM).await?;
        ensure!(volume_name(&claim) != former_volume, "the claim has its former volume");
        ensure!(policy(environment, &former_volume).await? == "Retain", "the former volume is not retained");
        ensure!(policy(environment, &volume_name(&claim)).await? == "Delete", "the policy of the class is lost");
        if class != FORMER_CLASS {
            let explanation = plugin(&["explain", "pvc", &format!("{WORK}/{DATABASE_CLAIM}")]).await?;
            println!("{explanation}");
        }
        return postgres::answers().await;
    }
    bail!("the migration has not ended after {RUNS_MAX} runs")
}

async fn device(environment: &Environment<'_>) -> Result<()> {
    // The writer has a directory of its node.
    kubectl(&["label", "namespace", WORK, "pod-security.kubernetes.io/enforce-"]).await?;
    environment.create_claim("raw", Mode::Block, "256Mi").await?;
    environment.start_writer("raw", Mode::Block, None).await?;
    environment.written("raw", 100).await?;
    let migration = ["migrate", "pvc", "raw", "--namespace", WORK, "--to", "holdfast-xfs"];
    refusal(&[&migration[..], &["--size", "128Mi"]].concat(), "at least").await?;
    println!("{}", plugin(&migration).await?);
    environment.written("raw", 100).await?;
    environment.stop_writer("raw").await?;
    environment.progress("raw").await?.check()?;
    environment.beside_others(WORK).delete_claims(&["raw"]).await
}

/// Deletes the former volumes as the guide says.
async fn end(environment: &Environment<'_>) -> Result<()> {
    kubectl(&["label", "namespace", WORK, "pod-security.kubernetes.io/enforce-"]).await?;
    environment.stop_writer(postgres::CLAIM).await?;
    kubectl(&["delete", "pvc", "--namespace", WORK, DATABASE_CLAIM]).await?;
    let volumes: Api<PersistentVolume> = Api::all(environment.client.clone());
    for volume in volumes.list(&ListParams::default().labels("holdfast.dev/migrated")).await? {
        let patch = r#"{"spec": {"persistentVolumeReclaimPolicy": "Delete"}}"#;
        kubectl(&["patch", "pv", &volume.name_any(), "--patch", patch]).await?;
    }
    let objects =
        kubectl(&["get", "validatingadmissionpolicies,pvc,pods", "--namespace", WORK, "--output=name"]).await?;
    ensure!(!objects.contains("holdfast-migration"), "objects are left: {objects}");
    environment.no_volume_is_left().await
}

fn migration<'a>(options: &[&'a str]) -> Vec<&'a str> {
    [&["migrate", "statefulset", "postgres", "--namespace", WORK], options].concat()
}

/// The arguments of `env`. The program of the plugin is beside this one.
fn plugin_arguments(words: &[&str]) -> Result<Vec<String>> {
    let directory = std::env::current_exe()?.with_file_name("");
    let path = format!("PATH={}:{}", directory.display(), std::env::var("PATH")?);
    Ok([&[&path, "sh", "-c", KUBECTL_PLUGIN, "kubectl-holdfast"], words]
        .concat()
        .into_iter()
        .map(str::to_owned)
        .collect())
}

async fn plugin(words: &[&str]) -> Result<String> {
    let arguments = plugin_arguments(words)?;
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    // The error begins with the command line, which has the whole script.
    let shorten = |error: anyhow::Error| anyhow::Error::msg(format!("{error:#}").replace(KUBECTL_PLUGIN, "PLUGIN"));
    command("env", &arguments, ROLLOUT_TIMEOUT).await.map_err(shorten)
}

/// Returns the output of a command that must fail with this text.
async fn refusal(words: &[&str], expected: &str) -> Result<String> {
    match plugin(words).await {
        Ok(output) => bail!("{words:?} was not refused: {output}"),
        Err(error) if error.to_string().contains(expected) => Ok(error.to_string()),
        Err(error) => Err(error),
    }
}

async fn follow_advice(refusal: &str) -> Result<()> {
    let (_, advice) = refusal.rsplit_once("run: kubectl ").context("the refusal has no advice")?;
    kubectl(&advice.split_whitespace().collect::<Vec<_>>()).await.map(drop)
}

/// Kills the command at the first such line, and returns that.
async fn run_until(words: &[&str], is_last: impl Fn(&str) -> bool) -> Result<String> {
    let mut child =
        Command::new("env").args(plugin_arguments(words)?).stdout(Stdio::piped()).kill_on_drop(true).spawn()?;
    let mut lines = BufReader::new(child.stdout.take().context("the command has no output")?).lines();
    while let Some(line) = timeout(STEP_TIMEOUT, lines.next_line()).await?? {
        println!("{line}");
        if is_last(&line) {
            child.kill().await?;
            return Ok(line);
        }
    }
    bail!("{words:?} has ended with {}", child.wait().await?)
}

async fn is_unchanged(environment: &Environment<'_>, before: &PersistentVolumeClaim) -> Result<()> {
    let now = claim(environment, &before.name_any()).await?;
    ensure!(now.spec == before.spec && now.labels() == before.labels(), "the claim has changed: {now:?}");
    ensure!(policy(environment, &volume_name(&now)).await? == "Delete", "the reclaim policy has changed");
    Ok(())
}

async fn claim(environment: &Environment<'_>, name: &str) -> Result<PersistentVolumeClaim> {
    Ok(environment.work::<PersistentVolumeClaim>().get(name).await?)
}

fn volume_name(claim: &PersistentVolumeClaim) -> String {
    claim.spec.clone().and_then(|spec| spec.volume_name).unwrap_or_default()
}

async fn policy(environment: &Environment<'_>, volume: &str) -> Result<String> {
    let volume = Api::<PersistentVolume>::all(environment.client.clone()).get(volume).await?;
    Ok(volume.spec.and_then(|spec| spec.persistent_volume_reclaim_policy).unwrap_or_default())
}

async fn sql(statement: &str) -> Result<String> {
    postgres::in_pod(&["psql", "--tuples-only", "--no-align", "--command", statement, "postgres"], STEP_TIMEOUT).await
}
