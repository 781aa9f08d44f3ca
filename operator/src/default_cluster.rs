//! The StorageCluster that the chart requests: created once if it does not exist, and never changed afterwards.
//!
//! The chart cannot create it: during the first installation its CRD does not exist yet.

use std::path::Path;
use std::time::Duration;

use anyhow::Context as _;
use holdfast_crds::StorageCluster;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::ResourceExt as _;
use kube::api::{Api, Patch, PatchParams, PostParams};
use serde_json::json;

use crate::apply;
use crate::context::Context;

/// The object of the chart with the file. It lasts as long as the release.
const CONFIG_MAP: &str = "holdfast-default-cluster";
/// Its annotation with the name of the StorageCluster that was created.
const CREATED: &str = "holdfast.dev/created";
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// Creates it as soon as the API server accepts it. Returns immediately if no StorageCluster was requested.
pub async fn make(context: &Context) {
    let path = &context.settings.default_cluster;
    let cluster = match read(path).await {
        Ok(None) => return,
        Ok(Some(cluster)) => cluster,
        Err(error) => {
            return tracing::error!(path = %path.display(), "cannot read the default StorageCluster: {error:#}");
        }
    };
    let namespace = cluster.namespace().unwrap_or_default();
    let name = cluster.name_any();
    while let Err(error) = create_once(context, &cluster).await {
        tracing::warn!(namespace, name, %error, "failed to create the default StorageCluster, retrying");
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

/// A StorageCluster that was deleted on purpose must not come back, and format what its rules select.
async fn create_once(context: &Context, cluster: &StorageCluster) -> Result<(), kube::Error> {
    let (namespace, name) = (cluster.namespace().unwrap_or_default(), cluster.name_any());
    let configs: Api<ConfigMap> = Api::namespaced(context.client.clone(), &namespace);
    if configs.get_opt(CONFIG_MAP).await?.is_some_and(|config| config.annotations().get(CREATED) == Some(&name)) {
        return Ok(());
    }
    let clusters: Api<StorageCluster> = Api::namespaced(context.client.clone(), &namespace);
    match clusters.create(&PostParams::default(), cluster).await {
        Ok(_) => tracing::info!(namespace, name, "created the default StorageCluster"),
        Err(error) if apply::is_conflict(&error) => {}
        Err(error) => return Err(error),
    }
    let note = Patch::Merge(json!({ "metadata": { "annotations": { CREATED: name } } }));
    apply::ignore_missing(configs.patch(CONFIG_MAP, &PatchParams::default(), &note).await.map(drop))
}

async fn read(path: &Path) -> anyhow::Result<Option<StorageCluster>> {
    let text = match tokio::fs::read_to_string(path).await {
        Ok(text) => text,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error.into()),
    };
    let cluster: StorageCluster = serde_saphyr::from_str(&text).context("it is not a valid StorageCluster")?;
    anyhow::ensure!(cluster.namespace().is_some() && cluster.metadata.name.is_some(), "it has no namespace or name");
    Ok(Some(cluster))
}
