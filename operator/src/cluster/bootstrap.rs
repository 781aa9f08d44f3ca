//! The bootstrap of a storage cluster, which happens once: chooses its initial members, lets others join, and
//! recognises an existing cluster on the disks.
//!
//! Pure: the input is the record and the state that the members reported, the output is the next step. The record is a
//! ConfigMap. It is written before any member gets a request, and the members' answers are recorded before anything
//! depends on them. After a crash at any point, the same step is therefore repeated with the same identifiers.
//!
//! Invariants:
//! 1. A new cluster identifier is generated only if *every* expected member reports an empty disk.
//! 2. Once the answer of an initial member is recorded, it never gets the bootstrap request again. If its disk is
//!    empty later, it has lost its votes, and joins as a new member.
//! 3. A disk with data that does not belong to this cluster is never touched.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use holdfast_reasons::Reason;
use serde::{Deserialize, Serialize};

const OWN_DISK: &str = "give it its own disk back, or an empty one if that is lost";

/// Number of initial members of the metadata plane. It is odd; three tolerate the loss of one, five the loss of two.
fn initial_member_count(members: usize) -> usize {
    match members {
        0..=2 => 1,
        3..=4 => 3,
        _ => 5,
    }
}

/// The bootstrap record, as stored in the ConfigMap.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Record {
    pub cluster_id: String,
    /// The initial members of the metadata plane. Empty if the cluster was recognised from its disks, not
    /// bootstrapped.
    #[serde(default, rename = "founders")]
    pub initial_members: Vec<InitialMember>,
    /// Disks of the initial members that have confirmed the bootstrap, by name of the member.
    #[serde(default, rename = "founded")]
    pub confirmed: BTreeMap<String, String>,
    /// The balancer begins in the mode `Full`. Clusters that former versions have created lack this.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub balances: bool,
}

/// One initial member. All fields are part of the bootstrap request, which is the same for all of them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct InitialMember {
    pub name: String,
    pub node_id: String,
    pub replica_id: String,
    pub zone: String,
}

impl Record {
    /// Whether all initial members have confirmed the bootstrap.
    pub fn is_bootstrapped(&self) -> bool {
        self.initial_members.iter().all(|initial| self.confirmed.contains_key(&initial.name))
    }
}

/// The state that a member reported.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reported {
    Nothing {
        why: String,
    },
    Empty {
        node_id: String,
    },
    /// Its disk is formatted for this cluster.
    Formatted {
        node_id: String,
        cluster_id: String,
        disk_id: String,
    },
    /// Its disk cannot be used.
    Unusable {
        why: String,
    },
}

/// The next step of the bootstrap.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Record a new cluster with these initial members, in this order.
    Mint { initial_members: Vec<(String, String)> },
    /// Record the existing cluster that the members belong to.
    Adopt { cluster_id: String },
    /// Record that these initial members have confirmed the bootstrap, with their disks.
    RecordBootstrapped { disks: BTreeMap<String, String> },
    /// Send the bootstrap request to these members.
    Bootstrap { names: Vec<String> },
    /// Send the request to join the recorded cluster to these storage nodes.
    Join { names: Vec<String> },
    /// Nothing to do: every storage node that answers is a member.
    Complete { silent: Vec<String> },
    /// Nothing to do until these storage nodes answer.
    Wait { silent: Vec<String>, why: String },
    /// Nothing to do until a person has acted.
    Stuck { reason: Reason, message: String },
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Step::Mint { initial_members } => {
                let names: Vec<&str> = initial_members.iter().map(|(name, _)| name.as_str()).collect();
                write!(f, "record a new storage cluster of {}", names.join(", "))
            }
            Step::Adopt { cluster_id } => write!(f, "record the existing storage cluster {cluster_id}"),
            Step::RecordBootstrapped { disks } => {
                let names: Vec<&str> = disks.keys().map(String::as_str).collect();
                write!(f, "record that {} have bootstrapped", names.join(", "))
            }
            Step::Bootstrap { names } => write!(f, "bootstrap the storage cluster on {}", names.join(", ")),
            Step::Join { names } => write!(f, "add {} to the storage cluster", names.join(", ")),
            Step::Complete { .. } => f.write_str("nothing to do: all are members"),
            Step::Wait { why, .. } => write!(f, "wait: {why}"),
            Step::Stuck { message, .. } => write!(f, "stalled: {message}"),
        }
    }
}

/// Takes one storage node of each zone in turn, so that the initial members are in as many zones as possible.
pub fn spread_over_zones(members: Vec<(String, Option<String>)>) -> Vec<String> {
    let mut counts: BTreeMap<Option<String>, usize> = BTreeMap::new();
    let with_turn = |(name, zone)| (*counts.entry(zone).and_modify(|count| *count += 1).or_default(), name);
    let mut turns: Vec<(usize, String)> = members.into_iter().map(with_turn).collect();
    turns.sort_by_key(|(turn, _)| *turn);
    turns.into_iter().map(|(_, name)| name).collect()
}

/// Decides the next step. `expected`: all storage nodes, those that become initial members first. `reported`: what each
/// has reported.
pub fn next(expected: &[String], reported: &BTreeMap<String, Reported>, record: Option<&Record>) -> Step {
    if let Some(stuck) = stuck(reported, record) {
        return stuck;
    }
    let silent: Vec<String> = expected
        .iter()
        .filter(|name| matches!(reported.get(*name), None | Some(Reported::Nothing { .. })))
        .cloned()
        .collect();
    let why = silent.first().map(|name| match reported.get(name) {
        Some(Reported::Nothing { why }) => format!("{name}: {why}"),
        _ => format!("{name} has not reported yet"),
    });
    let Some(record) = record else {
        return unrecorded(expected, reported, silent, why);
    };
    let disks: BTreeMap<String, String> = record
        .initial_members
        .iter()
        .filter(|initial| !record.confirmed.contains_key(&initial.name))
        .filter_map(|initial| match reported.get(&initial.name) {
            Some(Reported::Formatted { disk_id, .. }) => Some((initial.name.clone(), disk_id.clone())),
            _ => None,
        })
        .collect();
    if !disks.is_empty() {
        return Step::RecordBootstrapped { disks };
    }
    let empty = |name: &String| matches!(reported.get(name), Some(Reported::Empty { .. }));
    let to_bootstrap: Vec<String> = record
        .initial_members
        .iter()
        .filter(|initial| !record.confirmed.contains_key(&initial.name))
        .map(|initial| initial.name.clone())
        .collect();
    if !to_bootstrap.is_empty() {
        let names: Vec<String> = to_bootstrap.iter().filter(|name| empty(name)).cloned().collect();
        if names.is_empty() {
            let why = why.unwrap_or_else(|| "its initial members have not answered".to_owned());
            return Step::Wait { silent, why };
        }
        return Step::Bootstrap { names };
    }
    let names: Vec<String> = expected.iter().filter(|name| empty(name)).cloned().collect();
    if names.is_empty() { Step::Complete { silent } } else { Step::Join { names } }
}

fn unrecorded(
    expected: &[String],
    reported: &BTreeMap<String, Reported>,
    silent: Vec<String>,
    why: Option<String>,
) -> Step {
    let reported_cluster_id = reported.values().find_map(|reported| match reported {
        Reported::Formatted { cluster_id, .. } => Some(cluster_id.clone()),
        _ => None,
    });
    if let Some(cluster_id) = reported_cluster_id {
        return Step::Adopt { cluster_id };
    }
    if let Some(why) = why {
        return Step::Wait { silent, why };
    }
    let empty = expected.iter().filter_map(|name| match reported.get(name) {
        Some(Reported::Empty { node_id }) => Some((name.clone(), node_id.clone())),
        _ => None,
    });
    Step::Mint { initial_members: empty.take(initial_member_count(expected.len())).collect() }
}

fn stuck(reported: &BTreeMap<String, Reported>, record: Option<&Record>) -> Option<Step> {
    let mut clusters: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    let mut ids: BTreeMap<&str, &str> = BTreeMap::new();
    for (name, reported) in reported {
        let node_id = match reported {
            Reported::Formatted { node_id, cluster_id, .. } => {
                clusters.entry(cluster_id).or_default().push(name);
                node_id
            }
            Reported::Empty { node_id } => node_id,
            Reported::Nothing { .. } | Reported::Unusable { .. } => continue,
        };
        if let Some(other) = ids.insert(node_id, name) {
            let message = format!(
                "{other} and {name} have the same identifier {node_id}: one runs with a copy of the disk or \
                 of the certificate of the other. For the one with the copy: {OWN_DISK}"
            );
            return Some(Step::Stuck { reason: Reason::SameIdentity, message });
        }
    }
    let expected = record.map(|record| record.cluster_id.as_str());
    let foreign: Vec<String> = clusters
        .iter()
        .filter(|(cluster, _)| expected.is_some_and(|expected| expected != **cluster))
        .map(|(cluster, names)| format!("{} of {cluster}", names.join(", ")))
        .collect();
    if !foreign.is_empty() {
        // If all disks agree with each other, the record is more likely to be wrong than they are.
        let remedy = if clusters.len() == 1 {
            "If these are the right disks, restore the ConfigMap with their bootstrap record, or delete the present one. \
             Otherwise, for each of these storage nodes"
        } else {
            "For each of these storage nodes"
        };
        let message = format!(
            "some disks belong to another storage cluster: {}; this one is {}. Erase none of them. {remedy}: {OWN_DISK}",
            foreign.join("; "),
            expected.unwrap_or_default()
        );
        return Some(Step::Stuck { reason: Reason::ForeignCluster, message });
    }
    if clusters.len() > 1 {
        let list: Vec<String> =
            clusters.iter().map(|(cluster, names)| format!("{} of {cluster}", names.join(", "))).collect();
        let message = format!(
            "the disks belong to different storage clusters: {}. Erase none of them. For each storage node of the wrong \
             cluster: {OWN_DISK}",
            list.join("; ")
        );
        return Some(Step::Stuck { reason: Reason::DifferentClusters, message });
    }
    // After the bootstrap a single bad disk does not stop the cluster; it appears in the state of that member.
    if record.is_none() {
        let bad: Vec<String> = reported
            .iter()
            .filter_map(|(name, reported)| match reported {
                Reported::Unusable { why } => Some(format!("{name}: {why}")),
                _ => None,
            })
            .collect();
        if !bad.is_empty() && clusters.is_empty() {
            return Some(Step::Stuck { reason: Reason::DiskUnusable, message: bad.join("; ") });
        }
    }
    None
}

/// All storage nodes to ask: the expected ones, and initial members in the record that are not expected any more.
/// These keep their role for as long as they exist.
pub fn members_to_probe(expected: &[String], record: Option<&Record>) -> Vec<String> {
    let mut names: Vec<String> = expected.to_vec();
    let known: BTreeSet<&String> = expected.iter().collect();
    let missing =
        record.iter().flat_map(|record| &record.initial_members).filter(|initial| !known.contains(&initial.name));
    names.extend(missing.map(|initial| initial.name.clone()));
    names
}

#[cfg(test)]
mod tests;
