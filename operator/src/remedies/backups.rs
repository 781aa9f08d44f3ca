//! Backups that cannot be made, are deleted, or cannot be restored.

use std::fs::{self, File};

use holdfast_reasons::{Place, Reason};
use holdfast_testkit_cluster::wait_for;
use serde_json::json;

use super::claims::{SMALL_DISKS, content};
use super::world::{World, has_reason, text};

/// Damages the first block of a volume that has the content of seed 1.
fn spoil(world: &World, volume: &str, nodes: &[&str]) {
    world.run(&format!("snapshot create {volume} checkpoint"));
    for node in nodes {
        world.cluster.spoil(node, &content(1)[..32]).unwrap();
    }
}

#[test]
fn another_backup_is_restored_in_place_of_a_deleted_one() {
    let world = World::start(1, SMALL_DISKS);
    world.create_store();
    world.create_claim("data");
    let kept_id = text(&world.back_up("data", "first")["backupId"]);
    world.write("data", 2);
    let deleted_id = text(&world.back_up("data", "second")["backupId"]);
    world.run_in_mover(&format!("delete {deleted_id}")).unwrap();
    let backup = "volumebackups/chosen";
    world.apply_spec(backup, json!({ "store": "store", "existing": deleted_id }));
    world.advice_for(
        Reason::BackupGone,
        Place::Backup("Stalled"),
        backup,
        "delete this object; `kubectl holdfast backup list`",
    );
    world.delete(backup);
    let list = world.run_in_mover("list").unwrap();
    assert!(list.contains(&kept_id) && !list.contains(&deleted_id), "{list}");
    world.apply_spec(backup, json!({ "store": "store", "existing": kept_id }));
    world.assert_restores("chosen", 1);
}

#[test]
fn a_new_backup_is_made_after_a_lost_block_is_written_again() {
    let world = World::start(1, SMALL_DISKS);
    world.create_store();
    spoil(&world, &world.create_claim("data"), &["node-0"]);
    world.request_backup("data", "first");
    let step = "make a new backup, once the block is written again";
    world.advice_for(Reason::SourceDamaged, Place::Backup("Stalled"), "volumebackups/first", step);
    world.write("data", 2);
    world.request_backup("data", "second");
    world.assert_restores("second", 2);
}

#[test]
fn a_backup_continues_when_the_only_node_with_a_block_is_started() {
    let world = World::start(3, SMALL_DISKS);
    world.create_store();
    let volume = world.create_claim("data");
    let is_complete = || {
        let replicas = world.volume_of("data").replicas;
        anyhow::ensure!(replicas.iter().all(|replica| replica.healthy && replica.behind == 0), "{replicas:?}");
        Ok(())
    };
    wait_for("all replicas have the data", is_complete).unwrap();
    world.run("dev node stop node-2");
    spoil(&world, &volume, &["node-0", "node-1"]);
    world.request_backup("data", "first");
    let backup = "volumebackups/first";
    // The mover asks the replicas for two minutes, which leaves a loaded host too little of one wait.
    _ = world.try_wait(backup, "fails", |backup| has_reason(backup, Reason::SnapshotUnreadable));
    world.advice_for(Reason::SnapshotUnreadable, Place::Backup("Reconciling"), backup, "start the storage nodes");
    world.run("dev node start node-2");
    world.assert_restores("first", 1);
    world.assert_content("data", 1);
}

#[test]
fn a_restore_continues_when_the_disk_has_space() {
    const MIB: u32 = 1 << 20;
    // The disk has space for 95 MiB.
    let offsets = || (1..56).map(|number| u64::from(number * MIB));
    let filling = || vec![7; MIB as usize];
    let world = World::start(1, SMALL_DISKS);
    world.create_store();
    world.create_claim("data");
    world.with_volume("data", async |volume| {
        for offset in offsets() {
            volume.write(offset, filling().into()).await.unwrap();
        }
    });
    world.back_up("data", "first");
    world.request_claim("copy", Some("first"));
    let volume = format!("volumes/pvc-{}", text(&world.get("persistentvolumeclaims/copy")["metadata"]["uid"]));
    world.advice_for(Reason::RestoreFailed, Place::Volume("Reconciling"), &volume, "their free space");
    world.run("dev node stop node-0");
    File::options().write(true).open(world.cluster.dir().join("node-0/disk")).unwrap().set_len(512 << 20).unwrap();
    world.run("dev node start node-0");
    world.assert_content("copy", 1);
    world.with_volume("copy", async |volume| {
        for offset in offsets() {
            assert!(volume.read(offset, MIB).await.unwrap() == filling(), "the copy has other data at {offset}");
        }
    });
}

#[test]
fn restore_tests_pass_again_after_a_damaged_store_was_verified() {
    const SCHEDULE: &str = "volumebackupschedules/hourly";
    let world = World::start(1, SMALL_DISKS);
    world.create_store();
    world.create_claim("data");
    let packs = world.store_directory().join(format!("l/{}/p", text(&world.back_up("data", "first")["line"])));
    let packs = fs::read_dir(packs).unwrap().map(|entry| entry.unwrap().path());
    let pack = packs.max_by_key(|pack| pack.metadata().unwrap().len()).unwrap();
    let mut bytes = fs::read(&pack).unwrap();
    bytes[100_000] ^= 1;
    fs::write(pack, bytes).unwrap();
    let spec = json!({
        "store": "store", "schedule": "@hourly", "keep": { "last": 9 }, "consistency": "None",
        "selector": { "matchLabels": { "app": "data" } }, "restoreTest": { "schedule": "@hourly" },
    });
    world.apply_spec(SCHEDULE, spec);
    world.advice_for(Reason::RestoreTestFailed, Place::Schedule("RestoreTested"), SCHEDULE, "holdfast backup verify");
    let verdict = world.run_in_mover("verify").unwrap_err().to_string();
    assert!(verdict.contains("create new backups"), "{verdict}");
    // A test that is due together with a backup restores the backup before that.
    for _ in 0..2 {
        let last_backup = world.get(SCHEDULE)["status"]["claims"][0]["lastBackup"].take();
        world.pass_hours(1);
        world.wait(SCHEDULE, "has a new backup", |schedule| {
            schedule["status"]["claims"][0]["lastBackup"] != last_backup
        });
    }
    let schedule = world.wait(SCHEDULE, "passes its test", |schedule| has_reason(schedule, Reason::RestoreTestPassed));
    world.assert_restores(&text(&schedule["status"]["claims"][0]["restoreTest"]["backup"]), 1);
}
