//! Table stores that are full, lack a part, or have parts of different instants.

use holdfast_crds::names::{LABEL_TABLE_STORE, TABLE_PART};
use holdfast_reasons::{Place, Reason};
use holdfast_testkit_cluster::wait_for;
use holdfast_testkit_tables::Client;
use k8s_openapi::ByteString;
use serde_json::{Value, json};

use super::world::World;

const STORE: &str = "tablestores/app";
const CLAIMS: [&str; 2] = ["app-tables-0", "app-tables-1"];
const TABLE: &str = "notes";
/// Enough for each part to have some.
const ITEMS: usize = 16;

/// Starts with a store that has a table with items.
fn start(parts: usize) -> World {
    let world = World::start(1, "--serve tables");
    world.apply_spec(STORE, json!({ "size": "64Mi", "parts": parts }));
    let client = connect(&world, "app");
    wait_for("the table is created", || world.runtime.block_on(client.create_table(TABLE))).unwrap();
    (0..ITEMS).for_each(|item| put(&world, &client, &item.to_string(), "kept"));
    world
}

/// Waits until the store is healthy.
fn connect(world: &World, name: &str) -> Client {
    world.wait_healthy(&format!("tablestores/{name}"));
    let secret = world.get(&format!("secrets/{name}-tables"));
    let entry = |name: &str| {
        let bytes: ByteString = serde_json::from_value(secret["data"][name].clone()).unwrap();
        String::from_utf8(bytes.0).unwrap()
    };
    let url = world.url_of(&format!("{name}-tables-0")).replace("http:", "https:");
    let _entered = world.runtime.enter();
    Client::new(vec![url], &entry("AWS_ACCESS_KEY_ID"), &entry("AWS_SECRET_ACCESS_KEY"), &entry("ca.crt")).unwrap()
}

fn put(world: &World, client: &Client, id: &str, text: &str) {
    wait_for("a put succeeds", || world.runtime.block_on(client.put(TABLE, id, text))).unwrap();
}

fn assert_remedied(world: &World, name: &str) {
    let client = connect(world, name);
    put(world, &client, "new", &"x".repeat(390_000));
    for item in 0..ITEMS {
        let text = wait_for("a read succeeds", || world.runtime.block_on(client.get(TABLE, &item.to_string())));
        assert_eq!(text.unwrap().unwrap(), "kept");
    }
}

/// Returns the names of the backups of both parts.
fn back_up(world: &World, group: &str) -> [String; 2] {
    CLAIMS.map(|claim| {
        let name = format!("{group}-{claim}");
        let spec = json!({ "store": "store", "claim": claim, "group": { "name": group, "claims": CLAIMS } });
        world.apply_spec(&format!("volumebackups/{name}"), spec);
        world.wait_healthy(&format!("volumebackups/{name}"));
        name
    })
}

fn delete_with_claims(world: &World) {
    world.delete(STORE);
    CLAIMS.iter().for_each(|claim| world.delete(&format!("persistentvolumeclaims/{claim}")));
}

fn restore(world: &World, backups: &[String]) {
    world.apply_spec(STORE, json!({ "size": "64Mi", "parts": 2, "source": { "volumeBackups": backups } }));
}

#[test]
fn a_full_table_store_grows() {
    let world = &start(1);
    let client = connect(world, "app");
    let text = "x".repeat(390_000);
    let put_large = |item| world.runtime.block_on(client.put(TABLE, &format!("large-{item}"), &text));
    assert!((0..1000).any(|item| put_large(item).is_err_and(|error| error.to_string().contains("TableStoreFull"))));
    world.advice_for(Reason::TableStoreFull, Place::Tables("Stalled"), STORE, "`spec.maxSize`");
    world.apply_spec(STORE, json!({ "maxSize": "80Mi" }));
    assert_remedied(world, "app");
}

#[test]
fn a_table_store_without_its_last_part_is_created_again_from_all_backups() {
    let world = &start(2);
    world.create_store();
    world.api.delete("persistentvolumeclaims", "storage/app-tables-1");
    world.advice_for(Reason::ClaimTerminating, Place::Tables("Degraded"), STORE, "back up the store");
    let backups = back_up(world, "monday");
    delete_with_claims(world);
    restore(world, &backups[..1]);
    world.advice_for(Reason::ClaimLost, Place::Tables("Stalled"), STORE, "the backups of all parts");
    assert_eq!(world.get("persistentvolumeclaims/app-tables-1"), Value::Null);
    delete_with_claims(world);
    restore(world, &backups);
    assert_remedied(world, "app");
}

#[test]
fn a_table_store_whose_claims_were_restored_one_by_one_is_created_again_from_one_group() {
    let world = &start(2);
    world.create_store();
    let older_backups = back_up(world, "monday");
    world.runtime.block_on(connect(world, "app").create_table("later")).unwrap();
    let newer_backups = back_up(world, "tuesday");
    let mut spec = world.get("persistentvolumeclaims/app-tables-0")["spec"].take();
    spec["volumeName"] = Value::Null;
    delete_with_claims(world);
    for (part, backup) in [&older_backups[0], &newer_backups[1]].into_iter().enumerate() {
        spec["dataSourceRef"] = json!({ "apiGroup": "holdfast.dev", "kind": "VolumeBackup", "name": backup });
        let metadata = json!({ "labels": { LABEL_TABLE_STORE: "app", TABLE_PART: part.to_string() } });
        world.apply(&format!("persistentvolumeclaims/{}", CLAIMS[part]), json!({ "metadata": metadata, "spec": spec }));
    }
    world.apply_spec(STORE, json!({ "size": "64Mi" }));
    world.advice_for(Reason::PartsDiffer, Place::Tables("Stalled"), STORE, "the backups of one group");
    delete_with_claims(world);
    restore(world, &newer_backups);
    assert_remedied(world, "app");
}

#[test]
fn a_drill_is_the_source_of_a_table_store_with_a_key_of_its_original() {
    let world = &start(2);
    world.create_store();
    world.apply_spec("volumemirrors/app", json!({ "store": "store", "service": "tables/app", "role": "Primary" }));
    world.wait_healthy("volumemirrors/app");
    world.apply_spec("volumemirrors/app", json!({ "drill": "friday" }));
    let keys = json!([{ "name": "default", "fromSecret": "app-tables" }]);
    world.apply_spec("tablestores/drill", json!({ "size": "64Mi", "keys": keys, "source": { "drill": "app/friday" } }));
    assert_remedied(world, "drill");
    let key_of = |secret| world.get(secret)["data"]["AWS_ACCESS_KEY_ID"].clone();
    assert_eq!(key_of("secrets/drill-tables"), key_of("secrets/app-tables"));
}
