//! A pod transfers amounts in a TableStore, over TLS and with nothing but its Secret. Meanwhile a server is killed, a part is
//! added, and the store is backed up. The pause of the client is printed, but not asserted.

use anyhow::{Context, Result, ensure};
use holdfast_crds::names::{LABEL_SCHEDULE, LABEL_TABLE_STORE, condition};
use holdfast_crds::{TableStore, VolumeBackup, VolumeBackupSchedule};
use holdfast_e2e::command::{kubectl, on_node, run as command};
use kube::ResourceExt as _;
use kube::api::ListParams;
use serde_json::{Value, json};

use crate::environment::{Environment, STEP_TIMEOUT};
use crate::lanes::backup::directory_store;
use crate::lanes::secret_client::SecretClient;
use crate::lanes::{Cases, faults, services, snapshots};
use crate::table_client::BEGUN_ITEM;
use crate::wait::{Seen, until};

/// The name of the store, of the pod of its client, of its schedule and of its group snapshot.
const NAME: &str = "app";
const BACKUP_STORE: &str = "tables";
/// The disks have room for two such stores.
const PARTS: usize = 3;

pub async fn run(cases: &Cases<'_>) {
    let environment = cases.environment;
    if !cases.case("tables begin", async || begin(environment).await).await {
        return;
    }
    if cases.case("tables lose a server, get a part and are backed up", async || transfer(environment).await).await {
        cases.case("tables are restored", async || restore(environment).await).await;
        cases.case("tables are cloned", async || clone(environment).await).await;
    }
    cases.case("tables are retained, and change keys", async || retain(environment).await).await;
    cases.case("tables end", async || end(environment).await).await;
}

async fn begin(environment: &Environment<'_>) -> Result<()> {
    directory_store::create(environment, BACKUP_STORE).await?;
    apply(environment, NAME, &json!({ "size": "128Mi", "parts": PARTS - 1 })).await?;
    client(environment, NAME).start("app-tables").await?;
    client(environment, NAME).succeeds(&["create"]).await?;
    client(environment, NAME).succeeds(&["put", "colour", "blue"]).await?;
    // The client does not repeat the requests that create its accounts, so no server may still be starting.
    first_holder(environment).await.map(drop)
}

async fn transfer(environment: &Environment<'_>) -> Result<()> {
    let changes = async {
        client(environment, NAME).succeeds(&["get", BEGUN_ITEM]).await?;
        let pod = services::pod_of(environment, "tables", &first_holder(environment).await?).await?;
        let node = pod.spec.as_ref().and_then(|spec| spec.node_name.as_ref()).context("the pod has no node")?;
        let process = faults::process_of_pod(node, &pod.name_any(), "holdfast serve tables").await?;
        on_node(node, &format!("kill -9 {process}")).await?;

        let status = apply(environment, NAME, &json!({ "size": "128Mi", "parts": PARTS })).await?;
        ensure!(status["parts"] == PARTS && status["size"] == "192Mi", "it has not grown: {status}");
        let schedule =
            json!({ "store": BACKUP_STORE, "service": "tables/app", "schedule": "0 0 1 1 *", "keep": { "last": 1 } });
        services::apply(&environment.work::<VolumeBackupSchedule>(), NAME, &schedule, "Scheduled").await?;
        complete_backups(environment).await.map(drop)
    };
    client(environment, NAME).check_during(changes).await?;
    print!("{}", kubectl(&["get", "tablestores", "--namespace", environment.namespace]).await?);
    until("the store passes its check", STEP_TIMEOUT, async || {
        let check = environment.holdfast(&["tables", "check", &service_name(environment)]).await;
        Ok(check.map_or_else(|error| Seen::Not(format!("{error:#}")), |_| Seen::Done(())))
    })
    .await
}

async fn restore(environment: &Environment<'_>) -> Result<()> {
    client(environment, NAME).succeeds(&["put", "colour", "green"]).await?;
    let source = json!({ "volumeBackups": complete_backups(environment).await? });
    check_copy(environment, "restored", &source, "blue").await
}

async fn clone(environment: &Environment<'_>) -> Result<()> {
    let snapshots = snapshots::take_group(environment, NAME, &json!({ LABEL_TABLE_STORE: NAME })).await?;
    let names: Vec<_> = snapshots.iter().map(|snapshot| snapshot.name_any()).collect();
    ensure!(names.len() == PARTS, "the group has the VolumeSnapshots {names:?}");
    check_copy(environment, "cloned", &json!({ "volumeSnapshots": names }), "green").await?;
    snapshots::delete_group(environment, NAME).await
}

async fn retain(environment: &Environment<'_>) -> Result<()> {
    kubectl(&["delete", "tablestore", NAME, "--namespace", environment.namespace, "--cascade=foreground"]).await?;
    let keys = json!([{ "name": "web", "access": "Read" }]);
    apply(environment, NAME, &json!({ "size": "128Mi", "keys": keys, "deletionPolicy": "Delete" })).await?;
    let reader = client(environment, "reader");
    reader.start("app-tables-web").await?;
    reader.succeeds(&["get", "colour"]).await?;
    let refusal = reader.run(&["put", "colour", "red"]).await.err().context("a reader has written")?;
    ensure!(format!("{refusal:#}").contains("AccessDenied"), "{refusal:#}");
    let refusal =
        client(environment, NAME).run(&["get", "colour"]).await.err().context("the former key still works")?;
    ensure!(format!("{refusal:#}").contains("UnrecognizedClient"), "{refusal:#}");
    Ok(())
}

async fn end(environment: &Environment<'_>) -> Result<()> {
    delete(environment, &["volumebackupschedule", NAME]).await?;
    delete(environment, &["volumebackups", "--selector", &format!("{LABEL_SCHEDULE}={NAME}")]).await?;
    let policy = r#"--patch={"spec":{"deletionPolicy":"Delete"}}"#;
    kubectl(&["patch", "tablestore", NAME, "--namespace", environment.namespace, "--type=merge", policy]).await?;
    delete_store(environment, NAME).await?;
    delete(environment, &["pods", NAME, "reader", "restored", "cloned"]).await?;
    directory_store::delete(environment, BACKUP_STORE).await
}

/// Waits until the store has three servers. Returns the address of the one that holds its first part.
async fn first_holder(environment: &Environment<'_>) -> Result<Value> {
    until("the store has three servers", STEP_TIMEOUT, async || {
        let output = environment.holdfast(&["tables", "get", &service_name(environment), "--json"]).await?;
        let store: Value = serde_json::from_str(&output)?;
        let server = &store["volumes"][0]["server"];
        let is_ready = store["status"]["endpoints"][2].is_string() && server.is_string();
        Ok(if is_ready { Seen::Done(server.clone()) } else { Seen::Not(output) })
    })
    .await
}

/// Waits until each part has one, and returns their names.
async fn complete_backups(environment: &Environment<'_>) -> Result<Vec<String>> {
    let selection = ListParams::default().labels(&format!("{LABEL_SCHEDULE}={NAME}"));
    until("each part has a backup", STEP_TIMEOUT, async || {
        let backups = environment.work::<VolumeBackup>().list(&selection).await?.items;
        if backups.len() == PARTS && backups.iter().all(|backup| backup.holding(condition::READY).is_some()) {
            return Ok(Seen::Done(backups.iter().map(|backup| backup.name_any()).collect()));
        }
        Ok(Seen::Not(format!("{:?}", Vec::from_iter(backups.iter().map(VolumeBackup::message)))))
    })
    .await
}

/// Creates a store from the source, checks its items, and deletes it.
async fn check_copy(environment: &Environment<'_>, name: &str, source: &Value, colour: &str) -> Result<()> {
    apply(environment, name, &json!({ "size": "128Mi", "source": source, "deletionPolicy": "Delete" })).await?;
    let client = client(environment, name);
    client.start(&format!("{name}-tables")).await?;
    ensure!(client.succeeds(&["get", "colour"]).await? == colour, "the store {name} has another item");
    // Transfers that were under way at the instant of the source may end during the first scan.
    client.succeeds(&["audit"]).await?;
    delete_store(environment, name).await
}

/// Waits until its volumes are gone.
async fn delete_store(environment: &Environment<'_>, name: &str) -> Result<()> {
    let volumes = environment.work::<TableStore>().get(name).await?.status.unwrap_or_default().volumes;
    delete(environment, &["tablestore", name]).await?;
    for volume in volumes {
        kubectl(&["wait", "--for=delete", &format!("volumes.holdfast.dev/{volume}"), "--timeout=55s"]).await?;
    }
    Ok(())
}

async fn delete(environment: &Environment<'_>, objects: &[&str]) -> Result<()> {
    let words = [&["delete", "--ignore-not-found", "--namespace", environment.namespace], objects].concat();
    command("kubectl", &words, STEP_TIMEOUT).await.map(drop)
}

async fn apply(environment: &Environment<'_>, name: &str, spec: &Value) -> Result<Value> {
    services::apply(&environment.work::<TableStore>(), name, spec, "Serving").await
}

fn service_name(environment: &Environment<'_>) -> String {
    format!("{NAME}.{}", environment.namespace)
}

fn client<'a>(environment: &'a Environment<'a>, pod: &'a str) -> SecretClient<'a> {
    SecretClient { environment, pod, verb: "tables" }
}
