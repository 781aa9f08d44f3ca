//! What the lanes of keyspaces, buckets and tables do alike: they change objects, and end the server that holds a volume.

use anyhow::{Context, Result};
use k8s_openapi::api::core::v1::Pod;
use kube::api::{DeleteParams, ListParams, Patch, PatchParams};
use kube::core::object::HasStatus;
use kube::{Api, Resource, ResourceExt as _};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::environment::{Environment, STEP_TIMEOUT};
use crate::wait::{Seen, until};

/// Returns the status, once its condition `Ready` has this reason.
pub async fn apply<K>(api: &Api<K>, name: &str, spec: &Value, reason: &str) -> Result<Value>
where
    K: Resource<DynamicType = ()> + HasStatus<Status: Serialize> + Clone + DeserializeOwned + std::fmt::Debug,
{
    let object =
        json!({ "apiVersion": K::api_version(&()), "kind": K::kind(&()), "metadata": { "name": name }, "spec": spec });
    api.patch(name, &PatchParams::apply("holdfast-e2e"), &Patch::Apply(object)).await?;
    wait_for_reason(api, name, reason).await
}

pub async fn wait_for_reason<K>(api: &Api<K>, name: &str, reason: &str) -> Result<Value>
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

/// `server`: its address with a port, as the command line shows it.
pub async fn delete_pod_of(environment: &Environment<'_>, component: &str, server: &Value) -> Result<()> {
    let name = pod_of(environment, component, server).await?.name_any();
    environment.system::<Pod>().delete(&name, &DeleteParams::default()).await?;
    Ok(())
}

/// See [`delete_pod_of`].
pub async fn pod_of(environment: &Environment<'_>, component: &str, server: &Value) -> Result<Pod> {
    let (host, _) = server.as_str().and_then(|server| server.rsplit_once(':')).context("the volume has no server")?;
    let pods: Api<Pod> = environment.system();
    let selection = ListParams::default().labels(&format!("app.kubernetes.io/component={component}"));
    let found = pods.list(&selection.fields(&format!("status.podIP={host}"))).await?;
    found.items.into_iter().next().with_context(|| format!("no pod has the address {host}"))
}
