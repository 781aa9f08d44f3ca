//! A pod uses a BucketClaim through its Secret, while the pod that holds the index is deleted and the store grows. The pause of
//! the client is printed, but not asserted.

use anyhow::{Context, Result, ensure};
use holdfast_crds::{BucketClaim, S3Store};
use k8s_openapi::api::core::v1::{Pod, Secret};
use kube::api::{DeleteParams, ListParams, Patch, PatchParams};
use kube::core::object::HasStatus;
use kube::{Api, Resource, ResourceExt as _};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::command::kubectl;
use crate::environment::{Environment, STEP_TIMEOUT};
use crate::lanes::Cases;
use crate::lanes::secret_client::SecretClient;
use crate::objects::SYSTEM;
use crate::wait::{Seen, until};

const STORE: &str = "default";
const CLAIM: &str = "uploads";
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
    apply(&stores(environment), STORE, &json!({ "size": "256Mi", "deletionPolicy": "Delete" }), "Serving").await?;
    apply(&environment.work::<BucketClaim>(), CLAIM, &json!({ "quota": "100Mi" }), "Serving").await?;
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
            let host =
                store["volumes"][0]["server"].as_str().and_then(|server| server.rsplit_once(':')).filter(|_| is_due);
            Ok(host.map_or_else(|| Seen::Not(store.to_string()), |(host, _)| Seen::Done(host.to_owned())))
        });
        let pods: Api<Pod> = environment.system();
        let holders = pods.list(&ListParams::default().fields(&format!("status.podIP={}", holder.await?))).await?;
        pods.delete(&holders.items.first().context("no pod has the index")?.name_any(), &DeleteParams::default())
            .await?;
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

fn client<'a>(environment: &'a Environment<'a>, pod: &'a str) -> SecretClient<'a> {
    SecretClient { environment, pod, verb: "bucket" }
}

/// Returns the status, once its condition `Ready` has this reason.
async fn apply<K>(api: &Api<K>, name: &str, spec: &Value, reason: &str) -> Result<Value>
where
    K: Resource<DynamicType = ()> + HasStatus<Status: Serialize> + Clone + DeserializeOwned + std::fmt::Debug,
{
    let object =
        json!({ "apiVersion": K::api_version(&()), "kind": K::kind(&()), "metadata": { "name": name }, "spec": spec });
    api.patch(name, &PatchParams::apply("holdfast-e2e"), &Patch::Apply(object)).await?;
    wait_for_reason(api, name, reason).await
}

async fn wait_for_reason<K>(api: &Api<K>, name: &str, reason: &str) -> Result<Value>
where
    K: Resource<DynamicType = ()> + HasStatus<Status: Serialize> + Clone + DeserializeOwned + std::fmt::Debug,
{
    let (started, what) = (std::time::Instant::now(), format!("the {} {name} is {reason}", K::kind(&())));
    let status = until(&what, STEP_TIMEOUT, async || {
        let object = api.get(name).await?;
        let status = serde_json::to_value(object.status())?;
        let has_reason = status["conditions"]
            .as_array()
            .into_iter()
            .flatten()
            .any(|it| it["type"] == "Ready" && it["reason"] == reason);
        let is_current = status["observedGeneration"].as_i64() == object.meta().generation;
        Ok(if has_reason && is_current { Seen::Done(status) } else { Seen::Not(status["conditions"].to_string()) })
    });
    status.await.inspect(|_| println!("{what} after {:.1} s", started.elapsed().as_secs_f64()))
}
