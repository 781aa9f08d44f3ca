//! The files and the exports of a client.

use std::path::Path;

use anyhow::{Context, Result};
use holdfast_wire_api::v1;
use holdfast_wire_transport::pki;
use serde_json::Value;

use super::server::{served, status};
use crate::client::Cluster;
use crate::service::export;

/// The environment variables for etcdctl, with their values.
pub struct Exports(Vec<(&'static str, String)>);

impl Exports {
    pub fn for_shell(&self) -> String {
        let lines: String = self.0.iter().map(|(variable, value)| export(variable, value)).collect();
        let has_tls = self.0.len() > 1;
        if has_tls { lines } else { lines + "unset ETCDCTL_CACERT ETCDCTL_CERT ETCDCTL_KEY\n" }
    }

    pub fn json(self) -> Value {
        self.0.into_iter().collect()
    }
}

pub async fn write(cluster: &Cluster, name: &str, dir: &Path, user: &str) -> Result<Exports> {
    let (_, status) = status(cluster, name).await?;
    let mut exports = vec![("ETCDCTL_ENDPOINTS", status.urls.join(","))];
    if status.settings.unwrap_or_default().tls() == v1::KeyspaceTls::None {
        return Ok(Exports(exports));
    }
    let (_, files) =
        served(cluster, name, async |volume| cluster.client().issue_credentials(volume, user).await).await?;
    std::fs::create_dir_all(dir).with_context(|| format!("create {}", dir.display()))?;
    for (variable, file, text, mode) in [
        ("ETCDCTL_CACERT", "ca.crt", files.authority, 0o644),
        ("ETCDCTL_CERT", "tls.crt", files.certificate, 0o644),
        ("ETCDCTL_KEY", "tls.key", files.key, 0o600),
    ] {
        let path = dir.canonicalize()?.join(file);
        pki::write(&path, &text, mode)?;
        exports.push((variable, path.to_str().context("--dir: its path is not UTF-8")?.to_owned()));
    }
    Ok(Exports(exports))
}
