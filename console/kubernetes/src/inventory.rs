//! What the objects of Kubernetes add to the inventory of the console.

use std::time::SystemTime;

use holdfast_console_server::{
    Backup, BackupState, Claim, Inventory, Issue, RestoreTest, Schedule, ScheduledClaim, Store, Work,
};
use holdfast_crds::names::{CSI_DRIVER, condition};
use holdfast_crds::{
    BackupStore, ClusterRef, MirrorStanding, RestoreTestResult, StorageCluster, Volume, VolumeBackup,
    VolumeBackupSchedule, VolumeMirror, quantity,
};
use holdfast_views::{Mirror, Reason};
use k8s_openapi::api::core::v1::PersistentVolume;
use k8s_openapi::api::storage::v1::StorageClass;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use kube::{Api, Client, ResourceExt as _};
use tokio::sync::watch;

use crate::reflector::{self, Part};

/// The key of the cluster's own work.
const CLUSTER_WORK: &str = "cluster";

enum Entry {
    Claim { volume: String, claim: Claim },
    Volume { name: String, pods: Vec<String>, restore: Option<Work> },
    Class(String),
    Cluster { hosts: Vec<(String, String)>, issues: Vec<Issue>, work: Option<Work> },
    Store(String, Store),
    Schedule(String, Schedule),
    Backup(String, Backup),
    Mirror(String, Mirror),
}

pub fn watch(client: &Client, cluster: &ClusterRef) -> watch::Receiver<Inventory> {
    let (inventory, receiver) = watch::channel(Inventory::default());
    let all = || client.clone();
    let (own, name) = (cluster.clone(), cluster.name.clone());
    let of_volume = move |volume: Volume| (volume.spec.cluster_ref == own).then(|| of_volume(volume)).flatten();
    let of_cluster = move |cluster: StorageCluster| (cluster.name_any() == name).then(|| of_cluster(cluster));
    let of_class = |class: StorageClass| (class.provisioner == CSI_DRIVER).then(|| Entry::Class(class.name_any()));
    reflector::spawn(&inventory, "PersistentVolumes", Api::all(all()), of_persistent_volume);
    reflector::spawn(&inventory, "Volumes", Api::all(all()), of_volume);
    reflector::spawn(&inventory, "StorageClasses", Api::all(all()), of_class);
    reflector::spawn(&inventory, "StorageClusters", Api::namespaced(all(), &cluster.namespace), of_cluster);
    reflector::spawn(&inventory, "BackupStores", Api::all(all()), of_store);
    reflector::spawn(&inventory, "VolumeBackupSchedules", Api::all(all()), of_schedule);
    reflector::spawn(&inventory, "VolumeBackups", Api::all(all()), of_backup);
    reflector::spawn(&inventory, "VolumeMirrors", Api::all(all()), of_mirror);
    receiver
}

impl Part for Entry {
    fn add_to(&self, inventory: &mut Inventory) {
        match self {
            Entry::Claim { volume, claim } => inventory.claims.entry(volume.clone()).or_default().push(claim.clone()),
            Entry::Volume { name, pods, restore } => {
                inventory.pods.insert(name.clone(), pods.clone());
                inventory.work.extend(restore.clone().map(|work| (format!("restore {name}"), work)));
            }
            Entry::Class(name) => drop(inventory.classes.insert(name.clone())),
            Entry::Cluster { hosts, issues, work } => {
                (inventory.hosts, inventory.issues) = (hosts.iter().cloned().collect(), issues.clone());
                inventory.work.extend(work.clone().map(|work| (CLUSTER_WORK.to_owned(), work)));
            }
            Entry::Store(name, store) => drop(inventory.stores.insert(name.clone(), store.clone())),
            Entry::Schedule(key, schedule) => drop(inventory.schedules.insert(key.clone(), schedule.clone())),
            Entry::Mirror(name, mirror) => drop(inventory.mirrors.insert(name.clone(), mirror.clone())),
            Entry::Backup(key, backup) => drop(inventory.backups.insert(key.clone(), backup.clone())),
        }
    }

    fn remove_from(&self, inventory: &mut Inventory) {
        match self {
            Entry::Claim { volume, claim } => {
                let mut claims = inventory.claims.remove(volume).unwrap_or_default();
                claims.retain(|other| other != claim);
                inventory.claims.extend(Some((volume.clone(), claims)).filter(|(_, claims)| !claims.is_empty()));
            }
            Entry::Volume { name, .. } => {
                inventory.pods.remove(name);
                inventory.work.remove(&format!("restore {name}"));
            }
            Entry::Class(name) => drop(inventory.classes.remove(name)),
            Entry::Cluster { .. } => {
                (inventory.hosts, inventory.issues) = Default::default();
                inventory.work.remove(CLUSTER_WORK);
            }
            Entry::Store(name, _) => drop(inventory.stores.remove(name)),
            Entry::Schedule(key, _) => drop(inventory.schedules.remove(key)),
            Entry::Mirror(name, _) => drop(inventory.mirrors.remove(name)),
            Entry::Backup(key, _) => drop(inventory.backups.remove(key)),
        }
    }
}

/// Only the binding says whose a volume is now. Its labels and annotations name the claim that it was created for.
fn of_persistent_volume(volume: PersistentVolume) -> Option<Entry> {
    volume.status?.phase.filter(|phase| phase == "Bound")?;
    let spec = volume.spec?;
    let (csi, claim) = (spec.csi.filter(|csi| csi.driver == CSI_DRIVER)?, spec.claim_ref?);
    Some(Entry::Claim {
        volume: csi.volume_handle,
        claim: Claim { namespace: claim.namespace?, name: claim.name?, uid: claim.uid? },
    })
}

fn of_volume(volume: Volume) -> Option<Entry> {
    let (name, status) = (volume.name_any(), volume.status?);
    let used = status.kubernetes.unwrap_or_default();
    let restore = (status.state.as_deref() == Some("Restoring")).then(|| Work {
        title: format!("Restoring {}", used.pvc.as_ref().unwrap_or(&name)),
        namespace: used.namespace,
        done: status.restored_bytes.unwrap_or(0).try_into().unwrap_or(0),
        total: bytes(Some(&volume.spec.size)).unwrap_or(0),
        unit: None,
    });
    Some(Entry::Volume { name, pods: used.pods, restore })
}

fn of_cluster(cluster: StorageCluster) -> Entry {
    let status = cluster.status.unwrap_or_default();
    let hosts = status.members.iter().filter_map(|member| Some((member.name.clone(), member.node.clone()?))).collect();
    let is_problem = |it: &&Condition| is(it, condition::STALLED, true) || is(it, condition::CSI_READY, false);
    let issues = status.conditions.iter().filter(is_problem).map(|it| issue("the StorageCluster", it)).collect();
    // During an update, the storage nodes that are done have the version of the newest.
    let newest = status.members.iter().filter_map(|member| member.version.as_ref()).max();
    let updated = status.members.iter().filter(|member| member.version.as_ref() == newest).count() as u64;
    let total = status.members.len() as u64;
    let work = condition::holding(&status.conditions, condition::RECONCILING).map(|reconciling| {
        let (done, total) = if updated < total { (updated, total) } else { (0, 0) };
        Work {
            title: format!("Operator: {}", reconciling.message),
            namespace: None,
            done,
            total,
            unit: Some("storage nodes"),
        }
    });
    Entry::Cluster { hosts, issues, work }
}

fn of_store(object: BackupStore) -> Option<Entry> {
    let (name, status) = (object.name_any(), object.status.unwrap_or_default());
    let is_problem = |it: &&Condition| is(it, condition::READY, false) || is(it, condition::DEGRADED, true);
    let store = Store {
        location: status.location.unwrap_or_default(),
        namespaces: object.spec.namespaces,
        backups: status.backups.and_then(|count| count.try_into().ok()),
        stored_bytes: bytes(status.stored.as_ref()),
        is_ready: condition::holding(&status.conditions, condition::READY).is_some(),
        checked: status.last_check_time.as_ref().map(time),
        issue: status.conditions.iter().find(is_problem).map(|it| issue(&format!("the BackupStore {name}"), it)),
    };
    Some(Entry::Store(name, store))
}

fn of_schedule(object: VolumeBackupSchedule) -> Option<Entry> {
    let (namespace, name) = (object.namespace()?, object.name_any());
    let (key, spec, status) = (format!("{namespace}/{name}"), object.spec, object.status.unwrap_or_default());
    let claims = status.claims.into_iter().map(|claim| ScheduledClaim {
        name: claim.name,
        last_backup: claim.last_backup_time.as_ref().map(time),
        is_overdue: claim.overdue,
        restore_test: claim.restore_test.map(|test| match test.result {
            RestoreTestResult::Passed => (time(&test.time), RestoreTest::Passed),
            RestoreTestResult::OnlyRead => (time(&test.time), RestoreTest::OnlyRead),
            RestoreTestResult::Failed => (time(&test.time), RestoreTest::Failed),
        }),
    });
    let kinds = [condition::READY, condition::PROTECTED, condition::RESTORE_TESTED];
    let problems = status.conditions.iter().filter(|it| kinds.iter().any(|kind| is(it, kind, false)));
    let issues = problems.map(|it| issue(&format!("the schedule {key}"), it)).collect();
    let (cron, store, is_suspended, next) =
        (spec.schedule, spec.store, spec.suspend, status.next_time.as_ref().map(time));
    Some(Entry::Schedule(
        key,
        Schedule { namespace, name, cron, store, is_suspended, next, claims: claims.collect(), issues },
    ))
}

fn of_backup(object: VolumeBackup) -> Option<Entry> {
    let (namespace, name) = (object.namespace()?, object.name_any());
    let status = object.status.clone().unwrap_or_default();
    let state = match (object.holding(condition::READY), object.holding(condition::STALLED)) {
        (_, Some(stalled)) => BackupState::Failed(stalled.message.clone()),
        (Some(_), None) => BackupState::Complete,
        (None, None) if status.completion_time.is_some() => BackupState::Failed(object.message().to_owned()),
        (None, None) => BackupState::Unfinished { done_bytes: bytes(status.done.as_ref()).unwrap_or(0) },
    };
    let backup = Backup {
        source: status.claim.or(object.spec.claim).unwrap_or_default(),
        volume_id: status.snapshot_id.as_ref().and_then(|id| id.split_once('@')).map_or("", |(id, _)| id).to_owned(),
        store: object.spec.store,
        taken: status.snapshot_time.as_ref().map(time),
        size_bytes: bytes(status.size.as_ref()).unwrap_or(0),
        is_block: status.volume_mode.as_deref() == Some("Block"),
        namespace: Some(namespace.clone()),
        name: name.clone(),
        state,
    };
    Some(Entry::Backup(format!("{namespace}/{name}"), backup))
}

fn of_mirror(object: VolumeMirror) -> Option<Entry> {
    let name = format!("{}/{}", object.namespace()?, object.name_any());
    let status = object.status.unwrap_or_default();
    let is_copying = |condition: &Condition| condition.reason == holdfast_reasons::Reason::Copying.code();
    let problem = status
        .conditions
        .iter()
        .find(|it| is(it, condition::READY, false) && !is_copying(it) || is(it, condition::DEGRADED, true));
    let mirror = Mirror {
        role: status.role.map_or("", |role| match role {
            MirrorStanding::Primary => "primary",
            MirrorStanding::Standby => "standby",
            MirrorStanding::Fenced => "fenced",
        }),
        term: status.term.map(i64::unsigned_abs),
        point_time: status.point_time.as_ref().map(time),
        members: status.claims,
        problem: problem.map(|condition| issue(&format!("the mirror {name}"), condition).reason),
    };
    Some(Entry::Mirror(name, mirror))
}

fn is(condition: &Condition, kind: &str, holds: bool) -> bool {
    condition.type_ == kind && condition.status == if holds { "True" } else { "False" }
}

/// The message of a condition has the cause and what to do.
fn issue(object: &str, condition: &Condition) -> Issue {
    let reason = Reason {
        code: condition.reason.clone(),
        message: format!("{object}: {}", condition.message),
        ..Reason::default()
    };
    Issue { reason, since: Some(time(&condition.last_transition_time)) }
}

pub fn time(time: &Time) -> SystemTime {
    time.0.into()
}

fn bytes(size: Option<&Quantity>) -> Option<u64> {
    quantity::bytes(size?).ok()
}
