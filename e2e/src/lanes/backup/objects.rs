//! The Kubernetes objects that the cases of the lane create.

use std::io::Write as _;

use anyhow::Result;
use holdfast_e2e::command::kubectl;
use serde_json::{Value, json};

use crate::environment::Environment;
use crate::objects::SYSTEM;
use crate::servers::S3_PORT;

/// The namespace of the servers, which outlasts an installation.
pub const SERVERS: &str = "e2e-servers";

pub async fn apply(objects: &[Value]) -> Result<()> {
    let mut file = tempfile::NamedTempFile::new()?;
    write!(file, "{}", json!({"apiVersion": "v1", "kind": "List", "items": objects}))?;
    // To validate, kubectl downloads the whole schema, which times out on a busy host.
    kubectl(&["apply", "--validate=false", "--filename", &file.path().to_string_lossy()]).await.map(drop)
}

pub async fn new_key(environment: &Environment<'_>) -> Result<String> {
    environment.holdfast(&["backup", "key", "new"]).await
}

pub fn namespace(name: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}})
}

pub fn secret(name: &str, entries: &Value) -> Value {
    json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name, "namespace": SYSTEM}, "stringData": entries})
}

/// A BackupStore with the key in the Secret of its name, and the credentials in the Secret `credentials`.
pub fn store(name: &str, bucket: &str, credentials: &str, limits: &Value) -> Value {
    let s3 = json!({"bucket": bucket, "prefix": "cluster", "endpoint": format!("http://s3.{SERVERS}.svc:{S3_PORT}")});
    json!({"apiVersion": "holdfast.dev/v1alpha1", "kind": "BackupStore", "metadata": {"name": name},
        "spec": {"s3": s3, "keySecret": name, "credentialsSecret": credentials, "limits": limits}})
}
