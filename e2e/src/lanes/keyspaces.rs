//! A pod uses a Keyspace through its Service and its Secret, while the pod of its server is deleted and the keyspace grows.
//! The pause of the client is printed, but not asserted.

use anyhow::{Result, ensure};
use holdfast_crds::Keyspace;
use holdfast_crds::names::KEYSPACES;
use holdfast_e2e::command::kubectl;
use k8s_openapi::api::core::v1::Secret;
use kube::{Api, ResourceExt as _};
use serde_json::{Value, json};

use crate::environment::{Environment, STEP_TIMEOUT};
use crate::lanes::secret_client::SecretClient;
use crate::lanes::services::{self, delete_pod_of};
use crate::lanes::{Cases, snapshots};
use crate::wait::{Seen, until};

const NAME: &str = "config";
const CLAIM: &str = "config-etcd";
const COPY: &str = "copy";

pub async fn run(cases: &Cases<'_>) {
    let environment = cases.environment;
    if cases.case("keyspaces begin", async || begin(environment).await).await {
        cases.case("keyspaces lose their server and grow", async || server_ends(environment).await).await;
        cases.case("keyspaces are retained and restored", async || restore(environment).await).await;
        cases.case("keyspaces end", async || end(environment).await).await;
    }
}

async fn begin(environment: &Environment<'_>) -> Result<()> {
    apply(environment, NAME, &json!({ "size": "16Mi", "users": ["web"] })).await?;
    client(environment, NAME).start("config-etcd-web").await?;
    client(environment, NAME).succeeds(&["put", "colour", "blue"]).await.map(drop)
}

async fn server_ends(environment: &Environment<'_>) -> Result<()> {
    let faults = async {
        let volume = environment.volume_of(CLAIM).await?.name_any();
        let holder = until("the client writes, and there are three servers", STEP_TIMEOUT, async || {
            let keyspace: Value =
                serde_json::from_str(&environment.holdfast(&["keyspace", "get", &volume, "--json"]).await?)?;
            let status = &keyspace["status"];
            let is_due = status["revision"].as_i64() > Some(100) && status["endpoints"][2].is_string();
            let server = &status["server"];
            Ok(if is_due && server.is_string() { Seen::Done(server.clone()) } else { Seen::Not(status.to_string()) })
        });
        delete_pod_of(environment, KEYSPACES, &holder.await?).await?;
        let status = apply(environment, NAME, &json!({ "size": "32Mi", "users": ["web"] })).await?;
        ensure!(status["size"] == "32Mi", "it has not grown: {status}");
        Ok(())
    };
    client(environment, NAME).check_during(faults).await
}

async fn restore(environment: &Environment<'_>) -> Result<()> {
    snapshots::taken(environment, CLAIM).await?;
    client(environment, NAME).run(&["put", "colour", "green"]).await?;
    let source = json!({ "kind": "VolumeSnapshot", "name": CLAIM });
    apply(environment, COPY, &json!({ "size": "32Mi", "source": source, "deletionPolicy": "Delete" })).await?;
    client(environment, COPY).start("copy-etcd").await?;
    ensure!(client(environment, COPY).succeeds(&["get", "colour"]).await? == "blue", "the copy has another value");

    kubectl(&["delete", "keyspace", NAME, "--namespace", environment.namespace, "--cascade=foreground"]).await?;
    apply(environment, NAME, &json!({ "size": "32Mi", "users": ["web"] })).await?;
    ensure!(client(environment, NAME).succeeds(&["get", "colour"]).await? == "green", "the keyspace has another value");

    let secrets: Api<Secret> = environment.work();
    let former = secrets.get(CLAIM).await?.data;
    apply(environment, NAME, &json!({ "size": "32Mi", "users": [], "credentialsGeneration": 1 })).await?;
    ensure!(secrets.get(CLAIM).await?.data != former, "the Secret has the former credentials");
    ensure!(secrets.get_opt("config-etcd-web").await?.is_none(), "the Secret of a former user is left");
    ensure!(client(environment, NAME).run(&["get", "colour"]).await.is_err(), "the former credentials still work");
    Ok(())
}

async fn end(environment: &Environment<'_>) -> Result<()> {
    snapshots::delete(environment, CLAIM).await?;
    let copy = environment.volume_of("copy-etcd").await?.name_any();
    kubectl(&["delete", "keyspaces,pods", NAME, COPY, "--namespace", environment.namespace]).await?;
    kubectl(&["wait", "--for=delete", &format!("volumes.holdfast.dev/{copy}"), "--timeout=55s"]).await?;
    environment.delete_claims(&[CLAIM]).await
}

async fn apply(environment: &Environment<'_>, name: &str, spec: &Value) -> Result<Value> {
    services::apply(&environment.work::<Keyspace>(), name, spec, "Serving").await
}

/// The pod is named like the keyspace.
fn client<'a>(environment: &'a Environment<'a>, pod: &'a str) -> SecretClient<'a> {
    SecretClient { environment, pod, verb: "etcd" }
}
