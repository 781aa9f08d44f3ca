//! Claims, and the writers that use their volumes.

use anyhow::Result;
use holdfast_crds::StorageDisk;
use holdfast_e2e::command::on_node;
use holdfast_e2e::progress::Progress;
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use kube::api::{DeleteParams, ListParams, PostParams};
use kube::{Api, ResourceExt as _};
use serde_json::Value;

use super::{Environment, STEP_TIMEOUT, conditions};
use crate::objects::{self, LOGS, Mode};
use crate::wait::{Seen, until};

impl Environment<'_> {
    pub async fn create_claim(&self, name: &str, mode: Mode, size: &str) -> Result<()> {
        self.create_claim_of(name, mode, size, None).await
    }

    /// Creates a claim with the content of `dataSource`.
    pub async fn create_claim_of(&self, name: &str, mode: Mode, size: &str, source: Option<&Value>) -> Result<()> {
        self.create(&objects::claim(name, mode, size, source)?).await
    }

    pub async fn create(&self, claim: &PersistentVolumeClaim) -> Result<()> {
        self.forget_progress(&[&claim.name_any()]).await?;
        let claims: Api<PersistentVolumeClaim> = self.work();
        claims.create(&PostParams::default(), claim).await?;
        Ok(())
    }

    /// Starts a writer on a claim and waits until its pod runs. Returns its Kubernetes node.
    pub async fn start_writer(&self, claim: &str, mode: Mode, node: Option<&str>) -> Result<String> {
        let sets: Api<StatefulSet> = self.work();
        let set = objects::writer(claim, mode, &self.run.tests_image, node)?;
        sets.create(&PostParams::default(), &set).await?;
        self.writer_runs(claim).await
    }

    /// Waits until the pod of the writer runs, and returns its Kubernetes node.
    pub async fn writer_runs(&self, claim: &str) -> Result<String> {
        let pods: Api<Pod> = self.work();
        until(&format!("the writer of {claim} runs"), STEP_TIMEOUT, async || {
            let Some(pod) = pods.get_opt(&format!("{claim}-0")).await? else { return Ok(Seen::Not("no pod".into())) };
            let status = pod.status.unwrap_or_default();
            let phase = status.phase.unwrap_or_default();
            let running = phase == "Running" && pod.metadata.deletion_timestamp.is_none();
            match pod.spec.and_then(|spec| spec.node_name) {
                Some(node) if running => Ok(Seen::Done(node)),
                node => Ok(Seen::Not(format!("{phase} on {node:?}"))),
            }
        })
        .await
    }

    /// Creates a claim, starts a writer on it, and waits for `further` writes.
    pub async fn begin_writing(&self, claim: &str, further: u64) -> Result<()> {
        self.create_claim(claim, Mode::Ext4, "1Gi").await?;
        self.start_writer(claim, Mode::Ext4, None).await?;
        self.written(claim, further).await.map(drop)
    }

    /// Stops the writer, checks that it found no error, and deletes the claim.
    pub async fn end_writing(&self, claim: &str) -> Result<()> {
        self.stop_writer(claim).await?;
        self.progress(claim).await?.check()?;
        self.delete_claims(&[claim]).await
    }

    /// Stops a writer and waits for its end.
    pub async fn stop_writer(&self, claim: &str) -> Result<()> {
        let sets: Api<StatefulSet> = self.work();
        sets.delete(claim, &DeleteParams::foreground()).await?;
        let pods: Api<Pod> = self.work();
        until(&format!("the writer of {claim} has stopped"), STEP_TIMEOUT, async || {
            Ok(match (sets.get_opt(claim).await?, pods.get_opt(&format!("{claim}-0")).await?) {
                (None, None) => Seen::Done(()),
                (_, pod) => {
                    Seen::Not(format!("pod {:?}", pod.and_then(|pod| pod.status).and_then(|status| status.phase)))
                }
            })
        })
        .await
    }

    /// Returns the reports of all writers of a claim, from all nodes.
    pub async fn progress(&self, claim: &str) -> Result<Progress> {
        let mut logs = String::new();
        for node in self.workers().await? {
            logs.push_str(&on_node(&node, &format!("cat {LOGS}/{claim}.log 2>/dev/null || true")).await?);
        }
        Ok(Progress::parse(&logs))
    }

    /// Waits until `further` more writes of a claim's writer are acknowledged, and checks all reports.
    pub async fn written(&self, claim: &str, further: u64) -> Result<Progress> {
        let before = self.progress(claim).await?.acknowledged();
        until(&format!("the writer of {claim} continues"), STEP_TIMEOUT, async || {
            let progress = self.progress(claim).await?;
            let now = progress.acknowledged();
            // A writer that has failed does not continue.
            if progress.check().is_err() || now >= before + further {
                return Ok(Seen::Done(()));
            }
            Ok(Seen::Not(format!("{} of {further} further writes", now - before)))
        })
        .await?;
        let progress = self.progress(claim).await?;
        progress.check()?;
        Ok(progress)
    }

    /// Deletes the logs of the claims' writers. Otherwise, logs of an interrupted run would be read as those of this
    /// run.
    pub async fn forget_progress(&self, claims: &[&str]) -> Result<()> {
        let logs: Vec<String> = claims.iter().map(|claim| format!("{LOGS}/{claim}.log")).collect();
        self.on_workers(&format!("rm -f {}", logs.join(" "))).await
    }

    /// Deletes claims and waits until nothing of their volumes is left: no object, no replica, no device, no mount.
    pub async fn delete_claims(&self, claims: &[&str]) -> Result<()> {
        let api: Api<PersistentVolumeClaim> = self.work();
        let mut volumes = Vec::new();
        for claim in claims {
            volumes.push(self.volume_of(claim).await?);
            api.delete(claim, &DeleteParams::default()).await?;
        }
        until("the Volumes are deleted", STEP_TIMEOUT, async || {
            for volume in &volumes {
                if let Some(volume) = self.volumes().get_opt(&volume.name_any()).await? {
                    return Ok(Seen::Not(conditions(volume.status.map(|status| status.conditions))));
                }
            }
            Ok(Seen::Done(()))
        })
        .await?;
        self.forget_progress(claims).await?;
        if self.is_beside_others { Ok(()) } else { self.no_volume_is_left().await }
    }

    /// Waits until there is no object, replica, device or mount of any volume.
    pub async fn no_volume_is_left(&self) -> Result<()> {
        let disks: Api<StorageDisk> = self.system();
        until("the disks have no replicas", STEP_TIMEOUT, async || {
            for disk in disks.list(&ListParams::default()).await? {
                let replicas = disk.status.as_ref().and_then(|status| status.replicas);
                if replicas != Some(0) {
                    return Ok(Seen::Not(format!("{} has {replicas:?}", disk.name_any())));
                }
            }
            Ok(Seen::Done(()))
        })
        .await?;
        self.no_leftovers().await
    }
}
