//! Keyspaces that are full, are imported in part, or have lost their volume.

use std::fs;

use holdfast_reasons::{Place, Reason};
use holdfast_testkit_cluster::wait_for;
use holdfast_testkit_etcd::{Client, Method, Target, pb};
use serde_json::json;
use tonic::Code;

use super::claims::content;
use super::world::World;

const KEYSPACE: &str = "keyspaces/config";

/// Starts with a keyspace that has one key.
fn start() -> World {
    let world = World::start(1, "--serve etcd");
    world.apply_spec(KEYSPACE, json!({ "size": "1Mi", "tls": "None" }));
    put(&world, &connect(&world, "config"), "kept");
    world
}

/// Waits until the keyspace is healthy.
fn connect(world: &World, name: &str) -> Client {
    world.wait_healthy(&format!("keyspaces/{name}"));
    let url = world.url_of(&format!("{name}-etcd"));
    let _entered = world.runtime.enter();
    Target::without_tls(vec![url]).client(0).unwrap()
}

fn put(world: &World, client: &Client, key: &str) {
    wait_for("a put succeeds", || Ok(world.runtime.block_on(client.put(key, "value"))?)).unwrap();
}

/// Writes one key until its history has taken all space.
fn fill(world: &World, client: &Client) {
    let is_full = || match world.runtime.block_on(client.put("changing", content(1))) {
        Err(status) if status.code() == Code::ResourceExhausted => Ok(()),
        answer => anyhow::bail!("{answer:?}"),
    };
    wait_for("a put is refused", is_full).unwrap();
}

fn assert_remedied(world: &World, name: &str) {
    let client = connect(world, name);
    put(world, &client, "new");
    let (_, pair) = wait_for("a read succeeds", || Ok(world.runtime.block_on(client.get("kept"))?)).unwrap();
    assert_eq!(pair.unwrap().value, "value");
}

#[test]
fn a_full_keyspace_grows_or_is_compacted() {
    let world = &start();
    for (step, change) in
        [("raise `spec.size`", json!({ "size": "2Mi" })), ("`spec.historySeconds`", json!({ "historySeconds": 1 }))]
    {
        fill(world, &connect(world, "config"));
        world.advice_for(Reason::KeyspaceFull, Place::Keyspace("Stalled"), KEYSPACE, step);
        world.apply_spec(KEYSPACE, change);
        assert_remedied(world, "config");
    }
}

#[test]
fn a_secret_that_kubernetes_refuses_does_not_delay_the_growth_of_a_keyspace() {
    let world = &start();
    let claim = "persistentvolumeclaims/config-etcd";
    let before = world.get(claim)["spec"]["resources"].take();
    world.api.forbid("config-etcd-reader");
    world.apply_spec(KEYSPACE, json!({ "size": "2Mi", "tls": "Mutual", "users": ["reader"] }));
    world.wait(claim, "grows", |claim| claim["spec"]["resources"] != before);
    world.wait(KEYSPACE, "names the refusal", |keyspace| {
        keyspace["status"].to_string().contains(Reason::ObjectRefused.code())
    });
}

#[test]
fn an_import_that_was_too_large_is_repeated_after_the_keyspace_has_grown() {
    let world = &start();
    world.apply_spec(KEYSPACE, json!({ "size": "3Mi" }));
    let client = connect(world, "config");
    fill(world, &client);
    let mut snapshot = Vec::new();
    world.runtime.block_on(async {
        let request = futures::stream::iter([pb::Empty {}]);
        let mut parts = client.stream::<pb::SnapshotResponse>(Method::Snapshot, request).await.unwrap();
        while let Some(part) = parts.message().await.unwrap() {
            snapshot.extend_from_slice(&part.blob);
        }
    });
    let file = world.cluster.dir().join("snapshot");
    fs::write(&file, snapshot).unwrap();
    let copy = "keyspaces/copy";
    world.apply_spec(copy, json!({ "size": "1Mi", "tls": "None" }));
    world.wait_healthy(copy);
    let volume = world.volume_of("copy-etcd").name;
    let import = || world.cluster.run(&["keyspace", "import", &volume, file.to_str().unwrap()]);
    let refusal = import().unwrap_err().to_string();
    assert!(refusal.contains("raise its size"), "{refusal}");
    world.advice_for(Reason::Importing, Place::Keyspace("Reconciling"), copy, "too small, and repeat it");
    world.apply_spec(copy, json!({ "size": "4Mi" }));
    world.wait(copy, "has grown", |keyspace| keyspace["status"]["size"] == "4Mi");
    import().unwrap();
    assert_remedied(world, "copy");
}

#[test]
fn a_keyspace_without_its_volume_is_created_again_from_a_backup() {
    let world = &start();
    world.create_store();
    world.back_up("config-etcd", "first");
    world.lose_volume("config-etcd");
    world.advice_for(Reason::ClaimLost, Place::Keyspace("Stalled"), KEYSPACE, "delete the Keyspace and its claim");
    world.delete(KEYSPACE);
    world.delete("persistentvolumeclaims/config-etcd");
    let source = json!({ "kind": "VolumeBackup", "name": "first" });
    world.apply_spec(KEYSPACE, json!({ "size": "1Mi", "tls": "None", "source": source }));
    assert_remedied(world, "config");
}

#[test]
fn a_deleted_claim_lasts_as_long_as_its_keyspace_and_a_restored_object_gets_no_empty_one() {
    let world = &start();
    world.create_store();
    world.api.delete("persistentvolumeclaims", "storage/config-etcd");
    world.advice_for(Reason::ClaimTerminating, Place::Keyspace("Degraded"), KEYSPACE, "back up the claim");
    world.back_up("config-etcd", "last");
    let former = world.get(KEYSPACE);
    world.delete(KEYSPACE);
    world.wait("persistentvolumeclaims/config-etcd", "is deleted", serde_json::Value::is_null);

    world.create_again(KEYSPACE, &former);
    world.advice_for(Reason::ClaimLost, Place::Keyspace("Stalled"), KEYSPACE, "delete the Keyspace and its claim");
    world.delete(KEYSPACE);
    world.apply_spec(
        KEYSPACE,
        json!({ "size": "1Mi", "tls": "None", "source": { "kind": "VolumeBackup", "name": "last" } }),
    );
    assert_remedied(world, "config");
}
