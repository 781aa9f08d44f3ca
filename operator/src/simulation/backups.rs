//! What happens to backups in the simulation, and what must hold for them.

use std::collections::BTreeMap;

use holdfast_crds::VolumeBackup;
use holdfast_crds::names::{CSI_DRIVER, condition};
use holdfast_testkit_kubernetes::dice::Dice;
use holdfast_testkit_kubernetes::kubernetes::{NAMESPACE, WORKERS};
use holdfast_testkit_kubernetes::mover::KEPT_BACKUPS;
use kube::ResourceExt as _;
use serde_json::{Value, json};

use super::controllers::World;

#[derive(Default)]
pub struct Backups {
    together: bool,
    /// The backup of each VolumeBackup that was ready, now and when Kubernetes was saved.
    known: BTreeMap<String, String>,
    saved: Option<BTreeMap<String, String>>,
    made: u64,
}

impl Backups {
    /// Creates a store and an hourly schedule of all claims.
    pub async fn start(world: &mut World, together: bool) -> Backups {
        let mut backups = Backups { together, ..Backups::default() };
        let spec = json!({ "s3": { "bucket": "backups" }, "keySecret": "key" });
        world.api.put("backupstores", json!({ "metadata": { "name": "store", "uid": "store" }, "spec": spec }));
        backups.create_schedule(world);
        world.run().await;
        backups
    }

    fn create(&mut self, world: &World, resource: &str, name: &str, spec: &Value) {
        self.made += 1;
        let metadata = json!({ "name": name, "namespace": NAMESPACE, "uid": format!("made-{}", self.made) });
        world.api.put(resource, json!({ "metadata": metadata, "spec": spec }));
    }

    fn create_schedule(&mut self, world: &World) {
        let keep = json!({ "last": KEPT_BACKUPS, "formerClaimDays": 1 });
        let spec = json!({
            "store": "store", "schedule": "@hourly", "keep": keep, "consistency": "None", "together": self.together,
        });
        self.create(world, "volumebackupschedules", "hourly", &spec);
    }

    pub fn happen(&mut self, world: &World, claim: &str, dice: &mut Dice) -> String {
        match dice.below(10) {
            0 => {
                let name = format!("manual-{}", self.made);
                self.create(
                    world,
                    "volumebackups",
                    &name,
                    &json!({ "store": "store", "claim": claim, "consistency": "None" }),
                );
                format!("a backup of {claim}")
            }
            1 => {
                self.create_schedule(world);
                "the schedule is pruned and created again".to_owned()
            }
            2 => {
                for object in objects(world).iter().filter(|_| dice.below(2) == 0) {
                    world.api.delete("volumebackups", &format!("{NAMESPACE}/{}", object.name_any()));
                    self.known.remove(&object.name_any());
                }
                "VolumeBackups are deleted".to_owned()
            }
            3 | 4 => {
                let is_mounted = dice.below(4) > 0;
                world.mover.restart(is_mounted);
                format!("the mover restarts, with its store: {is_mounted}")
            }
            kind => {
                let hours = if kind == 5 { 30 } else { 1 };
                world.storage.pass_hours(hours);
                format!("{hours} hours pass")
            }
        }
    }

    pub fn save(&mut self) {
        self.saved = Some(self.known.clone());
    }

    pub fn restore(&mut self) {
        if let Some(saved) = &self.saved {
            self.known.clone_from(saved);
        }
    }

    /// An object that was ready never stands for another backup.
    pub fn violation(&mut self, world: &World) -> Option<String> {
        let objects = objects(world);
        self.known.retain(|name, _| objects.iter().any(|object| object.name_any() == *name));
        objects.iter().filter(|object| object.holding(condition::READY).is_some()).find_map(|object| {
            let (name, id) = (object.name_any(), object.backup_id().unwrap());
            let before = self.known.insert(name.clone(), id.to_owned()).filter(|before| before != id)?;
            Some(format!("the VolumeBackup {name} was {before}, and is {id} now"))
        })
    }

    /// In the end, every claim has a backup from after `since_ms`, no backup waits, and a volume has one snapshot.
    pub fn incomplete(&self, world: &World, since_ms: u64) -> Option<String> {
        let (claims, volumes) = (world.api.list("persistentvolumeclaims"), world.storage.volumes());
        let of_claim = |claim: &Value| volumes.iter().find(|volume| claim["spec"]["volumeName"] == *volume.name);
        // The volume may have been deleted after the backup from which Kubernetes was restored.
        if self.together && claims.iter().any(|claim| of_claim(claim).is_none()) {
            return None;
        }
        let stored = world.mover.backups();
        for volume in claims.iter().filter_map(of_claim) {
            if !stored.iter().any(|backup| backup.volume_id == volume.volume_id && backup.snapshot_unix_ms > since_ms) {
                return Some(format!("the volume {} has no new backup", volume.name));
            }
            if volume.snapshots.len() > 1 {
                return Some(format!("the volume {} keeps several snapshots", volume.name));
            }
        }
        let waiting = objects(world).into_iter().find(VolumeBackup::is_under_way);
        waiting.map(|backup| format!("the VolumeBackup {} waits: {}", backup.name_any(), backup.message()))
    }
}

fn objects(world: &World) -> Vec<VolumeBackup> {
    world.api.list("volumebackups").into_iter().map(|object| serde_json::from_value(object).unwrap()).collect()
}

/// Two claims are backed up. Then one is not bound for two days, while the other gets further backups.
pub async fn with_unbound_claim() {
    let mut world = World::start();
    Backups::start(&mut world, false).await;
    for claim in ["a", "b"] {
        world.create_claim(claim, WORKERS[0]);
    }
    for round in 0..30 {
        if round >= 15 {
            let mut claim = world.api.get("persistentvolumeclaims", &format!("{NAMESPACE}/b")).unwrap();
            claim["status"]["phase"] = "Lost".into();
            world.api.put("persistentvolumeclaims", claim);
        }
        world.storage.pass_hours(if round == 15 { 48 } else { 0 });
        world.run().await;
    }
    assert_eq!((world.violation(), world.mover.backups().len()), (None, 3));
}

/// The claim has the mode `Filesystem`, and loses its class once the snapshot is chosen.
#[tokio::test]
async fn a_backup_of_a_volume_snapshot_keeps_the_mode_of_the_snapshot_and_the_class_of_its_beginning() {
    for (source_mode, expected) in [(Some("Block"), "Block"), (None, "Block"), (Some("Filesystem"), "Filesystem")] {
        let mut world = World::start();
        let mut backups = Backups::start(&mut world, false).await;
        world.create_claim("a", WORKERS[0]);
        for _ in 0..15 {
            world.run().await;
        }
        let handle = world.storage.volumes().remove(0).snapshots.remove(0).snapshot_id;
        let content = json!({
            "metadata": { "name": "content" },
            "spec": { "driver": CSI_DRIVER, "volumeSnapshotRef": { "uid": "shot" }, "sourceVolumeMode": source_mode },
            "status": { "snapshotHandle": handle },
        });
        world.api.put("volumesnapshotcontents", content);
        let snapshot = json!({
            "metadata": { "name": "shot", "namespace": NAMESPACE, "uid": "shot" },
            "spec": { "source": { "persistentVolumeClaimName": "a" } },
            "status": { "boundVolumeSnapshotContentName": "content" },
        });
        world.api.put("volumesnapshots", snapshot);
        backups.create(&world, "volumebackups", "of-shot", &json!({ "store": "store", "volumeSnapshot": "shot" }));
        for round in 0..10 {
            let mut claim = world.api.get("persistentvolumeclaims", &format!("{NAMESPACE}/a")).unwrap();
            claim["spec"]["storageClassName"] = json!((round == 0).then_some("encrypted"));
            world.api.put("persistentvolumeclaims", claim);
            world.run().await;
        }
        let mut claims = world.mover.backups().into_iter().filter_map(|backup| backup.claim);
        let stored = claims.find(|claim| claim.schedule.is_empty()).unwrap();
        assert_eq!((stored.volume_mode.as_str(), stored.storage_class.as_str()), (expected, "encrypted"));
    }
}
