//! Starts the mover of a BackupStore, and connects to it. I/O.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use holdfast_crds::names::LABEL_STORE;
use holdfast_crds::{BackupStore, BackupStoreStatus, ClusterRef};
use holdfast_encryption_keyring::{CURRENT, Keys};
use holdfast_reasons::{Obstacle, Reason};
use holdfast_wire_api::cluster_client::Client;
use holdfast_wire_transport::PeerRole;
use k8s_openapi::ByteString;
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::{ConfigMap, Pod, Secret};
use kube::ResourceExt as _;
use kube::api::{Api, ListParams};
use serde_json::json;
use tonic::transport::Channel;

use super::{mover, workload};
use crate::cluster::layout::{Layout, MOVER_API_PORT};
use crate::cluster::{certificates, files};
use crate::context::Context;
use crate::{apply, hosts};

/// Longer than a mover waits for one answer of the store.
const MOVER_TIMEOUT: Duration = Duration::from_secs(45);

/// Where movers run.
pub trait Movers: Send + Sync + 'static {
    /// Starts the mover of the store for a storage cluster, unless it runs.
    fn connect(
        &self,
        context: &Context,
        store: &BackupStore,
        cluster: (&ClusterRef, &Client),
        status: &mut BackupStoreStatus,
    ) -> impl Future<Output = Result<Channel, Obstacle>> + Send;
}

/// Each mover is a Deployment.
pub struct Deployments;

impl Movers for Deployments {
    async fn connect(
        &self,
        context: &Context,
        store: &BackupStore,
        (cluster, client): (&ClusterRef, &Client),
        status: &mut BackupStoreStatus,
    ) -> Result<Channel, Obstacle> {
        let layout = Layout::new(cluster);
        let inputs = inputs(context, store, &layout.namespace).await?;
        let deployment = workload::deployment(store, &layout, &context.settings, &inputs)
            .map_err(Obstacle::of(Reason::InvalidStore))?;
        certify(context, store, &layout, &mover::holder(store)).await?;
        apply::apply(context, &deployment).await.map_err(Obstacle::of(Reason::MoverNotReady))?;
        status.mover = Some(format!("{}/{}", layout.namespace, deployment.name()));

        let pods: Api<Pod> = Api::namespaced(context.client.clone(), &layout.namespace);
        let ours = ListParams::default().labels(&format!("{LABEL_STORE}={}", store.name_any()));
        let pods = pods.list(&ours).await.map_err(Obstacle::of(Reason::MoverNotReady))?.items;
        let address = pods.iter().find_map(|pod| hosts::address(pod, MOVER_API_PORT));
        let Some(address) = address else {
            let refusal = replica_failure(context, &layout.namespace, deployment.name()).await;
            return Err(not_running(&layout, deployment.name(), pods.first(), refusal));
        };
        let channel = client.process(&address, PeerRole::Mover, MOVER_TIMEOUT).await;
        channel.map_err(Obstacle::of(Reason::MoverNotReady))
    }
}

/// Checks the objects that the spec names, and returns their versions.
async fn inputs(context: &Context, store: &BackupStore, namespace: &str) -> Result<String, Obstacle> {
    let invalid = |message: String| Obstacle::new(Reason::InvalidStore, message);
    let missing =
        |kind: &str, name: &str| invalid(format!("the {kind} {name} does not exist in the namespace {namespace}"));
    let secrets: Api<Secret> = Api::namespaced(context.client.clone(), namespace);
    let mut versions = String::new();
    for name in [&store.spec.key_secret].into_iter().chain(&store.spec.credentials_secret) {
        let secret = secrets.get_opt(name).await.map_err(Obstacle::of(Reason::MoverNotReady))?;
        let secret = secret.ok_or_else(|| missing("Secret", name))?;
        if versions.is_empty() {
            let entries =
                secret.data.clone().unwrap_or_default().into_iter().map(|(entry, content)| (entry, content.0));
            let key = Keys::from_entries(entries).map_err(|error| invalid(format!("the Secret {name}: {error}")))?;
            key.current().map_err(|_| invalid(format!("the Secret {name} has no entry `{CURRENT}`")))?;
        }
        versions += &format!("{} ", secret.resource_version().unwrap_or_default());
    }
    if let Some(name) = &store.spec.ca_config_map {
        let config = Api::<ConfigMap>::namespaced(context.client.clone(), namespace).get_opt(name).await;
        let config = config.map_err(Obstacle::of(Reason::MoverNotReady))?.ok_or_else(|| missing("ConfigMap", name))?;
        if !config.data.as_ref().is_some_and(|data| data.contains_key("ca.crt")) {
            return Err(invalid(format!("the ConfigMap {name} has no entry `ca.crt`")));
        }
        versions += &config.resource_version().unwrap_or_default();
    }
    Ok(versions)
}

async fn certify(context: &Context, store: &BackupStore, layout: &Layout, holder: &str) -> Result<(), Obstacle> {
    let read = async |name: String| {
        let files = files::read_secret(context, &layout.namespace, &name).await;
        files.map(Option::unwrap_or_default).map_err(Obstacle::of(Reason::MoverNotReady))
    };
    let authority = read(layout.authority()).await?;
    let stored = read(workload::name(store)).await?;
    let days = context
        .cluster(&layout.cluster_ref())
        .map_or(1, |cluster| cluster.spec.security.certificate_days.unsigned_abs());
    let issued = certificates::of_mover(&authority, &stored, holder, days, SystemTime::now());
    let issued = issued.map_err(Obstacle::of(Reason::MoverNotReady))?;
    let data: BTreeMap<String, ByteString> =
        issued.into_iter().map(|(file, text)| (file, ByteString(text.into()))).collect();
    let secret = workload::owned(store, layout, "v1", "Secret").with("data", json!(data));
    apply::apply(context, &secret).await.map_err(Obstacle::of(Reason::MoverNotReady))
}

fn not_running(layout: &Layout, deployment: &str, pod: Option<&Pod>, refusal: Option<String>) -> Obstacle {
    let status = pod.and_then(|pod| pod.status.as_ref());
    let container = status.and_then(|status| status.container_statuses.as_ref()?.first());
    let ended = container.and_then(|container| container.last_state.as_ref()?.terminated.as_ref()?.message.clone());
    let waits = container.and_then(|container| container.state.as_ref()?.waiting.as_ref()?.reason.clone());
    let unscheduled =
        status.and_then(|status| status.conditions.as_ref()?.iter().find_map(|condition| condition.message.clone()));
    let last_line = ended.and_then(|log| log.lines().last().map(str::to_owned));
    let why = last_line.or(waits).or(unscheduled).or(refusal).map(|why| format!(": {why}")).unwrap_or_default();
    Obstacle::new(
        Reason::MoverNotReady,
        format!("the pod of the Deployment {}/{deployment} does not run{why}", layout.namespace),
    )
}

/// Why the Deployment has no pod, such as a refusal by a policy of the namespace.
async fn replica_failure(context: &Context, namespace: &str, name: &str) -> Option<String> {
    let deployment = Api::<Deployment>::namespaced(context.client.clone(), namespace).get_opt(name).await.ok()??;
    deployment
        .status?
        .conditions?
        .into_iter()
        .find(|condition| condition.type_.as_deref() == Some("ReplicaFailure"))?
        .message
}

#[cfg(test)]
mod tests {
    use holdfast_testkit_kubernetes::api_server::ApiServer;

    use super::*;
    use crate::cluster::build::tests::settings;
    use crate::cluster::subscription;
    use crate::cluster::validate::tests::three;

    #[tokio::test]
    async fn a_mover_whose_pod_is_not_admitted_is_reported_with_the_refusal() {
        let (api, layout) = (ApiServer::default(), three().layout);
        let metadata = json!({ "name": "mover", "namespace": layout.namespace });
        let spec = json!({ "selector": {}, "template": { "spec": { "containers": [] } } });
        let refused = json!({ "type": "ReplicaFailure", "status": "True", "message": "the user is not allowed" });
        api.put("deployments", json!({ "metadata": metadata, "spec": spec, "status": { "conditions": [refused] } }));
        let context = Context::new(api.client(), settings(), subscription::channel().0);
        let refusal = replica_failure(&context, &layout.namespace, "mover").await;
        let message = not_running(&layout, "mover", None, refusal).message;
        assert!(message.ends_with("does not run: the user is not allowed"), "{message}");
    }
}
