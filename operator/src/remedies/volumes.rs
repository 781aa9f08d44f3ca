//! Volumes that lack a replica, or are lost or replaced, and disks that fail.

use std::fs;

use anyhow::{Context as _, Result, ensure};
use holdfast_crds::names::CSI_DRIVER;
use holdfast_csi_driver::controller::health;
use holdfast_reasons::{Place, Reason};
use holdfast_testkit_cluster::wait_for;
use k8s_openapi::jiff::Timestamp;
use serde_json::{Value, json};

use super::claims::SMALL_DISKS;
use super::world::World;
use crate::cluster::observed::Observed;
use crate::cluster::validate::tests::three;
use crate::cluster::{projection, storage};

/// A reason with its message.
#[derive(Debug)]
struct Report {
    code: String,
    message: String,
}

/// As [`World::advice_for`], for reports that no object of this world has.
#[track_caller]
fn advice_for(reason: Reason, reports: impl Fn() -> Result<Vec<Report>>, step: &str) -> String {
    let message = wait_for(&format!("{reason} is reported"), || {
        let reports = reports()?;
        let report = reports.iter().find(|report| report.code == reason.code());
        Ok(report.with_context(|| format!("{reports:?}"))?.message.clone())
    });
    let message = message.unwrap();
    assert!(message.contains(step) || reason.meanings()[0].action.contains(step), "{message}");
    message
}

/// What the CSI controller reports for a Volume.
fn health_of(object: Value) -> Result<Vec<Report>> {
    let entries = health::of(&serde_json::from_value(object)?);
    Ok(entries.into_iter().map(|entry| Report { code: entry.reason, message: entry.message }).collect())
}

/// The condition `Ready` of each StorageDisk.
fn disks(world: &World) -> Result<Vec<Report>> {
    let catalogue = world.runtime.block_on(storage::catalogue(&world.client))?;
    let disks = projection::disks(&three().layout, "uid", &Observed::default(), &catalogue);
    let conditions = disks.iter().flat_map(|disk| disk.conditions.merge(&[], None, Timestamp::now()));
    let conditions = conditions.filter(|condition| condition.type_ == "Ready");
    Ok(conditions.map(|condition| Report { code: condition.reason, message: condition.message }).collect())
}

fn wait_for_three_disks(world: &World) {
    let check = || {
        let reports = disks(world)?;
        ensure!(reports.iter().filter(|report| report.code == Reason::Active.code()).count() == 3, "{reports:?}");
        Ok(())
    };
    wait_for("three disks work", check).unwrap();
}

/// The node then runs without the fault, and remembers the failure.
fn fail_disk(world: &World, node: &str) {
    let mut arguments = world.cluster.take_over_node(node).unwrap();
    arguments.extend(["--device-fault", "error on=flush after=60"].map(String::from));
    let mut process = world.cluster.spawn_node(node, &arguments).unwrap();
    let failure = wait_for("the disk fails", || {
        world.write("data", 1);
        Ok(fs::metadata(world.cluster.dir().join(node).join("failed-disk.json"))?)
    });
    process.kill().unwrap();
    process.wait().unwrap();
    failure.unwrap();
    world.run(&format!("dev node start {node}"));
}

#[test]
fn the_storage_node_of_a_missing_replica_is_started() {
    let world = World::start(3, SMALL_DISKS);
    let volume = &format!("volumes/{}", world.create_claim("data"));
    world.run("dev node stop node-2");
    world.write("data", 2);
    world.wait(volume, "lacks the replica", |volume| volume.to_string().contains("node-2 does not answer"));
    let step = "start it if it does not run";
    assert!(world.advice_for(Reason::Degraded, Place::Volume("Degraded"), volume, step).contains("node-2"));
    assert!(advice_for(Reason::ReplicasMissing, || health_of(world.get(volume)), step).contains("node-2"));
    world.run("dev node start node-2");
    assert!(health_of(world.wait_healthy(volume)).unwrap().is_empty());
    world.assert_content("data", 2);
}

#[test]
fn a_failed_disk_is_revived_if_a_volume_needs_it_and_replaced_otherwise() {
    let world = &World::start(3, SMALL_DISKS);
    world.create_claim("data");
    let single = &format!("volumes/{}", world.create_claim("single"));
    world.apply_spec(single, json!({ "replicas": 1 }));
    world.wait(single, "has one replica", |volume| volume["status"]["replicas"].as_array().unwrap().len() == 1);
    let node = world.volume_of("single").replicas.remove(0).node_name;
    fail_disk(world, &node);
    advice_for(Reason::Failed, || disks(world), "`holdfast explain cluster` says whether to revive");
    let advice = world.cluster.advice_for(Reason::DiskFailed, "explain cluster", "do not erase").unwrap();
    world.run(advice.command("disk revive"));
    world.cluster.wait_remedied([advice]).unwrap();
    wait_for_three_disks(world);
    world.assert_content("single", 1);

    let node = world.cluster.nodes().unwrap().into_iter().find(|other| *other != node).unwrap();
    fail_disk(world, &node);
    advice_for(Reason::Lost, || disks(world), "give the storage node a new disk");
    world.run(&format!("dev node stop {node}"));
    fs::rename(world.cluster.dir().join(&node).join("disk"), world.cluster.dir().join("kept")).unwrap();
    world.run(&format!("dev node start {node}"));
    wait_for_three_disks(world);
    world.cluster.wait_remedied([]).unwrap();
    world.assert_content("data", 1);
}

#[test]
fn a_claim_whose_volume_is_lost_or_exchanged_is_restored_from_its_backup() {
    let world = World::start(1, SMALL_DISKS);
    world.create_store();
    for is_exchanged in [false, true] {
        let name = &world.create_claim("data");
        let volume = &format!("volumes/{name}");
        world.back_up("data", name);
        world.lose_volume("data");
        world.advice_for(Reason::VolumeLost, Place::Volume("Stalled"), volume, "delete the former claim");
        if is_exchanged {
            world.run(&format!("volume create {name} --size 4Mi --replicas 1"));
            world.advice_for(Reason::AnotherVolume, Place::Volume("Stalled"), volume, "copy it if it is needed");
        }
        world.assert_restores(name, 1);
        world.delete("persistentvolumeclaims/data");
        if is_exchanged {
            let is_refused = |disk: &Value| disk.to_string().contains("is not deleted with this claim");
            let disk = world.wait(&format!("persistentvolumes/{name}"), "has the refusal", is_refused);
            world.run(&format!("volume create other --from-volume {name} --replicas 1"));
            let advice = disk["status"]["message"].as_str().unwrap();
            world.run(&advice[advice.find("volume delete").unwrap()..]);
        }
        world.wait(volume, "is deleted", Value::is_null);
    }
}

#[test]
fn a_claim_gets_the_salvaged_copy_once_its_pods_are_stopped() {
    let world = World::start(3, SMALL_DISKS);
    let name = world.create_claim("data");
    let volume = &format!("volumes/{name}");
    world.apply_spec(volume, json!({ "replicas": 2 }));
    world.wait(volume, "has two replicas", |volume| volume["status"]["replicas"].as_array().unwrap().len() == 2);
    world.write("data", 2);
    let former_volume = world.volume_of("data");
    let attachment = json!({
        "spec": { "attacher": CSI_DRIVER, "nodeName": "worker", "source": { "persistentVolumeName": name } },
        "status": { "attached": true, "attachmentMetadata": { "volumeId": former_volume.volume_id } },
    });
    world.apply("volumeattachments/data", attachment);
    let node = &former_volume.replicas[0].node_name;
    world.run(&format!("dev node stop {node}"));
    let advice = world.cluster.advice_for(Reason::QuorumLost, &format!("explain volume {name}"), "salvage").unwrap();
    let salvage = advice.command("volume salvage").replace("NEW", "saved");
    world.run(&salvage);
    let replace = || world.cluster.run(&Vec::from_iter(salvage.split(' ').chain(["--replace"])));
    let refusal = replace().unwrap_err().to_string();
    assert!(refusal.contains("start that node"), "{refusal}");
    world.run(&format!("dev node start {node}"));
    wait_for("the copy gets the name", replace).unwrap();
    world.cluster.wait_remedied([advice]).unwrap();
    world.wait(volume, "names the host", |volume| volume.to_string().contains("still attached to worker"));
    world.advice_for(Reason::AnotherVolume, Place::Volume("Stalled"), volume, "stop its pods");
    world.delete("volumeattachments/data");
    world.assert_content("data", 2);
}
