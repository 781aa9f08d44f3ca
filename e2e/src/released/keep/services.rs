//! Archives one storage node with a share, a keyspace and an S3 store, and the backup store of a mirror. Each index has a
//! checkpoint and a journal behind it, and all processes were killed.

use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use holdfast_testkit_cluster::Cluster;
use holdfast_testkit_stored::{buckets, keyspace, mirror, share};
use serde_json::json;

const LAYOUT: [&str; 5] = ["--nodes=1", "--shards=1", "--disk-size=4Gi", "--sparse", "--no-restart"];
/// An idle index takes a checkpoint within ten seconds. No released program reports that.
const CHECKPOINT_WITHIN: Duration = Duration::from_secs(20);

pub async fn keep(program: &Path, archive: &Path) -> Result<()> {
    let cluster = Cluster::start(program, &[&LAYOUT[..], &["--serve=share,etcd,s3"]].concat())?;
    mirror::fill(&cluster, &Cluster::start(program, &LAYOUT)?)?;
    share::fill(&cluster)?;
    let etcd = keyspace::connect(&cluster)?;
    let s3 = buckets::connect(&cluster)?;
    keyspace::fill(&etcd).await?;
    buckets::fill(&s3).await?;
    tokio::time::sleep(CHECKPOINT_WITHIN).await;
    keyspace::change(&etcd).await?;
    buckets::change(&s3).await?;
    mirror::run(&cluster, cluster.dir(), &["sync"])?;
    let expected = json!({
        "program": cluster.run(&["--version"])?,
        "keyspace": keyspace::read(&cluster, &etcd).await?,
        "buckets": buckets::read(&cluster, &s3).await?,
        "mirror": mirror::read(&cluster)?,
        "share": share::read(&cluster)?,
    });
    cluster.end_processes(libc::SIGKILL)?;
    super::pack(&cluster, &expected, &[mirror::STORE, mirror::STORE_KEY, "mirrors"], archive)
}
