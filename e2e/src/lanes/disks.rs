//! A StorageCluster on devices, of which one storage node gets several. Devices are added, grown, removed and replaced
//! while pods write. No request may fail, and the replicas of a volume must stay on different nodes.
//!
//! The devices are loop devices. All nodes of the kind cluster see them, so rules select links that only one node has.

use anyhow::{Context, Result, ensure};
use holdfast_crds::{StorageCluster, StorageDisk, StorageDiskStatus, quantity};
use holdfast_e2e::command::{kubectl, on_node};
use holdfast_e2e::progress::now_ms;
use k8s_openapi::api::core::v1::PersistentVolume;
use kube::api::{ListParams, PostParams};
use kube::{Api, ResourceExt as _};
use serde_json::json;

use crate::environment::{Environment, STEP_TIMEOUT};
use crate::lanes::{Cases, shards};
use crate::objects::{self, CLUSTER, Mode, SYSTEM};
use crate::wait::{Seen, until};

const LINKS: &str = "/dev/holdfast-e2e-disks";
const FILES: &str = "/var/lib/holdfast-e2e-disks";
const CLAIMS: [&str; 3] = ["disks-a", "disks-b", "disks-c"];
/// The name of a device, and of the local PersistentVolume that stands for it.
const RESERVED: &str = "reserved";
const FURTHER: u64 = 100;

/// The Kubernetes node whose devices change.
struct Host<'a> {
    environment: &'a Environment<'a>,
    node: String,
}

pub async fn run(cases: &Cases<'_>) {
    let mut host = Host { environment: cases.environment, node: String::new() };
    let _ = cases.case("disks with shards", async || shards::run(host.environment).await).await
        && cases.case("disks begin", async || host.begin().await).await
        && cases.case("disks added", async || host.written(Host::added).await).await
        && cases.case("disks grown", async || host.written(Host::grown).await).await
        && cases.case("disks removed", async || host.written(Host::removed).await).await
        && cases.case("disks used again", async || host.written(Host::used_again).await).await
        && cases.case("disks replaced", async || host.written(Host::replaced).await).await
        && cases.case("disks end", async || host.end().await).await;
}

/// A script that attaches a device with this name.
fn attach(name: &str, size: &str) -> String {
    format!("truncate -s {size} {FILES}/{name} && ln -s $(losetup --find --show {FILES}/{name}) {LINKS}/{name}")
}

fn is_active(disk: &StorageDiskStatus) -> bool {
    disk.state.as_deref() == Some("Active") && has_reason(disk, "Active")
}

fn has_reason(disk: &StorageDiskStatus, reason: &str) -> bool {
    disk.conditions.iter().any(|condition| condition.type_ == "Ready" && condition.reason == reason)
}

impl Host<'_> {
    /// Replaces the StorageCluster by one with a single device on each node.
    async fn begin(&mut self) -> Result<()> {
        let environment = self.environment;
        environment.delete_cluster().await?;
        environment.on_workers(&format!("mkdir {LINKS} {FILES} && {}", attach("first", "2G"))).await?;
        let mut cluster = objects::storage_cluster(3, "1Gi")?;
        cluster.spec.storage = serde_json::from_value(json!({"devices": [{"path": format!("{LINKS}/first")}]}))?;
        environment.system::<StorageCluster>().create(&PostParams::default(), &cluster).await?;
        environment.cluster_ready().await?;
        self.write(CLAIMS[0]).await?;
        let replicas = environment.replica_locations(CLAIMS[0]).await?;
        self.node = replicas.hosts.into_values().next().context("the volume has no replica")?;
        Ok(())
    }

    /// A rule is appended. It selects a device of twice the size, which gets twice the replicas, one with data, and one
    /// that a PersistentVolume stands for.
    async fn added(&self) -> Result<()> {
        let script = format!("echo precious >{FILES}/used && {} && {}", attach("used", "2G"), attach("second", "4G"));
        on_node(&self.node, &format!("{script} && {}", attach(RESERVED, "2G"))).await?;
        self.reserve().await?;
        let devices =
            json!([{"path": format!("{LINKS}/first")}, {"pathPattern": format!("{LINKS}/*"), "minSize": "1Gi"}]);
        self.environment.patch_cluster(json!({"storage": {"devices": devices}})).await?;
        self.until("second", "is used", is_active).await?;
        self.until("used", "is refused", |disk| has_reason(disk, "ForeignDisk")).await?;
        self.until(RESERVED, "is left alone", |disk| has_reason(disk, "DeviceUnusable")).await?;
        self.environment.cluster_ready().await?;
        for claim in &CLAIMS[1..] {
            self.write(claim).await?;
        }
        self.until("second", "has two of three replicas", |disk| disk.replicas == Some(2)).await?;
        self.print().await
    }

    async fn reserve(&self) -> Result<()> {
        let on_node = json!({"key": "kubernetes.io/hostname", "operator": "In", "values": [self.node]});
        let spec = json!({
            "capacity": {"storage": "2Gi"}, "accessModes": ["ReadWriteOnce"], "volumeMode": "Block",
            "storageClassName": RESERVED, "local": {"path": format!("{LINKS}/{RESERVED}")},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [on_node]}]}},
        });
        let volume = serde_json::from_value(json!({"metadata": {"name": RESERVED}, "spec": spec}))?;
        let volumes: Api<PersistentVolume> = Api::all(self.environment.client.clone());
        Ok(volumes.create(&PostParams::default(), &volume).await.map(drop)?)
    }

    async fn grown(&self) -> Result<()> {
        on_node(&self.node, &format!("truncate -s 6G {FILES}/second && losetup --set-capacity {LINKS}/second")).await?;
        let bytes = |disk: &StorageDiskStatus| quantity::bytes(disk.capacity.as_ref()?).ok();
        self.until("second", "has grown", |disk| bytes(disk) > Some(5 << 30)).await.map(drop)
    }

    /// The disk that the storage node began with, and which has its replica of the catalogue.
    async fn removed(&self) -> Result<()> {
        let name = self.until("first", "is used", is_active).await?;
        self.environment.holdfast(&["disk", "remove", &name]).await?;
        self.until("first", "is released", |disk| has_reason(disk, "DiskRetired")).await.map(drop)
    }

    async fn used_again(&self) -> Result<()> {
        // blkdiscard refuses a device that the storage node still has open.
        on_node(&self.node, &format!("blkdiscard {LINKS}/first")).await?;
        self.until("first", "is used", is_active).await.map(drop)
    }

    /// The disk with all replicas of the storage node breaks, and another one is attached.
    async fn replaced(&self) -> Result<()> {
        let breaks = format!("truncate -s 0 {FILES}/second && losetup --set-capacity {LINKS}/second");
        on_node(&self.node, &format!("{breaks} && {}", attach("third", "4G"))).await?;
        self.until("third", "is used", is_active).await?;
        until("the working disks have all replicas", STEP_TIMEOUT, async || {
            let disks = self.disks().await?;
            let working: i64 =
                disks.iter().filter(|(_, disk)| is_active(disk)).filter_map(|(_, disk)| disk.replicas).sum();
            let is_lost = disks.iter().any(|(_, disk)| has_reason(disk, "Lost") && disk.replicas == Some(0));
            Ok(if is_lost && working == 3 { Seen::Done(()) } else { Seen::Not(format!("{disks:?}")) })
        })
        .await?;
        self.print().await
    }

    /// Verifies all data, and restores the usual StorageCluster.
    async fn end(&self) -> Result<()> {
        let environment = self.environment;
        for claim in CLAIMS {
            // A new writer verifies every block, and the volume is led where it runs.
            environment.stop_writer(claim).await?;
            environment.start_writer(claim, Mode::Block, Some(&self.node)).await?;
            ensure!(environment.written(claim, FURTHER).await?.starts() == 2, "{claim} was not verified");
            environment.stop_writer(claim).await?;
        }
        let kept = on_node(&self.node, &format!("head -c 2M {FILES}/used | tr -d '\\0'")).await?;
        ensure!(kept == "precious\n", "the device with data was changed");
        environment.delete_claims(&CLAIMS).await?;
        environment.delete_cluster().await?;
        kubectl(&["delete", "persistentvolume", RESERVED]).await?;
        let records = format!("/var/lib/holdfast/{SYSTEM}.{CLUSTER}/main");
        environment.on_workers(&format!("losetup --detach {LINKS}/* && rm -rf {LINKS} {FILES} {records}")).await?;
        environment.install(&environment.run.image).await
    }

    async fn write(&self, claim: &str) -> Result<()> {
        self.environment.create_claim(claim, Mode::Block, "256Mi").await?;
        self.environment.start_writer(claim, Mode::Block, None).await?;
        self.environment.written(claim, FURTHER).await.map(drop)
    }

    /// Makes a change, and waits until all volumes are whole and written again.
    async fn written(&self, change: impl AsyncFnOnce(&Self) -> Result<()>) -> Result<()> {
        let (environment, from) = (self.environment, now_ms());
        change(self).await?;
        environment.cluster_ready().await?;
        let to = now_ms();
        for claim in CLAIMS {
            environment.whole(claim).await?;
            let replicas = environment.replica_locations(claim).await?;
            ensure!(replicas.distinct_hosts() == 3, "{claim}: {replicas:?}");
            environment.written(claim, FURTHER).await?;
        }
        println!("longest stall {} ms", environment.progress(CLAIMS[0]).await?.span(from, to).gap_ms);
        Ok(())
    }

    /// The StorageDisks of the node, with their names.
    async fn disks(&self) -> Result<Vec<(String, StorageDiskStatus)>> {
        let all = self.environment.system::<StorageDisk>().list(&ListParams::default()).await?;
        let named = all.into_iter().filter_map(|disk| Some((disk.name_any(), disk.status?)));
        Ok(named.filter(|(_, disk)| disk.node.as_ref() == Some(&self.node)).collect())
    }

    /// Waits for a state of the device with this name. Returns the name of its StorageDisk.
    async fn until(&self, device: &str, what: &str, is_done: impl Fn(&StorageDiskStatus) -> bool) -> Result<String> {
        let path = Some(format!("{LINKS}/{device}"));
        until(&format!("the device {device} {what}"), STEP_TIMEOUT, async || {
            Ok(match self.disks().await?.into_iter().find(|(_, disk)| disk.path == path) {
                Some((name, disk)) if is_done(&disk) => Seen::Done(name),
                other => Seen::Not(format!("{other:?}")),
            })
        })
        .await
    }

    async fn print(&self) -> Result<()> {
        print!("{}", kubectl(&["get", "storagedisks", "--namespace", SYSTEM]).await?);
        Ok(())
    }
}
