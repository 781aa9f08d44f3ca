//! Writes the manifest with which krew installs the plugin for kubectl.

use std::fs;

use anyhow::{Context, Result};

use super::{Release, VERSION, packages};
use crate::architecture::Architecture;

/// krew requires the name of the plugin.
const MANIFEST: &str = "holdfast.yaml";

/// `download_url`: the directory in which users will find the files of the release.
pub fn manifest(release: &Release<'_>, architectures: &[Architecture], download_url: &str) -> Result<()> {
    let mut text = format!(
        "apiVersion: krew.googlecontainertools.github.com/v1alpha2
kind: Plugin
metadata:
  name: holdfast
spec:
  version: v{VERSION}
  shortDescription: Operate Holdfast, and migrate claims to it
  description: |
    Shows and explains the state of a Holdfast storage cluster, checks nodes
    before an installation, and moves claims between storage classes.
  platforms:
"
    );
    for architecture in architectures {
        let archive = packages::archive_name(*architecture);
        let uri = serde_json::to_string(&format!("{}/{archive}", download_url.trim_end_matches('/')))?;
        let digest = release.digest(&release.file(&archive))?;
        let architecture = architecture.name();
        text += &format!(
            r#"    - selector:
        matchLabels: {{ os: linux, arch: {architecture} }}
      uri: {uri}
      sha256: "{digest}"
      files:
        - {{ from: "*/kubectl-holdfast", to: . }}
        - {{ from: "*/holdfast-plugin", to: . }}
        - {{ from: "*/LICENSE", to: . }}
      bin: kubectl-holdfast
"#
        );
    }
    fs::write(release.file(MANIFEST), text).context(MANIFEST)
}
