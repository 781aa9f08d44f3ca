//! What is going on: rebuilds, moves, drains, backups, restores and updates.

use std::time::Instant;

use holdfast_views::{DiskLife, MoveState, NodeState, ReplicaCondition};

use crate::inventory::{BackupState, Inventory};
use crate::query::{node_path, volume_path};
use crate::state::State;
use crate::trend::Trend;
use crate::viewer::Viewer;

pub struct Activity {
    /// The same for as long as it goes on.
    pub key: String,
    pub title: String,
    pub link: Option<String>,
    pub owner: Owner,
    pub left: u64,
    /// `None`: the most that was ever left.
    pub total: Option<u64>,
    /// `None`: bytes.
    pub unit: Option<&'static str>,
}

/// Who may see an activity.
pub enum Owner {
    Cluster,
    Volume(Option<String>),
    Backup(Option<String>),
}

impl Activity {
    pub fn is_visible(&self, viewer: &Viewer) -> bool {
        match &self.owner {
            Owner::Cluster => viewer.sees_cluster,
            Owner::Volume(namespace) => viewer.volumes.includes(namespace.as_deref()),
            Owner::Backup(namespace) => viewer.backups.includes(namespace.as_deref()),
        }
    }
}

pub fn all(state: &State, inventory: &Inventory) -> Vec<Activity> {
    let work = inventory.work.iter().map(|(key, work)| Activity {
        key: key.clone(),
        title: work.title.clone(),
        link: None,
        owner: work.namespace.clone().map_or(Owner::Cluster, |namespace| Owner::Volume(Some(namespace))),
        left: work.total.saturating_sub(work.done),
        total: Some(work.total),
        unit: work.unit,
    });
    let backups = inventory.backups.iter().filter_map(|(key, backup)| {
        let BackupState::Unfinished { done_bytes } = backup.state else { return None };
        (backup.size_bytes > 0).then(|| Activity {
            key: format!("backup {key}"),
            title: format!("Backing up {}", backup.source),
            link: Some("/backups".to_owned()),
            owner: Owner::Backup(backup.namespace.clone()),
            left: backup.size_bytes.saturating_sub(done_bytes),
            total: Some(backup.size_bytes),
            unit: None,
        })
    });
    work.chain(drains(state)).chain(moves(state)).chain(backups).chain(rebuilds(state, inventory)).collect()
}

/// Records what is left of each activity, for the estimates of their ends.
pub fn note_progress(state: &mut State, inventory: &Inventory, now: Instant) {
    let mut former = std::mem::take(&mut state.progress);
    for Activity { key, left, .. } in all(state, inventory) {
        let trend = former.remove(&key).filter(|trend| left <= trend.largest);
        state.progress.entry(key).or_insert(trend.unwrap_or_else(|| Trend::new(now, left))).note(now, left);
    }
}

fn moves(state: &State) -> Option<Activity> {
    let plan = state.balance.as_ref().filter(|plan| plan.moves.iter().any(|it| it.state == MoveState::Planned))?;
    Some(Activity {
        key: "balance".to_owned(),
        title: "Balancing the disks".to_owned(),
        link: Some("/nodes".to_owned()),
        owner: Owner::Cluster,
        left: plan.bytes_left(),
        total: None,
        unit: None,
    })
}

fn drains(state: &State) -> impl Iterator<Item = Activity> {
    state.nodes.iter().filter_map(|node| {
        let leaves = |life| node.state == NodeState::Removing || life == DiskLife::Removing;
        let left = node.sum(|disk| if leaves(disk.state) { disk.replicas.into() } else { 0 });
        (left > 0).then(|| Activity {
            key: format!("drain {}", node.id),
            title: format!("Draining the storage of {}", node.name),
            link: Some(node_path(&node.name)),
            owner: Owner::Cluster,
            left,
            total: None,
            unit: Some("replicas"),
        })
    })
}

fn rebuilds<'a>(state: &'a State, inventory: &'a Inventory) -> impl Iterator<Item = Activity> + 'a {
    let replicas = state.volumes.values().flat_map(|it| it.volume.replicas.iter().map(|replica| (&it.volume, replica)));
    replicas.filter_map(|(volume, replica)| {
        let (verb, rebuild) = match replica.condition {
            ReplicaCondition::Rebuilding => ("Rebuilding", replica.rebuild.as_ref()),
            ReplicaCondition::Learner => ("Filling", replica.rebuild.as_ref()),
            ReplicaCondition::CatchingUp => ("Updating", None),
            _ => return None,
        };
        let rebuild = rebuild.filter(|rebuild| rebuild.bytes_copied < rebuild.bytes_listed);
        Some(Activity {
            key: format!("replica {} {}", replica.replica, rebuild.is_some()),
            title: format!("{verb} the replica of {} on {}", inventory.title_of(volume), replica.node),
            link: Some(volume_path(&volume.name)),
            owner: Owner::Volume(inventory.namespace_of(volume).map(str::to_owned)),
            left: rebuild.map_or(replica.behind, |rebuild| rebuild.bytes_listed - rebuild.bytes_copied),
            total: rebuild.map(|rebuild| rebuild.bytes_listed),
            unit: rebuild.is_none().then_some("log entries"),
        })
    })
}
