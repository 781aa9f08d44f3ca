//! A creation that fails advises a deletion only of what has never held data.

use anyhow::Result;

use super::{STORE, start};
use crate::harness::wait_for;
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
