//! `holdfast backup restore --all`: the Kubernetes objects that bring the claims of a namespace back.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, ensure};
use holdfast_backup_format::{Claim, Summary};
use holdfast_backup_mover::{BackupState, BackupStore, ListedBackup};
use holdfast_backup_repository::BackupId;
use holdfast_types::id::VolumeId;
use serde_json::{Value, json};

use super::list::time;
use crate::args::RestoreAll;
use crate::output::print_json;

/// A claim whose last backup is this much older than the newest of the namespace was probably deleted: longer than a month.
const OLD_AFTER_MS: u64 = 35 * 86_400_000;
/// How long a whole group is preferred to later backups of some of its claims: more than a weekly schedule needs.
const GROUP_PREFERRED_MS: u64 = 8 * 86_400_000;

struct Candidate {
    line: VolumeId,
    id: BackupId,
    summary: Summary,
    claim: Claim,
    is_damaged: bool,
}

pub async fn run(store: &BackupStore, options: &RestoreAll) -> Result<()> {
    let namespace = options.namespace.as_deref().unwrap_or_default().trim();
    let cluster = options.from_cluster.as_deref().unwrap_or_default().trim().to_ascii_lowercase();
    let mut all = candidates(store).await?;
    all.retain(|Candidate { claim, summary, .. }| {
        let is_early = options.before.is_none_or(|time| summary.snapshot_unix_ms < time);
        claim.namespace == namespace && claim.cluster_id.starts_with(&cluster) && is_early
    });
    ensure!(
        !all.is_empty(),
        "the store has no such backup in namespace {namespace:?}; `holdfast backup list` shows all"
    );
    check_one_cluster(&all)?;
    let (chosen, warnings) = choose(&all, options.include_old);
    warnings.iter().for_each(|warning| eprintln!("holdfast: warning: {namespace}/{warning}"));
    ensure!(!chosen.is_empty(), "no backup of namespace {namespace:?} can be restored completely");
    let (excepted, chosen): (Vec<_>, Vec<_>) =
        chosen.into_iter().partition(|candidate| options.except.contains(&candidate.claim.name));
    excepted.iter().for_each(|candidate| eprintln!("{namespace}/{}: left as it is", candidate.claim.name));
    for Candidate { id, summary, claim, .. } in &chosen {
        eprintln!("{namespace}/{}: backup {id} of {}", claim.name, time(summary.snapshot_unix_ms));
    }
    let items: Vec<Value> = chosen.iter().flat_map(|candidate| objects(candidate, options)).collect();
    print_json(&json!({ "apiVersion": "v1", "kind": "List", "items": items }))
}

async fn candidates(store: &BackupStore) -> Result<Vec<Candidate>> {
    let mut all = Vec::new();
    for line in store.lines().await? {
        let damaged = store.damaged(line).await?;
        for ListedBackup { id, state, .. } in store.list(line).await? {
            match state {
                BackupState::Complete(mut summary) => {
                    let (claim, is_damaged) = (summary.claim.take(), damaged.contains(&id));
                    all.extend(claim.map(|claim| Candidate { line, id, summary: *summary, claim, is_damaged }));
                }
                BackupState::Unreadable(error) => eprintln!("holdfast: warning: backup {id} is left out: {error}"),
                BackupState::Unfinished => {}
            }
        }
    }
    Ok(all)
}

fn check_one_cluster(all: &[Candidate]) -> Result<()> {
    let mut clusters: BTreeMap<&str, (BTreeSet<&str>, u64)> = BTreeMap::new();
    for Candidate { claim, summary, .. } in all {
        let (claims, newest) = clusters.entry(&claim.cluster_id).or_default();
        claims.insert(&claim.name);
        *newest = summary.snapshot_unix_ms.max(*newest);
    }
    let describe = |(id, (claims, newest)): (&&str, &(BTreeSet<&str>, u64))| {
        format!("\n  {}: {} claims, last backup at {}", id.escape_default(), claims.len(), time(*newest))
    };
    ensure!(
        clusters.len() == 1,
        "several storage clusters have backups of this namespace; choose one with --from-cluster ID:{}",
        clusters.iter().map(describe).collect::<String>()
    );
    Ok(())
}

/// The backup of each claim, and warnings that begin with the name of a claim.
fn choose(all: &[Candidate], include_old: bool) -> (Vec<&Candidate>, Vec<String>) {
    let taken = |candidate: &Candidate| candidate.summary.snapshot_unix_ms;
    let mut groups: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    let mut claims: BTreeMap<&str, Vec<&Candidate>> = BTreeMap::new();
    for candidate in all {
        claims.entry(&candidate.claim.name).or_default().push(candidate);
        let members = groups.entry(&candidate.claim.group).or_default();
        members.extend((!candidate.is_damaged).then_some(candidate.claim.name.as_str()));
    }
    claims.values_mut().for_each(|backups| backups.sort_by_key(|backup| Reverse((taken(backup), backup.id))));
    let is_whole =
        |of: &Candidate| !of.is_damaged && groups[of.claim.group.as_str()].len() >= of.claim.group_size as usize;
    let newest_whole = |name: &str| claims[name].iter().copied().find(|backup| is_whole(backup));
    // A group is given up only if it is old, or if each of its claims has a later backup.
    let is_current = |of: &Candidate, later: &Candidate| {
        let has_no_later = |name: &&str| newest_whole(name).is_some_and(|last| last.claim.group == of.claim.group);
        taken(of) + GROUP_PREFERRED_MS >= taken(later) && groups[of.claim.group.as_str()].iter().any(has_no_later)
    };
    let newest = all.iter().map(taken).max().unwrap_or(0);
    let (mut chosen, mut warnings) = (Vec::new(), Vec::new());
    for (name, backups) in &claims {
        let last = backups[0];
        if !include_old && taken(last) + OLD_AFTER_MS < newest {
            warnings
                .push(format!("{name} is left out: its last backup is of {}; add --include-old", time(taken(last))));
            continue;
        }
        let Some(best) = newest_whole(name).or(backups.iter().copied().find(|backup| !backup.is_damaged)) else {
            warnings
                .push(format!("{name} is left out: all its backups are damaged; see `backup restore --skip-damaged`"));
            continue;
        };
        let of_group = backups.iter().copied().find(|backup| !backup.claim.group.is_empty() && is_whole(backup));
        let best = of_group.filter(|of_group| is_current(of_group, best)).unwrap_or(best);
        if !is_whole(best) {
            warnings.push(format!("{name}: other backups of its group are missing or damaged"));
        } else if best.id != last.id {
            let why = if last.is_damaged { "it is damaged" } else { "the other claims have none of that instant" };
            warnings.push(format!("{name}: the later backup {} is not used, because {why}", last.id));
        } else if of_group.is_some_and(|of_group| of_group.id != best.id) {
            warnings.push(format!("{name}: its backup is not of the same instant as those of its former group"));
        }
        chosen.push(best);
    }
    (chosen, warnings)
}

fn objects(Candidate { line, id, summary, claim, .. }: &Candidate, options: &RestoreAll) -> [Value; 2] {
    let name = format!("restore-{id}");
    let class = options.storage_class.as_ref().or(Some(&claim.storage_class).filter(|class| !class.is_empty()));
    let backup = json!({
        "apiVersion": "holdfast.dev/v1alpha1",
        "kind": "VolumeBackup",
        "metadata": { "name": name, "namespace": claim.namespace },
        "spec": { "store": options.store_name, "existing": format!("{line}/{id}") },
    });
    let claim = json!({
        "apiVersion": "v1",
        "kind": "PersistentVolumeClaim",
        "metadata": { "name": claim.name, "namespace": claim.namespace, "labels": claim.labels },
        "spec": {
            "storageClassName": class,
            "accessModes": claim.access_modes,
            "volumeMode": claim.volume_mode,
            "resources": { "requests": { "storage": summary.size_bytes.to_string() } },
            "dataSourceRef": { "apiGroup": "holdfast.dev", "kind": "VolumeBackup", "name": name },
        },
    });
    [backup, claim]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn candidate(name: &str, unix_ms: u64, group: &str) -> Candidate {
        let summary = json!({
            "volume_id": "00000000-0000-0000-0000-000000000001", "volume_name": "v", "snapshot_id": "s",
            "snapshot_unix_ms": unix_ms, "size_bytes": 1, "logical_block_bytes": 512, "replicas": 1, "labels": {},
        });
        let group_size = if group.is_empty() { 0 } else { 2 };
        let claim = Claim { name: name.into(), group: group.into(), group_size, ..Claim::default() };
        let summary: Summary = serde_json::from_value(summary).unwrap();
        Candidate { line: summary.volume_id, id: BackupId::after(None, unix_ms, 0), summary, claim, is_damaged: false }
    }

    #[test]
    fn a_group_is_chosen_only_if_all_its_backups_are_complete() {
        let all =
            [("data", 1, "a"), ("log", 1, "a"), ("data", 2, "b"), ("new", 3, "c"), ("own", 5, ""), ("own", 4, "")];
        let all = all.map(|(name, unix_ms, group)| candidate(name, unix_ms, group));
        assert_eq!(chosen(&all, false), ("data@1 log@1 new@3 own@5".into(), 2));
    }

    /// The choice, and the number of warnings.
    fn chosen(all: &[Candidate], include_old: bool) -> (String, usize) {
        let (chosen, warnings) = choose(all, include_old);
        let chosen: Vec<_> = chosen.iter().map(|of| format!("{}@{}", of.claim.name, of.id.unix_ms())).collect();
        (chosen.join(" "), warnings.len())
    }

    #[test]
    fn neither_damage_nor_a_later_backup_of_one_claim_splits_a_group() {
        let all =
            [("data", 1, "a"), ("log", 1, "a"), ("data", 2, "b"), ("log", 2, "b"), ("data", 3, ""), ("log", 4, "")];
        let mut all = all.map(|(name, unix_ms, group)| candidate(name, unix_ms, group));
        assert_eq!(chosen(&all, false), ("data@3 log@4".into(), 2));
        assert_eq!(chosen(&all[..5], false), ("data@2 log@2".into(), 1));
        all[3].is_damaged = true;
        assert_eq!(chosen(&all[..4], false), ("data@1 log@1".into(), 2));
    }

    #[test]
    fn old_claims_are_left_out_and_two_clusters_are_refused() {
        let mut all = [candidate("data", 2 * OLD_AFTER_MS, ""), candidate("gone", 1, "")];
        assert_eq!((choose(&all, false).0.len(), choose(&all, false).1.len(), choose(&all, true).0.len()), (1, 1, 2));
        all[1].claim.cluster_id = "staging".into();
        assert!(check_one_cluster(&all).unwrap_err().to_string().contains("staging: 1 claims"));
    }
}
