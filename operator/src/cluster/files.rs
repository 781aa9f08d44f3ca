//! Reads and writes Secrets and ConfigMaps as named texts.

use std::collections::BTreeMap;

use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::{ConfigMap, Secret};
use kube::api::{Api, Patch, PostParams};
use serde_json::json;

use super::certificates::Files;
use super::layout::Layout;
use crate::apply;
use crate::context::Context;
use crate::object::{Object, labels};

/// Reads a Secret. `None`: it does not exist. Entries that are not UTF-8 are left out.
///
/// # Errors
/// The API server refused the request.
pub async fn read_secret(context: &Context, namespace: &str, name: &str) -> Result<Option<Files>, kube::Error> {
    let secret = Api::<Secret>::namespaced(context.client.clone(), namespace).get_opt(name).await?;
    Ok(secret.map(|secret| {
        let data = secret.data.unwrap_or_default().into_iter();
        data.filter_map(|(file, ByteString(bytes))| Some((file, String::from_utf8(bytes).ok()?))).collect()
    }))
}

/// # Errors
/// The API server refused the request.
pub async fn read_config(context: &Context, namespace: &str, name: &str) -> Result<Option<Files>, kube::Error> {
    let config = Api::<ConfigMap>::namespaced(context.client.clone(), namespace).get_opt(name).await?;
    Ok(config.map(|config| config.data.unwrap_or_default()))
}

/// Creates the Secret. If it exists, it is not changed, and the error is a conflict.
///
/// # Errors
/// The API server refused the request.
pub async fn create_secret(context: &Context, layout: &Layout, name: &str, files: &Files) -> Result<(), kube::Error> {
    let secret: Secret = typed(&secret(layout, name, files));
    Api::<Secret>::namespaced(context.client.clone(), &layout.namespace)
        .create(&PostParams::default(), &secret)
        .await?;
    Ok(())
}

/// Applies the complete Secret: files that are not given are removed.
///
/// # Errors
/// The API server refused the request.
pub async fn apply_secret(context: &Context, layout: &Layout, name: &str, files: &Files) -> Result<(), kube::Error> {
    let secrets: Api<Secret> = Api::namespaced(context.client.clone(), &layout.namespace);
    secrets.patch(name, &apply::params(), &Patch::Apply(secret(layout, name, files).dynamic())).await?;
    Ok(())
}

/// Creates the ConfigMap with the bootstrap record. It is kept when the StorageCluster is deleted, as the disks are.
///
/// # Errors
/// The API server refused the request; a conflict if the ConfigMap exists.
pub async fn create_record(context: &Context, layout: &Layout, files: &Files) -> Result<(), kube::Error> {
    let config: ConfigMap = typed(&record(layout, files));
    let configs: Api<ConfigMap> = Api::namespaced(context.client.clone(), &layout.namespace);
    configs.create(&PostParams::default(), &config).await?;
    Ok(())
}

/// # Errors
/// The API server refused the request.
pub async fn apply_record(context: &Context, layout: &Layout, files: &Files) -> Result<(), kube::Error> {
    let configs: Api<ConfigMap> = Api::namespaced(context.client.clone(), &layout.namespace);
    configs.patch(&layout.bootstrap_record(), &apply::params(), &Patch::Apply(record(layout, files).dynamic())).await?;
    Ok(())
}

fn secret(layout: &Layout, name: &str, files: &Files) -> Object {
    let data: BTreeMap<&String, ByteString> =
        files.iter().map(|(file, text)| (file, ByteString(text.clone().into_bytes()))).collect();
    Object::namespaced(layout, None, "v1", "Secret", name, "certificates")
        .with("type", json!("Opaque"))
        .with("data", json!(data))
}

fn record(layout: &Layout, files: &Files) -> Object {
    let mut object = Object::namespaced(layout, None, "v1", "ConfigMap", &layout.bootstrap_record(), "founding");
    object.0["metadata"]["labels"] = labels(layout, "founding");
    object.with("data", json!(files))
}

fn typed<T: serde::de::DeserializeOwned>(object: &Object) -> T {
    serde_json::from_value(object.0.clone()).expect("the object is one of its kind")
}
