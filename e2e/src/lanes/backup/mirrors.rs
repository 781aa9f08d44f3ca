//! The lane `mirrors`. One site is this Kubernetes cluster, and the other a cluster of `dev up` in a pod, which shares the
//! directory of the store with the mover. Each is primary once and standby once.

use anyhow::{Context, Result, ensure};
use holdfast_crds::{Keyspace, S3Store, VolumeMirror};
use holdfast_e2e::command::{kubectl, run as command};
use holdfast_e2e::progress::now_ms;
use kube::api::Api;
use serde_json::{Value, json};

use super::directory_store;
use super::objects::apply;
use super::world::{World, run_plugin};
use crate::environment::{Environment, ROLLOUT_TIMEOUT, STEP_TIMEOUT};
use crate::lanes::idle_pods::{in_pod, start_pod};
use crate::lanes::secret_client::SecretClient;
use crate::lanes::{Cases, services};
use crate::objects::{Mode, SYSTEM};
use crate::wait::{Seen, until};

/// The name of the BackupStore, of its claim, its Secret and its PersistentVolume, and of the pod of the second site.
const STORE: &str = "second-site";
const MIRROR: &str = "volumemirror/db";
const KEYSPACE: &str = "config";
/// The name of the S3Store, and of its mirror.
const S3_STORE: &str = "mirrored";

pub async fn run(cases: &Cases<'_>) {
    let world = &world(cases.environment.clone());
    let of_claims = async {
        cases.case("mirrors are taken over by force", async || lose(world).await).await
            && cases.case("mirrors create their claims, and are handed back", async || hand_back(world).await).await
    };
    let of_s3 =
        cases.case("mirrors create the claims of an S3 store", async || restore_s3_store(cases.environment).await);
    if cases.case("mirrors begin", async || begin(world).await).await && tokio::join!(of_claims, of_s3) == (true, true)
    {
        cases.case("mirrors end", async || end(world).await).await;
    }
}

pub fn world(environment: Environment<'_>) -> World<'_> {
    World::new(environment, STORE)
}

/// This cluster becomes the primary of a claim with a file, and of a keyspace with a key.
pub async fn begin(world: &World<'_>) -> Result<()> {
    let environment = &world.environment;
    let data = async {
        environment.create_claim("data", Mode::Ext4, "64Mi").await?;
        start_pod(environment, "data").await?;
        in_pod(environment, "data", "echo mirrored > /volume/file").await
    };
    let keyspace = async {
        create_keyspace(environment).await?;
        client(environment).start("config-etcd").await?;
        client(environment).succeeds(&["put", "colour", "blue"]).await
    };
    tokio::try_join!(start_second_site(environment), data, keyspace)?;
    world.wait_for_reason(&format!("backupstore/{STORE}"), "Ready", "StoreOpen").await?;
    set(world, json!({ "role": "Primary" }), "Mirroring").await?;
    let standby = at_second_site(world, &["create", "--standby"]).await?;
    ensure!(standby["volumes"] == json!(["config-etcd", "data"]), "the standby has other members: {standby}");
    Ok(())
}

/// Waits until the second site has a point that is later than this call. Meanwhile the primary has a short interval.
pub async fn wait_for_standby(world: &World<'_>) -> Result<()> {
    let called_at = now_ms();
    set_interval(world, Some("10s")).await?;
    until("the standby has a new point", ROLLOUT_TIMEOUT, async || {
        at_second_site(world, &["sync"]).await?;
        let status = at_second_site(world, &["status"]).await?;
        let is_new = status["pointUnixMs"].as_u64() > Some(called_at);
        Ok(if is_new { Seen::Done(()) } else { Seen::Not(status.to_string()) })
    })
    .await?;
    set_interval(world, None).await
}

async fn set_interval(world: &World<'_>, interval: Option<&str>) -> Result<()> {
    let patch = json!({ "spec": { "interval": interval } }).to_string();
    let namespace = world.environment.namespace;
    kubectl(&["patch", MIRROR, "--namespace", namespace, "--type=merge", "--patch", &patch]).await.map(drop)
}

/// The second site takes over by force, and this cluster becomes its standby.
pub async fn lose(world: &World<'_>) -> Result<()> {
    let environment = &world.environment;
    set(world, json!({ "role": "Standby" }), "MembersInUse").await?;
    set(world, json!({ "role": "Primary" }), "Mirroring").await?;
    in_pod(environment, "data", "echo diverged > /volume/file && sync /volume/file").await?;
    at_second_site(world, &["promote", "--take-over-after", "1"]).await?;
    world.wait_for_reason(MIRROR, "Diverged", "Diverged").await?;
    let late = in_pod(environment, "data", "echo late > /volume/late && sync /volume/late").await;
    ensure!(late.is_err(), "the pod of the former primary is not fenced");
    // Until the backups of what has diverged are complete, the reason is `Copying`.
    world.wait_for_reason(MIRROR, "Ready", "Diverged").await?;
    let explained = run_plugin(&["explain", "mirror", &format!("{}/db", environment.namespace)]).await?;
    print!("{explained}{}", kubectl(&["get", "volumemirrors", "--namespace", environment.namespace]).await?);
    ensure!(explained.contains("spec.resyncAfter to 2") && explained.contains("kept of data"), "{explained}");
    set(world, json!({ "role": "Standby", "resyncAfter": 2 }), "Following").await
}

/// The claims are deleted with what had diverged, so the data can only come from the second site.
pub async fn hand_back(world: &World<'_>) -> Result<()> {
    let environment = &world.environment;
    for snapshot in world.field(MIRROR, ".status.kept[*].snapshot").await?.split_whitespace() {
        let (volume, name) = snapshot.split_once('@').context("VOLUME@SNAPSHOT")?;
        environment.holdfast(&["snapshot", "delete", volume, name]).await?;
    }
    world.delete(&["pod/data", "pod/config", "pvc/data", "keyspace/config"]).await?;
    world.wait_for_reason(MIRROR, "Ready", "ClaimPending").await?;
    let waiting = json!({ "apiVersion": "holdfast.dev/v1alpha1", "kind": "Keyspace", "spec": keyspace_spec(),
        "metadata": { "name": KEYSPACE, "namespace": environment.namespace } });
    apply(&[waiting]).await?;
    set(world, json!({ "role": "Standby", "drill": "try" }), "Following").await?;
    world.wait_for_field(MIRROR, ".status.drill.ready", "true").await?;
    // The number is that of an old manifest.
    set(world, json!({ "role": "Primary", "takeOverAfter": 1, "drill": "try" }), "WaitingForRelease").await?;
    let drill = async {
        start_pod(environment, "data-try").await?;
        has_mirrored_file(environment, "data-try").await
    };
    let promotion = async {
        at_second_site(world, &["demote"]).await?;
        world.wait_for_reason(MIRROR, "Ready", "Mirroring").await?;
        start_pod(environment, "data").await?;
        client(environment).start("config-etcd").await?;
        ensure!(client(environment).succeeds(&["get", "colour"]).await? == "blue", "the keyspace has another value");
        has_mirrored_file(environment, "data").await
    };
    tokio::try_join!(drill, promotion).map(drop)
}

/// The store has two data volumes. It is deleted after its last point, and returns as the standby of that point.
async fn restore_s3_store(environment: &Environment<'_>) -> Result<()> {
    let (stores, mirrors) = (Api::<S3Store>::all(environment.client.clone()), environment.system::<VolumeMirror>());
    let store = json!({ "size": "512Mi", "deletionPolicy": "Delete" });
    let set_role = async |role: &str, reason: &str| {
        let selector = json!({ "matchLabels": { "holdfast.dev/s3-store": S3_STORE } });
        services::apply(&mirrors, S3_STORE, &json!({ "store": STORE, "role": role, "selector": selector }), reason)
            .await
    };
    let delete_store = async || {
        environment.holdfast(&["s3", "bucket", "delete", S3_STORE, "photos"]).await?;
        command("kubectl", &["delete", "s3store", S3_STORE], STEP_TIMEOUT).await
    };
    let end_mirror = ["delete", "--namespace", SYSTEM, "volumemirror", S3_STORE];
    services::apply(&stores, S3_STORE, &store, "Serving").await?;
    environment.holdfast(&["s3", "bucket", "create", S3_STORE, "photos"]).await?;
    set_role("Primary", "Mirroring").await?;
    let claims = set_role("Standby", "Following").await?["claims"].take();
    ensure!(claims[2].is_string(), "the store has too few claims: {claims}");
    command("kubectl", &end_mirror, STEP_TIMEOUT).await?;
    wait_for_bucket(environment).await?;
    delete_store().await?;

    set_role("Standby", "ClaimPending").await?;
    services::apply(&stores, S3_STORE, &store, "NoServer").await?;
    set_role("Standby", "Following").await?;
    set_role("Primary", "Mirroring").await?;
    services::wait_for_reason(&stores, S3_STORE, "Serving").await?;
    wait_for_bucket(environment).await?;
    command("kubectl", &end_mirror, STEP_TIMEOUT).await?;
    delete_store().await.map(drop)
}

async fn wait_for_bucket(environment: &Environment<'_>) -> Result<()> {
    until("the store has its bucket", STEP_TIMEOUT, async || {
        let listed = environment.holdfast(&["s3", "bucket", "list", S3_STORE]).await;
        let listed = listed.unwrap_or_else(|error| error.to_string());
        Ok(if listed.contains("photos") { Seen::Done(()) } else { Seen::Not(listed) })
    })
    .await
}

pub async fn end(world: &World<'_>) -> Result<()> {
    let environment = &world.environment;
    world.delete(&["pod/data", "pod/data-try", "pod/config", MIRROR, "pvc/data", "keyspace/config"]).await?;
    command("kubectl", &["delete", "pod", STORE, "--namespace", SYSTEM], STEP_TIMEOUT).await?;
    directory_store::delete(environment, STORE).await?;
    environment.no_volume_is_left().await
}

async fn start_second_site(environment: &Environment<'_>) -> Result<()> {
    directory_store::create(environment, STORE).await?;
    let variables = [("CLUSTER", "/site/cluster"), ("BACKUP_STORE", "/site/store"), ("BACKUP_KEY_FILE", "/key/key")];
    let container = json!({
        "name": "site", "image": environment.run.tests_image, "imagePullPolicy": "IfNotPresent",
        "command": ["holdfast", "dev", "up", "--dir", "/site/cluster", "--nodes", "1", "--disk-size", "2GiB", "--sparse"],
        "env": variables.map(|(name, value)| json!({ "name": format!("HOLDFAST_{name}"), "value": value })),
        "securityContext": { "runAsUser": 65534, "runAsGroup": 65534 },
        "volumeMounts": [{ "name": "site", "mountPath": "/site" }, { "name": "key", "mountPath": "/key" }],
    });
    let volumes = json!([
        { "name": "site", "persistentVolumeClaim": { "claimName": STORE } },
        { "name": "key", "secret": { "secretName": STORE } },
    ]);
    let spec = json!({ "terminationGracePeriodSeconds": 1, "containers": [container], "volumes": volumes });
    let metadata = json!({ "name": STORE, "namespace": SYSTEM });
    apply(&[json!({ "apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec })]).await?;
    let ready = ["wait", "--namespace", SYSTEM, "--for=condition=Ready", &format!("pod/{STORE}"), "--timeout=300s"];
    command("kubectl", &ready, STEP_TIMEOUT).await.map(drop)
}

/// Runs `holdfast mirror`. The first word is the verb.
async fn at_second_site(world: &World<'_>, words: &[&str]) -> Result<Value> {
    let name = format!("{}/db", world.environment.namespace);
    let exec = ["exec", "--namespace", SYSTEM, STORE, "--", "holdfast", "mirror", words[0], &name, "--json"];
    Ok(serde_json::from_str(&command("kubectl", &[&exec, &words[1..]].concat(), STEP_TIMEOUT).await?)?)
}

/// Replaces the spec of the mirror, and waits until `Ready` has this reason.
async fn set(world: &World<'_>, mut spec: Value, reason: &str) -> Result<()> {
    spec["store"] = json!(STORE);
    // The claim that the mirror creates has the ext4 of the primary all the same.
    spec["storageClassName"] = json!("holdfast-xfs");
    services::apply(&world.environment.work::<VolumeMirror>(), "db", &spec, reason).await.map(drop)
}

fn keyspace_spec() -> Value {
    json!({ "size": "16Mi", "deletionPolicy": "Delete" })
}

async fn create_keyspace(environment: &Environment<'_>) -> Result<Value> {
    services::apply(&environment.work::<Keyspace>(), KEYSPACE, &keyspace_spec(), "Serving").await
}

/// The client of the keyspace.
pub fn client<'a>(environment: &'a Environment<'a>) -> SecretClient<'a> {
    SecretClient { environment, pod: KEYSPACE, verb: "etcd" }
}

/// The pod is named like its claim.
async fn has_mirrored_file(environment: &Environment<'_>, pod: &str) -> Result<()> {
    let content = in_pod(environment, pod, "cat /volume/file").await?;
    ensure!(content.trim() == "mirrored", "the file of the claim {pod} has {content:?}");
    Ok(())
}
