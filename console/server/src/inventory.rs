//! [`Inventory`]: what the platform knows beside the storage cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::time::SystemTime;

use holdfast_views::{Mirror, Reason, Volume};

use crate::viewer::Scope;

#[derive(Debug, Default)]
pub struct Inventory {
    /// The bound claims, by the name or the identifier of their volume.
    pub claims: BTreeMap<String, Vec<Claim>>,
    /// The pods that use a volume, by its name.
    pub pods: BTreeMap<String, Vec<String>>,
    /// The Kubernetes node of each storage node.
    pub hosts: BTreeMap<String, String>,
    /// The names of the StorageClasses of Holdfast.
    pub classes: BTreeSet<String>,
    pub stores: BTreeMap<String, Store>,
    /// By a key of the platform.
    pub schedules: BTreeMap<String, Schedule>,
    /// By the key with which a form names them.
    pub backups: BTreeMap<String, Backup>,
    /// By their names, which on Kubernetes are `NAMESPACE/NAME`.
    pub mirrors: BTreeMap<String, Mirror>,
    /// Problems and work of the cluster that only the platform knows.
    pub issues: Vec<Issue>,
    pub work: BTreeMap<String, Work>,
    /// What cannot be read, until when it could, and why. While there is an entry, the rest may be out of date.
    pub failures: BTreeMap<&'static str, (Option<SystemTime>, String)>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Claim {
    pub namespace: String,
    pub name: String,
    /// Distinguishes it from earlier and later claims of the same name.
    pub uid: String,
}

/// A problem.
#[derive(Clone, Debug, PartialEq)]
pub struct Issue {
    pub reason: Reason,
    pub since: Option<SystemTime>,
}

/// Something that is going on.
#[derive(Clone, Debug, PartialEq)]
pub struct Work {
    pub title: String,
    /// `None`: it concerns the cluster.
    pub namespace: Option<String>,
    pub done: u64,
    pub total: u64,
    /// `None`: bytes.
    pub unit: Option<&'static str>,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Store {
    pub location: String,
    /// The namespaces that may use it; empty: all.
    pub namespaces: Vec<String>,
    pub backups: Option<u64>,
    pub stored_bytes: Option<u64>,
    pub checked: Option<SystemTime>,
    pub is_ready: bool,
    pub issue: Option<Issue>,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Schedule {
    pub namespace: String,
    pub name: String,
    pub cron: String,
    pub store: String,
    pub is_suspended: bool,
    pub next: Option<SystemTime>,
    pub claims: Vec<ScheduledClaim>,
    pub issues: Vec<Issue>,
}

#[derive(Clone, Debug, PartialEq)]
pub struct ScheduledClaim {
    pub name: String,
    pub last_backup: Option<SystemTime>,
    pub is_overdue: bool,
    pub restore_test: Option<(SystemTime, RestoreTest)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RestoreTest {
    Passed,
    OnlyRead,
    Failed,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Backup {
    pub name: String,
    pub namespace: Option<String>,
    /// The name of its claim, or of its volume.
    pub source: String,
    /// Empty if it is not known.
    pub volume_id: String,
    pub store: String,
    pub taken: Option<SystemTime>,
    pub size_bytes: u64,
    /// Its claim was a raw device.
    pub is_block: bool,
    pub state: BackupState,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BackupState {
    Complete,
    Unfinished { done_bytes: u64 },
    Failed(String),
}

impl Inventory {
    /// A volume that several PersistentVolumes name belongs to none of their claims.
    pub fn claim_of(&self, volume: &Volume) -> Option<&Claim> {
        let mut claims = [&volume.name, &volume.id].into_iter().filter_map(|key| self.claims.get(key)).flatten();
        claims.next().filter(|_| claims.next().is_none())
    }

    pub fn namespace_of(&self, volume: &Volume) -> Option<&str> {
        self.claim_of(volume).map(|claim| &*claim.namespace)
    }

    /// The name by which people know a volume: `NAMESPACE/CLAIM`, or else its own.
    pub fn title_of(&self, volume: &Volume) -> String {
        self.claim_of(volume).map_or_else(|| volume.name.clone(), |claim| format!("{}/{}", claim.namespace, claim.name))
    }

    pub fn pods_of(&self, volume: &Volume) -> &[String] {
        self.pods.get(&volume.name).map_or(&[], Vec::as_slice)
    }

    pub fn mirrors_in(&self, scope: &Scope) -> impl Iterator<Item = (&String, &Mirror)> {
        self.mirrors.iter().filter(|(name, _)| scope.includes(namespace_in(name)))
    }

    /// The namespaces that have anything to show.
    pub fn namespaces(&self) -> BTreeSet<&str> {
        let of_claims = self.claims.values().flatten().map(|claim| &*claim.namespace);
        let of_schedules = self.schedules.values().map(|schedule| &*schedule.namespace);
        let of_mirrors = self.mirrors.keys().filter_map(|name| namespace_in(name));
        of_claims
            .chain(of_schedules)
            .chain(of_mirrors)
            .chain(self.backups.values().filter_map(|it| it.namespace.as_deref()))
            .collect()
    }
}

fn namespace_in(name: &str) -> Option<&str> {
    name.split_once('/').map(|(namespace, _)| namespace)
}
