//! S3 stores that are missing, full or without a volume, and buckets that were deleted.

use anyhow::ensure;
use holdfast_reasons::{Place, Reason};
use holdfast_testkit_cluster::wait_for;
use holdfast_testkit_s3::Client;
use serde_json::json;

use super::claims::content;
use super::kubelet::secret_entries;
use super::world::World;

const STORE: &str = "s3stores/shop";
const CLAIM: &str = "bucketclaims/photos";

/// Starts with a store whose bucket has one object.
fn start() -> World {
    let world = World::start(1, "--serve s3");
    world.apply_spec(CLAIM, json!({ "store": "shop", "bucketName": "photos" }));
    world.advice_for(Reason::WaitingForStore, Place::Bucket("Reconciling"), CLAIM, "no S3Store shop: create it");
    world.apply_spec(STORE, json!({ "size": "64Mi", "plainHttp": true }));
    put(&world, &connect(&world, "shop"), "photos/kept");
    world
}

/// Waits until the store and the claim are healthy.
fn connect(world: &World, store: &str) -> Client {
    world.wait_healthy(&format!("s3stores/{store}"));
    world.wait_healthy(CLAIM);
    let secret = secret_entries(&world.api, "photos-s3");
    let urls = vec![world.url_of(&format!("{store}-s3-0"))];
    Client::new(urls, &secret["AWS_ACCESS_KEY_ID"], &secret["AWS_SECRET_ACCESS_KEY"], "").unwrap()
}

fn put(world: &World, client: &Client, path: &str) {
    wait_for("an upload succeeds", || world.runtime.block_on(client.put(path, content(1)))).unwrap();
}

/// Uploads until that is refused, and returns the paths.
fn fill(world: &World, client: &Client, prefix: &str) -> Vec<String> {
    let mut paths = Vec::new();
    let upload = || {
        let path = format!("/photos/{prefix}-{}", paths.len());
        let code = world.runtime.block_on(client.send(&format!("PUT {path}"), &[], vec![7; 2 << 20]))?.code();
        paths.push(path);
        ensure!(code == "InsufficientStorage", "{code}");
        Ok(())
    };
    wait_for("an upload is refused", upload).unwrap();
    paths
}

fn assert_remedied(world: &World, store: &str) {
    let client = connect(world, store);
    put(world, &client, "photos/new");
    let object = wait_for("a download succeeds", || world.runtime.block_on(client.get("photos/kept"))).unwrap();
    assert!(object == content(1), "the object has other data");
}

#[test]
fn a_full_store_grows_or_loses_objects() {
    let world = &start();
    let client = connect(world, "shop");
    let paths = fill(world, &client, "first");
    world.advice_for(Reason::StoreFull, Place::S3("Stalled"), STORE, "raise `spec.size`");
    world.apply_spec(STORE, json!({ "size": "96Mi" }));
    assert_remedied(world, "shop");

    fill(world, &client, "second");
    world.advice_for(Reason::StoreFull, Place::S3("Stalled"), STORE, "delete objects");
    for path in paths {
        let delete = || world.runtime.block_on(client.send(&format!("DELETE {path}"), &[], ""))?.success();
        wait_for("a deletion succeeds", delete).unwrap();
    }
    assert_remedied(world, "shop");
}

#[test]
fn a_deleted_bucket_is_created_again_and_a_store_without_a_volume_is_restored() {
    let world = &start();
    world.create_store();
    let claims = ["shop-s3-0", "shop-s3-1"];
    for claim in claims {
        let group = json!({ "name": "monday", "claims": claims });
        let spec = json!({ "store": "store", "claim": claim, "consistency": "None", "group": group });
        world.apply_spec(&format!("volumebackups/{claim}"), spec);
    }
    for claim in claims {
        world.wait_healthy(&format!("volumebackups/{claim}"));
    }

    world.run("s3 bucket delete shop photos --force");
    world.advice_for(Reason::BucketLost, Place::Bucket("Stalled"), CLAIM, "delete the claim and create it again");
    let former = world.get(CLAIM);
    world.delete(CLAIM);
    world.create_again(CLAIM, &former);
    world.advice_for(Reason::BucketLost, Place::Bucket("Stalled"), CLAIM, "delete the claim and create it again");
    world.delete(CLAIM);
    world.apply_spec(CLAIM, json!({ "store": "shop", "bucketName": "photos" }));
    put(world, &connect(world, "shop"), "photos/new");

    world.lose_volume("shop-s3-0");
    world.advice_for(Reason::ClaimLost, Place::S3("Stalled"), STORE, "create its BucketClaims again");
    world.apply_spec(
        "s3stores/copy",
        json!({ "size": "64Mi", "plainHttp": true, "source": { "volumeBackups": claims } }),
    );
    world.advice_for(
        Reason::WaitingForStore,
        Place::Bucket("Reconciling"),
        CLAIM,
        "delete one that has lost its index",
    );
    world.delete(STORE);
    world.delete(CLAIM);
    world.apply_spec(CLAIM, json!({ "store": "copy", "bucketName": "photos" }));
    assert_remedied(world, "copy");
}

#[test]
fn a_drill_and_the_backups_of_a_schedule_are_sources_of_stores() {
    let world = &start();
    world.create_store();
    world.apply_spec(
        "volumebackupschedules/yearly",
        json!({ "store": "store", "service": "s3/shop", "schedule": "0 0 1 1 *", "keep": { "last": 1 } }),
    );
    let backups = wait_for("each claim has a backup", || {
        let backups = world.api.list("volumebackups");
        ensure!(backups.len() == 2, "{backups:?}");
        Ok(Vec::from_iter(backups.iter().map(|backup| backup["metadata"]["name"].clone())))
    });
    world.apply_spec("volumemirrors/shop", json!({ "store": "store", "service": "s3/shop", "role": "Primary" }));
    world.wait_healthy("volumemirrors/shop");
    world.apply_spec("volumemirrors/shop", json!({ "drill": "friday" }));
    for (store, source) in
        [("drill", json!({ "drill": "shop/friday" })), ("restored", json!({ "volumeBackups": backups.unwrap() }))]
    {
        world.apply_spec(&format!("s3stores/{store}"), json!({ "size": "64Mi", "plainHttp": true, "source": source }));
        world.delete(CLAIM);
        world.apply_spec(CLAIM, json!({ "store": store, "bucketName": "photos" }));
        assert_remedied(world, store);
    }
}

#[test]
fn an_object_that_kubernetes_refuses_delays_neither_a_revocation_nor_the_growth_of_other_claims() {
    let world = &start();
    let client = connect(world, "shop");
    world.api.forbid("photos-s3");
    world.apply_spec(CLAIM, json!({ "keys": [{ "name": "new", "access": "Owner" }] }));
    let is_revoked = || {
        let code = world.runtime.block_on(client.send("GET /photos/kept", &[], ""))?.code();
        ensure!(code == "InvalidAccessKeyId", "{code}");
        Ok(())
    };
    wait_for("the former key is revoked", is_revoked).unwrap();

    let data = "persistentvolumeclaims/shop-s3-1";
    let before = world.get(data)["spec"]["resources"].take();
    world.api.forbid("shop-s3-0");
    world.api.forbid("certificate");
    world.apply_spec(STORE, json!({ "size": "200Mi", "tlsSecret": "certificate" }));
    world.wait(data, "grows", |claim| claim["spec"]["resources"] != before);
}

#[test]
fn one_imported_key_serves_two_claims_and_a_bucket_without_its_claim_is_closed() {
    let world = &start();
    let other = "bucketclaims/logs";
    world.apply_spec(CLAIM, json!({ "keys": [{ "name": "app", "fromSecret": "former", "otherClaims": ["logs"] }] }));
    let says = |object, text: &str| world.wait(object, text, |object| object["status"].to_string().contains(text));
    says(CLAIM, "needs a Secret former");
    world
        .put_secret("former", &[("AWS_ACCESS_KEY_ID", "minio".into()), ("AWS_SECRET_ACCESS_KEY", "password\n".into())]);
    says(CLAIM, "no claim logs has a bucket");
    world
        .apply_spec(other, json!({ "store": "shop", "bucketName": "logs", "publicRead": true, "allowPublic": "List" }));
    says(other, "`allowPublic` of the S3Store");
    world.apply_spec(STORE, json!({ "allowPublic": "List", "namespaceQuota": "1Mi" }));
    world.wait_healthy(CLAIM);

    let client = Client::new(vec![world.url_of("shop-s3-0")], "minio", "password", "").unwrap();
    let code = |request, bytes| world.runtime.block_on(client.send(request, &[], vec![7; bytes])).unwrap().code();
    assert_eq!(code("PUT /photos/kept", 600_000), "OK");
    assert_eq!([code("PUT /logs/a", 600_000), code("PUT /logs/a", 1)], ["QuotaExceeded", "OK"]);
    world.delete(other);
    says(CLAIM, "no claim logs has a bucket");
    // In a public bucket, any key could still read it.
    assert_eq!([code("GET /logs/a", 0), code("GET /photos/kept", 0)], ["AccessDenied", "OK"]);
}

#[test]
fn a_refused_import_keeps_no_bucket_public() {
    let world = &start();
    world.apply_spec("bucketclaims/logs", json!({ "store": "shop", "bucketName": "logs" }));
    world.wait_healthy("bucketclaims/logs");
    let secret = secret_entries(&world.api, "logs-s3");
    let urls = vec![world.url_of("shop-s3-0")];
    let stranger = Client::new(urls, &secret["AWS_ACCESS_KEY_ID"], &secret["AWS_SECRET_ACCESS_KEY"], "").unwrap();
    let wait_for_answer = |expected: &str| {
        let read = || {
            let code = world.runtime.block_on(stranger.send("GET /photos/kept", &[], ""))?.code();
            ensure!(code == expected, "{code}");
            Ok(())
        };
        wait_for(expected, read).unwrap();
    };
    world.apply_spec(CLAIM, json!({ "publicRead": true }));
    wait_for_answer("OK");
    world.put_secret("former", &[("AWS_ACCESS_KEY_ID", "minio".into()), ("AWS_SECRET_ACCESS_KEY", "short".into())]);
    let keys = json!([{ "name": "default", "access": "Owner", "fromSecret": "former" }]);
    world.apply_spec(CLAIM, json!({ "publicRead": false, "keys": keys }));
    wait_for_answer("AccessDenied");
}
