//! [`Record`]: what a migration has to remember.
//!
//! It is an annotation of the source's PersistentVolume. That object outlives the claim, and the users of the namespace
//! cannot change it.

use anyhow::{Context as _, Result, ensure};
use k8s_openapi::api::core::v1::{
    LocalObjectReference, PersistentVolume, PersistentVolumeClaim, SELinuxOptions, Toleration,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use kube::ResourceExt as _;
use serde::{Deserialize, Serialize};

use super::decision::Phase;

/// The annotation with the record. As a label, it marks the source and the pods that copy.
pub const MIGRATION: &str = "holdfast.dev/migration";
/// The label of a source after its migration, and the annotation that wakes a controller.
pub const MIGRATED: &str = "holdfast.dev/migrated";
pub const VERSION: u32 = 1;

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Record {
    pub version: u32,
    pub phase: Phase,
    /// As it is created again for the source.
    pub claim: PersistentVolumeClaim,
    pub source_policy: String,
    pub class: String,
    pub size: Quantity,
    pub image: String,
    pub application: Application,
    /// From the phase `Switching` on.
    pub target: Option<Target>,
    /// Those whose pods were stopped, until they are woken.
    pub controllers: Vec<Controller>,
}

/// What the copy needs to know about the pod that had the claim at the beginning.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Application {
    pub was_ready: bool,
    pub node: Option<String>,
    pub tolerations: Option<Vec<Toleration>>,
    pub image_pull_secrets: Option<Vec<LocalObjectReference>>,
    /// With others, the kubelet would relabel the source, and lock the application out.
    pub se_linux_options: Option<SELinuxOptions>,
    /// Its `fsGroup`, if it has the policy `OnRootMismatch`.
    pub root_group: Option<i64>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Target {
    pub volume: String,
    pub policy: String,
}

/// An object of the API group `apps`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Controller {
    pub kind: String,
    pub name: String,
}

impl Record {
    pub fn of(source: &PersistentVolume) -> Result<Option<Record>> {
        let Some(text) = source.annotations().get(MIGRATION) else { return Ok(None) };
        let name = source.name_any();
        let record: Record = serde_json::from_str(text)
            .with_context(|| format!("the annotation {MIGRATION} of the PersistentVolume {name} is invalid"))?;
        ensure!(record.version == VERSION, "another version has begun the migration of {name}; continue with that one");
        Ok(Some(record))
    }

    pub fn namespace(&self) -> &str {
        self.claim.metadata.namespace.as_deref().unwrap_or_default()
    }

    pub fn claim_name(&self) -> &str {
        self.claim.metadata.name.as_deref().unwrap_or_default()
    }

    /// The command that continues this migration.
    pub fn command(&self) -> String {
        format!("kubectl holdfast migrate pvc {}/{} --to {}", self.namespace(), self.claim_name(), self.class)
    }
}
