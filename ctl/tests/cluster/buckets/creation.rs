//! Creates and grows the volumes of a store. A failure advises a deletion only of what has never held data.

use anyhow::Result;

use super::{STORE, check, start};
use crate::harness::{Cluster, wait_for};
use crate::refusals::{refused, refused_without_deletion};

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn the_advice_after_a_failed_creation_works_and_keeps_every_object() -> Result<()> {
    let (cluster, client) = start(&["--size", "64Mi"], &[]).await?;
    client.put("data/kept", "content").await?;
    cluster.must(&["s3", "snapshot", STORE, "monday"]);
    let create = |store, option| cluster.run(&["s3", "create", store, "--size", "64Mi", option]);
    for option in ["--replicas=2", "--index-replicas=2", "--from-snapshot=test@monday"] {
        refused_without_deletion(&create(STORE, option), "a store test exists already");
    }
    refused_without_deletion(&create(STORE, "--domain=no name"), "`holdfast s3 set test`");
    cluster.must(&["s3", "set", STORE, "--domain=s3.test"]);

    // Three storage nodes cannot have four replicas. The index is created last.
    refused_without_deletion(&create("half", "--replicas=4"), "cannot create all volumes");
    refused(&create("half", "--index-replicas=4"), "`holdfast s3 delete half --force`");
    cluster.must(&["s3", "delete", "half", "--force"]);
    wait_for("its volumes are gone", || (!cluster.must(&["volume", "list"]).contains("half-s3")).then_some(()));

    assert_eq!(client.get("data/kept").await?, "content");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_store_grows_over_all_disks_and_a_full_index_grows_as_advised() -> Result<()> {
    let cluster = Cluster::start_with_disks("1GiB", &["--serve", "s3", "--disks", "4"], &[]);
    cluster.must(&["s3", "create", STORE, "--size", "64Mi"]);
    cluster.must(&["s3", "key", "create", STORE, "owner", "--create-buckets"]);
    let (client, _) = cluster.s3_store(STORE, "owner");
    client.put("data", "").await?;
    let note = "a".repeat(8000);
    let put = async |number: u32| client.send(&format!("PUT /data/{number}"), &[("x-amz-meta-a", &note)], "").await;
    for hundred in 0..11 {
        futures::future::try_join_all((0..100).map(|number| put(100 * hundred + number))).await?;
    }
    assert!(put(2000).await?.values("Message").concat().contains("--index-size"));
    cluster.must(&["s3", "set", STORE, "--index-size", "16Mi"]);
    put(2000).await?.success()?;

    refused(&cluster.run(&["s3", "set", STORE, "--size", "4Gi"]), "have room for a store of");
    cluster.must(&["s3", "set", STORE, "--size", "2Gi"]);
    client.put("data/long", vec![7; 24 << 20]).await?;
    assert_eq!(check(&cluster, STORE)["segments"], 516);
    Ok(())
}
