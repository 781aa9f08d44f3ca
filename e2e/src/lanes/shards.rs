//! A StorageCluster whose disks have two shards each. Storage nodes are killed while pods write to volumes on both.

use anyhow::{Result, ensure};
use holdfast_crds::{StorageCluster, StorageDisk};
use holdfast_e2e::command::kubectl;
use kube::api::{ListParams, PostParams};

use crate::environment::{Environment, STEP_TIMEOUT};
use crate::lanes::faults;
use crate::objects::{self, CLUSTER, Mode, SYSTEM};
use crate::wait::{Seen, until};

const CLAIMS: [&str; 2] = ["shards-a", "shards-b"];
const FURTHER: u64 = 100;

pub async fn run(environment: &Environment<'_>) -> Result<()> {
    environment.delete_cluster().await?;
    let mut cluster = objects::storage_cluster(3, "4Gi")?;
    cluster.spec.storage.shards = Some(2);
    environment.system::<StorageCluster>().create(&PostParams::default(), &cluster).await?;
    environment.cluster_ready().await?;
    // No shard has room for two of them.
    for claim in CLAIMS {
        environment.create_claim(claim, Mode::Block, "1Gi").await?;
        environment.start_writer(claim, Mode::Block, None).await?;
        environment.written(claim, FURTHER).await?;
    }
    until("each of six StorageDisks has one replica", STEP_TIMEOUT, async || {
        let disks = environment.system::<StorageDisk>().list(&ListParams::default()).await?;
        let replicas: Vec<_> = disks.into_iter().map(|disk| disk.status?.replicas).collect();
        Ok(if replicas == [Some(1); 6] { Seen::Done(()) } else { Seen::Not(format!("{replicas:?}")) })
    })
    .await?;
    print!("{}", kubectl(&["get", "storagedisks", "--namespace", SYSTEM]).await?);

    for number in 0..3 {
        faults::kill_storage_node_named(environment, &format!("{CLUSTER}-main-{number}")).await?;
        for claim in CLAIMS {
            environment.written(claim, FURTHER).await?;
            environment.whole(claim).await?;
        }
    }
    for claim in CLAIMS {
        let replicas = environment.replica_locations(claim).await?;
        ensure!(replicas.distinct_hosts() == 3, "{claim}: {replicas:?}");
        // A new writer verifies every block.
        environment.stop_writer(claim).await?;
        environment.start_writer(claim, Mode::Block, None).await?;
        ensure!(environment.written(claim, FURTHER).await?.starts() == 2, "{claim} was not verified");
        environment.stop_writer(claim).await?;
        environment.progress(claim).await?.check()?;
    }
    environment.delete_claims(&CLAIMS).await?;
    environment.delete_cluster().await?;
    environment.install(&environment.run.image).await
}
