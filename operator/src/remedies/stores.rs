//! Backup stores that cannot be opened, written or checked, and a mirror whose store is away.

use std::fs;

use holdfast_reasons::{Place, Reason};
use serde_json::json;

use super::claims::{SMALL_DISKS, STORE};
use super::kubelet::secret_entries;
use super::world::World;

#[test]
fn a_store_gets_its_key_back_and_its_files_are_repaired() {
    let world = World::start(1, SMALL_DISKS);
    let key = world.create_store();
    world.create_claim("data");
    world.back_up("data", "first");

    world.put_secret("key", &[("key", world.run("backup key new"))]);
    let message = world.advice_for(Reason::WrongKey, Place::Store("Stalled"), STORE, "keys that the message names");
    let key_name = message.rsplit(' ').next().unwrap();
    assert!(key.ends_with(key_name), "{message}");
    world.open_store(&key);

    fs::remove_file(world.store_directory().join("keys").join(key_name)).unwrap();
    world.advice_for(Reason::StoreChanged, Place::Store("Degraded"), STORE, "delete the pod of the mover");
    world.restart_mover();
    world.wait_healthy(STORE);

    // A file is in place of the directory of a line's manifests.
    let line = "01010101-0101-0101-0101-010101010101";
    let directory = world.store_directory().join("l").join(line);
    fs::create_dir(&directory).unwrap();
    fs::write(directory.join("b"), "").unwrap();
    world.pass_hours(24);
    let message = world.advice_for(Reason::CheckFailed, Place::Store("Degraded"), STORE, "repair what the message");
    assert!(message.contains(line), "{message}");
    fs::remove_dir_all(directory).unwrap();
    world.pass_hours(1);
    world.wait_healthy(STORE);
    world.assert_restores("first", 1);
}

#[test]
fn a_store_in_a_bucket_gets_the_right_credentials_and_more_space() {
    let world = World::start(1, "--serve s3");
    world.apply_spec("s3stores/vault", json!({ "size": "64Mi", "plainHttp": true }));
    world.apply_spec("bucketclaims/backups", json!({ "store": "vault", "bucketName": "backups" }));
    world.wait_healthy("bucketclaims/backups");
    let credentials = secret_entries(&world.api, "backups-s3");
    let [id, secret] = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"].map(|name| (name, credentials[name].clone()));
    world.put_secret("credentials", &[id, ("AWS_SECRET_ACCESS_KEY", "mistyped".into())]);
    world.put_secret("key", &[("key", world.run("backup key new"))]);
    let bucket = json!({ "bucket": "backups", "endpoint": world.url_of("vault-s3-0"), "region": "holdfast" });
    world.apply_spec(STORE, json!({ "s3": bucket, "keySecret": "key", "credentialsSecret": "credentials" }));
    world.advice_for(Reason::StoreDenied, Place::Store("Stalled"), STORE, "check `spec.credentialsSecret`");
    world.put_secret("credentials", &[secret]);
    world.wait_healthy(STORE);

    world.create_claim("data");
    world.back_up("data", "first");
    world.apply_spec("bucketclaims/backups", json!({ "quota": "128Ki" }));
    world.wait_healthy("bucketclaims/backups");
    // A new mover has no space for its probes. It restores all the same, but makes no backup without them.
    world.restart_mover();
    world.assert_restores("first", 1);
    world.write("data", 2);
    world.request_backup("data", "second");
    let backup = "volumebackups/second";
    world.wait(backup, "needs a probe", |backup| backup.to_string().contains("failed to create probe-"));
    world.advice_for(Reason::StoreFailing, Place::Backup("Reconciling"), backup, "give it more space");
    world.apply_spec("bucketclaims/backups", json!({ "quota": "32Mi" }));
    world.assert_restores("second", 2);
}
