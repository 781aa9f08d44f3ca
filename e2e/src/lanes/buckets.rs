//! A pod uses a BucketClaim through its Secret, while the pod that holds the index is deleted and the store grows. The pause of
//! the client is printed, but not asserted.

use anyhow::{Context, Result, ensure};
use holdfast_crds::names::S3;
use holdfast_crds::{BucketClaim, S3Store};
use holdfast_e2e::command::kubectl;
use k8s_openapi::api::core::v1::Secret;
use kube::Api;
use kube::api::DeleteParams;
use serde_json::{Value, json};

use crate::environment::{Environment, STEP_TIMEOUT};
use crate::lanes::Cases;
use crate::lanes::secret_client::SecretClient;
use crate::lanes::services::{apply, delete_pod_of, wait_for_reason};
use crate::objects::SYSTEM;
use crate::wait::{Seen, until};

pub const STORE: &str = "default";
pub const CLAIM: &str = "uploads";
const OTHER: &str = "other";

pub async fn run(cases: &Cases<'_>) {
    let environment = cases.environment;
    if cases.case("buckets begin", async || begin(environment).await).await {
        cases.case("buckets lose a server and grow", async || server_ends(environment).await).await;
        cases.case("buckets are apart, retained, and change keys", async || claims(environment).await).await;
        cases.case("buckets end", async || end(environment).await).await;
    }
}

async fn begin(environment: &Environment<'_>) -> Result<()> {
    apply(&environment.work::<BucketClaim>(), CLAIM, &json!({}), "WaitingForStore").await?;
    create_with_object(environment, &json!({ "quota": "100Mi" })).await
}

/// Creates the store, the BucketClaim with this spec and the pod of its client, which stores one object.
pub async fn create_with_object(environment: &Environment<'_>, claim_spec: &Value) -> Result<()> {
    apply(&stores(environment), STORE, &json!({ "size": "256Mi", "deletionPolicy": "Delete" }), "Serving").await?;
    apply(&environment.work::<BucketClaim>(), CLAIM, claim_spec, "Serving").await?;
    client(environment, CLAIM).start("uploads-s3").await?;
    client(environment, CLAIM).succeeds(&["put", "colour", "blue"]).await.map(drop)
}

async fn server_ends(environment: &Environment<'_>) -> Result<()> {
    let faults = async {
        let holder = until("the client writes, and there are three servers", STEP_TIMEOUT, async || {
            let buckets: Value =
                serde_json::from_str(&environment.holdfast(&["s3", "bucket", "list", STORE, "--json"]).await?)?;
            let store: Value = serde_json::from_str(&environment.holdfast(&["s3", "get", STORE, "--json"]).await?)?;
            let is_due = buckets[0]["objects"].as_u64() > Some(1) && store["status"]["endpoints"][2].is_string();
            let server = &store["volumes"][0]["server"];
            Ok(if is_due && server.is_string() { Seen::Done(server.clone()) } else { Seen::Not(store.to_string()) })
        });
        delete_pod_of(environment, S3, &holder.await?).await?;
        let status =
            apply(&stores(environment), STORE, &json!({ "size": "512Mi", "deletionPolicy": "Delete" }), "Serving")
                .await?;
        ensure!(status["size"] != "256Mi" && status["volumes"][2].is_string(), "it has not grown: {status}");
        Ok(())
    };
    client(environment, CLAIM).check_during(faults).await?;
    environment.holdfast(&["s3", "check", STORE, "--data"]).await.map(drop)
}

async fn claims(environment: &Environment<'_>) -> Result<()> {
    let (own, foreign) = (environment.work::<BucketClaim>(), environment.system::<BucketClaim>());
    let bucket = own.get(CLAIM).await?.status.and_then(|status| status.bucket_name).context("it has no bucket")?;
    kubectl(&["delete", "bucketclaim", CLAIM, "--namespace", environment.namespace, "--cascade=foreground"]).await?;
    ensure!(
        client(environment, CLAIM).run(&["get", "colour"]).await.is_err(),
        "the key of a deleted claim still works"
    );
    apply(&foreign, CLAIM, &json!({ "bucketName": bucket, "deletionPolicy": "Delete" }), "NameTaken").await?;
    foreign.delete(CLAIM, &DeleteParams::default()).await?;

    // As when the namespace of the StorageCluster is deleted.
    let stores = stores(environment);
    apply(&stores, STORE, &json!({ "size": "512Mi" }), "Serving").await?;
    kubectl(&["delete", "s3store", STORE, "--cascade=foreground"]).await?;
    kubectl(&["delete", "pvc", "--selector", "holdfast.dev/s3-store", "--namespace", SYSTEM]).await?;
    apply(&stores, STORE, &json!({ "size": "512Mi", "deletionPolicy": "Delete" }), "Serving").await?;

    let keys = json!([{ "name": "old" }, { "name": "web", "access": "Read" }]);
    apply(&own, CLAIM, &json!({ "keys": keys }), "Serving").await?;
    apply(&own, CLAIM, &json!({ "keys": [keys[1]], "deletionPolicy": "Delete" }), "Serving").await?;
    ensure!(
        environment.work::<Secret>().get_opt("uploads-s3-old").await?.is_none(),
        "the Secret of a former key is left"
    );
    apply(&own, OTHER, &json!({ "deletionPolicy": "Delete" }), "Serving").await?;
    let (reader, stranger) = (client(environment, "reader"), client(environment, OTHER));
    tokio::try_join!(reader.start("uploads-s3-web"), stranger.start("other-s3"))?;
    ensure!(reader.succeeds(&["get", "colour"]).await? == "blue", "the retained bucket has another object");
    stranger.succeeds(&["put", "colour", "red"]).await?;
    for refused in
        [reader.run(&["put", "colour", "red"]).await, stranger.run(&["get", "colour", "--bucket", &bucket]).await]
    {
        ensure!(refused.as_ref().is_err_and(|error| format!("{error:#}").contains("AccessDenied")), "{refused:?}");
    }
    Ok(())
}

async fn end(environment: &Environment<'_>) -> Result<()> {
    let stores = stores(environment);
    let volumes = stores.get(STORE).await?.status.unwrap_or_default().volumes;
    stores.delete(STORE, &DeleteParams::default()).await?;
    wait_for_reason(&stores, STORE, "BucketsExist").await?;
    kubectl(&["delete", "pods", CLAIM, OTHER, "reader", "--namespace", environment.namespace, "--wait=false"]).await?;
    kubectl(&["delete", "bucketclaims", CLAIM, OTHER, "--namespace", environment.namespace]).await?;
    for volume in volumes {
        kubectl(&["wait", "--for=delete", &format!("volumes.holdfast.dev/{volume}"), "--timeout=55s"]).await?;
    }
    Ok(())
}

fn stores(environment: &Environment<'_>) -> Api<S3Store> {
    Api::all(environment.client.clone())
}

pub fn client<'a>(environment: &'a Environment<'a>, pod: &'a str) -> SecretClient<'a> {
    SecretClient { environment, pod, verb: "bucket" }
}
