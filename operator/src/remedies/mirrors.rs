//! Mirrors that are behind, and what Kubernetes adds to their members.

use std::fs;

use holdfast_reasons::{Place, Reason};
use holdfast_testkit_cluster::wait_for;
use serde_json::{Value, json};

use super::claims::{SMALL_DISKS, STORE, STORE_CLAIM};
use super::world::{World, has_reason};

const MIRROR: &str = "volumemirrors/data";

/// They have one store.
fn start_sites(options: &str) -> [World; 2] {
    let [primary, standby] = [(); 2].map(|()| World::start(1, options));
    let key = primary.create_store();
    fs::create_dir_all(standby.store_directory().parent().unwrap()).unwrap();
    std::os::unix::fs::symlink(primary.store_directory(), standby.store_directory()).unwrap();
    standby.open_store(&key);
    [primary, standby]
}

fn create_mirror(site: &World, role: &str, labels: &Value) {
    let selector = json!({ "matchLabels": labels });
    site.apply_spec(
        MIRROR,
        json!({ "store": "store", "role": role, "selector": selector, "interval": "10s", "consistency": "None" }),
    );
}

fn begin(sites: [&World; 2], labels: &Value) {
    for (site, role) in sites.into_iter().zip(["Primary", "Standby"]) {
        create_mirror(site, role, labels);
        site.wait_healthy(MIRROR);
    }
}

fn hand_over(from: &World, to: &World) {
    from.apply_spec(MIRROR, json!({ "role": "Standby" }));
    to.apply_spec(MIRROR, json!({ "role": "Primary" }));
    to.wait_healthy(MIRROR);
}

#[test]
fn a_mirror_catches_up_when_the_mover_of_its_primary_runs_again() {
    let [primary, standby] = &start_sites(SMALL_DISKS);
    primary.create_claim("data");
    begin([primary, standby], &json!({ "app": "data" }));

    primary.delete(STORE_CLAIM);
    primary.restart_mover();
    primary.wait(MIRROR, "names its store", |mirror| has_reason(mirror, Reason::StoreNotReady));
    primary.write("data", 2);
    standby.advice_for(Reason::MirrorBehind, Place::Mirror("Degraded"), MIRROR, "Ready here and at the other site");
    primary.advice_for(Reason::MirrorBehind, Place::Mirror("Degraded"), MIRROR, "the condition Ready says why");
    primary.wait(STORE, "names the claim", |store| store["status"].to_string().contains("not found"));
    primary.advice_for(Reason::MoverNotReady, Place::Store("Reconciling"), STORE, "check the pod");
    primary.apply_spec(STORE_CLAIM, json!({}));
    primary.wait_healthy(STORE);
    primary.wait_healthy(MIRROR);
    standby.wait_healthy(MIRROR);

    hand_over(primary, standby);
    standby.assert_content("data", 2);
}

#[test]
fn a_standby_gets_the_annotations_and_the_mode_of_its_claims_and_no_ephemeral_ones() {
    const CLAIM: &str = "persistentvolumeclaims/data";
    let [primary, standby] = &start_sites(SMALL_DISKS);
    primary.create_claim("data");
    let annotations = json!({ "meta.helm.sh/release-name": "shop", "pv.kubernetes.io/bind-completed": "yes" });
    primary.apply(CLAIM, json!({ "metadata": { "annotations": annotations } }));
    primary.create_claim("scratch");
    let pod = json!({ "apiVersion": "v1", "kind": "Pod", "name": "db", "uid": "1", "controller": true });
    primary.apply(
        "persistentvolumeclaims/scratch",
        json!({ "metadata": { "labels": { "app": "data" }, "ownerReferences": [pod] } }),
    );
    begin([primary, standby], &json!({ "app": "data" }));
    assert_eq!(standby.get(MIRROR)["status"]["claims"], json!(["data"]));
    let copied = standby.get(CLAIM)["metadata"]["annotations"].take();
    assert!(
        copied["meta.helm.sh/release-name"] == "shop" && copied["pv.kubernetes.io/bind-completed"].is_null(),
        "{copied}"
    );

    standby.apply_spec(CLAIM, json!({ "volumeMode": "Filesystem" }));
    standby.advice_for(
        Reason::StandbyUnfit,
        Place::Mirror("Stalled"),
        MIRROR,
        "delete it, and the mirror creates it again",
    );
    standby.api.delete("persistentvolumeclaims", "storage/data");
    standby.wait_healthy(MIRROR);
    hand_over(primary, standby);
    standby.assert_content("data", 1);
}

#[test]
fn a_bucket_outlives_the_claim_that_is_deleted_at_a_standby() {
    let site = &World::start(1, "--serve s3");
    site.create_store();
    site.apply_spec("s3stores/shop", json!({ "size": "64Mi" }));
    site.apply_spec(
        "bucketclaims/photos",
        json!({ "store": "shop", "bucketName": "photos", "deletionPolicy": "Delete" }),
    );
    site.wait_healthy("bucketclaims/photos");
    for role in ["Primary", "Standby"] {
        create_mirror(site, role, &json!({ "holdfast.dev/s3-store": "shop" }));
        let has_role = |mirror: &Value| mirror["status"]["role"] == role && mirror["status"]["pointTime"].is_string();
        site.wait(MIRROR, "has its role", has_role);
    }
    site.delete("bucketclaims/photos");
    site.apply_spec(MIRROR, json!({ "role": "Primary" }));
    let buckets = wait_for("the store is served", || site.cluster.run(&["s3", "bucket", "list", "shop"])).unwrap();
    assert!(buckets.contains("photos"), "{buckets}");
}
