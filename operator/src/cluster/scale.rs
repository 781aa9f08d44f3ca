//! Decides how many pods each group has now, on the way to the desired number. Pure.
//!
//! Storage nodes that store data are counted even if Kubernetes does not know them: their StatefulSet may be new, or
//! restored from an old backup.
//!
//! A group grows immediately. If a member is being removed and is desired again, the removal is cancelled. A member
//! that was removed permanently returns as a new one, with another disk and identifier.
//!
//! A group shrinks by one member at a time, the last one first, because a StatefulSet can remove no other. The member
//! serves while its replicas are moved to other storage nodes. Its pod and then its claim are deleted only after the
//! metadata plane has reported that it stores nothing and was removed permanently. The metadata plane refuses a
//! removal that would leave too few replicas.

use std::collections::BTreeMap;

use holdfast_wire_api::v1;

use super::observed::{Catalogue, Observed};
use super::safety::{self, Change};
use super::validate::ValidCluster;

/// Most members of one group; the API has the same limit.
const MEMBERS_MAX: i32 = 64;

/// The number of pods of each group, and what has to be done to change it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Scale {
    /// Desired pods of each group at the moment.
    pub replicas: BTreeMap<String, i32>,
    /// The member to remove next: its replicas are moved to other storage nodes.
    pub remove: Option<String>,
    /// Members whose removal has to be cancelled.
    pub keep: Vec<String>,
    /// Claims to delete, of members that were removed permanently.
    pub claims: Vec<String>,
    /// Groups that were removed from the spec, with the number of pods that each still has. Zero: only its objects are
    /// left.
    pub leaving: BTreeMap<String, i32>,
    /// What shrinking waits for.
    pub waits: Option<String>,
}

/// Decides from pods, claims, identifiers and the current size of each StatefulSet.
pub fn plan(cluster: &ValidCluster, observed: &Observed) -> Scale {
    let layout = &cluster.layout;
    let catalogue = observed.known();
    let Observed { replicas: current, claims, node_ids, .. } = observed;
    let retired = catalogue.map(Catalogue::retired).unwrap_or_default();
    let is_retired = |name: &str| node_ids.get(name).is_some_and(|id| retired.contains(id));
    // If the Secret with the identifiers was lost, only the disk still shows whose claim it is.
    let has_retired_disk = |claim: &str| observed.node_of_claim(claim).is_some_and(|id| retired.contains(&id));
    let state = |name: &str| catalogue.and_then(|catalogue| catalogue.state_of(name));
    // Until the metadata plane answers, existing claims show which members store data: the StatefulSet may be older.
    let stores_data = |group: &str, ordinal: i32| match catalogue {
        Some(_) => state(&layout.pod(group, ordinal)).is_some_and(|state| state != v1::NodeState::Removed),
        None => observed.may_lack_members(group) && claims.contains_key(&layout.claim(group, ordinal)),
    };
    let mut plan = Scale::default();
    let busy = catalogue.is_some_and(|c| c.nodes.iter().any(|node| node.state() == v1::NodeState::Removing));
    let requested = cluster.groups.iter().map(|group| (&group.name, group.replicas));
    let is_desired = |name: &String| cluster.groups.iter().any(|group| group.name == *name);
    let leaving = current.keys().filter(|name| !is_desired(name)).map(|name| (name, 0));
    for (group, replicas) in requested.chain(leaving) {
        let holding = (0..MEMBERS_MAX).rev().find(|ordinal| stores_data(group, *ordinal)).map_or(0, |last| last + 1);
        let now = current.get(group).copied().unwrap_or(0).max(holding);
        let mut count = replicas.max(now);
        let last = layout.pod(group, now - 1);
        let stays = (0..replicas.min(now)).map(|ordinal| layout.pod(group, ordinal));
        plan.keep.extend(stays.filter(|name| state(name) == Some(v1::NodeState::Removing)));
        if now > replicas {
            match (catalogue, state(&last)) {
                (None, _) => plan.waits = Some(format!("waiting for the metadata plane before {last} is removed")),
                (Some(_), None | Some(v1::NodeState::Removed)) => count = now - 1,
                (Some(_), Some(v1::NodeState::Removing)) => {
                    plan.waits = Some(format!("removing {last}: its replicas are being moved to other storage nodes"));
                }
                (Some(_), Some(_)) if busy || plan.remove.is_some() => {
                    plan.waits = Some(format!("{last} is removed after other storage nodes"));
                }
                (Some(_), Some(_)) => {
                    plan.waits = Some(format!("removing {last}: its replicas are being moved to other storage nodes"));
                    plan.remove = Some(last.clone());
                }
            }
        }
        if now <= replicas {
            // The pod and the claim of the removed member are deleted first, and its identifier with them.
            let new = (now..count).find(|ordinal| is_retired(&layout.pod(group, *ordinal)));
            count = if is_retired(&last) { now - 1 } else { new.unwrap_or(count) };
            if count < replicas {
                let name = layout.pod(group, count);
                plan.waits = Some(format!("{name} was removed permanently: creating it again as a new storage node"));
            }
        }
        // The disk behind the claim of a member that was removed permanently is not needed any more.
        for ordinal in count.min(now)..MEMBERS_MAX {
            let pod = layout.pod(group, ordinal);
            let claim = layout.claim(group, ordinal);
            let may_go = || safety::may(Change::DeleteDisk { member: &pod }, cluster, observed).is_ok();
            // The claim of a new member with the same name may be created before its pod.
            let is_of_successor = ordinal < replicas && !is_retired(&pod) && !has_retired_disk(&claim);
            if claims.contains_key(&claim) && !is_of_successor && may_go() {
                plan.claims.push(claim);
                // A new member with that name would use the old claim, so it has to wait until the claim is deleted.
                count = count.min(ordinal.max(now.min(replicas)));
            }
        }
        if is_desired(group) {
            plan.replicas.insert(group.clone(), count);
        } else {
            plan.leaving.insert(group.clone(), count);
        }
    }
    plan
}

#[cfg(test)]
mod tests {
    use holdfast_types::id::NodeId;

    use super::*;
    use crate::cluster::observed::{Claim, Disk, Kept, Pod};
    use crate::cluster::validate::tests::three;

    fn id(i: usize) -> NodeId {
        NodeId::from_bytes([u8::try_from(i + 1).unwrap(); 16]).unwrap()
    }

    fn name(i: usize) -> String {
        format!("main-main-{i}")
    }

    fn catalogue(states: &[v1::NodeState]) -> Catalogue {
        let node = |(i, state): (usize, &v1::NodeState)| v1::ClusterNode {
            name: name(i),
            node_id: id(i).to_string(),
            state: (*state).into(),
            ..v1::ClusterNode::default()
        };
        Catalogue { nodes: states.iter().enumerate().map(node).collect(), ..Catalogue::default() }
    }

    fn observed(now: i32, claims: &[&str], pods: usize) -> Observed {
        Observed {
            replicas: BTreeMap::from([("main".to_owned(), now)]),
            claims: claims.iter().map(|claim| ((*claim).to_owned(), Claim::default())).collect(),
            pods: (0..pods).map(|i| (name(i), Pod::default())).collect(),
            node_ids: (0..6).map(|i| (name(i), id(i))).collect(),
            ..Observed::default()
        }
    }

    fn answered(observed: Observed, catalogue: Catalogue) -> Scale {
        plan(&three(), &Observed { catalogue: Some(Ok(catalogue)), ..observed })
    }

    fn planned(now: i32, states: &[v1::NodeState], claims: &[&str], pods: usize) -> Scale {
        answered(observed(now, claims, pods), catalogue(states))
    }

    use v1::NodeState::{Active, Removed, Removing};

    #[test]
    fn a_group_grows_at_once() {
        assert_eq!(planned(0, &[], &[], 0).replicas["main"], 3);
        assert_eq!(planned(2, &[Active, Active], &[], 2).replicas["main"], 3);
    }

    #[test]
    fn a_pod_is_deleted_only_after_its_member_stores_nothing() {
        let requested = planned(5, &[Active; 5], &[], 5);
        assert_eq!((requested.replicas["main"], requested.remove.as_deref()), (5, Some("main-main-4")));
        let moving = planned(5, &[Active, Active, Active, Active, Removing], &[], 5);
        assert_eq!((moving.replicas["main"], moving.remove), (5, None));
        let gone = planned(5, &[Active, Active, Active, Active, Removed], &["disk-main-main-4"], 5);
        assert_eq!((gone.replicas["main"], gone.claims.len()), (4, 0), "its pod still has the claim");
        let clean = planned(4, &[Active, Active, Active, Active, Removed], &["disk-main-main-4"], 4);
        assert_eq!(clean.claims, ["disk-main-main-4"]);
        assert_eq!(clean.remove.as_deref(), Some("main-main-3"), "the next one follows");
    }

    #[test]
    fn a_group_removed_from_the_spec_is_removed_member_by_member() {
        let former = |now: i32, claims: &[&str], pods: usize| {
            let mut observed = observed(3, claims, 3);
            observed.replicas.insert("b".to_owned(), now);
            for i in 0..2 {
                observed.node_ids.insert(format!("main-b-{i}"), id(10 + i));
                if i < pods {
                    observed.pods.insert(format!("main-b-{i}"), Pod::default());
                }
            }
            observed
        };
        let states = |states: [v1::NodeState; 2]| {
            let mut catalogue = catalogue(&[Active; 3]);
            catalogue.nodes.extend(states.into_iter().enumerate().map(|(i, state)| v1::ClusterNode {
                name: format!("main-b-{i}"),
                node_id: id(10 + i).to_string(),
                state: state.into(),
                ..v1::ClusterNode::default()
            }));
            catalogue
        };
        let planned = |observed: Observed, of: [v1::NodeState; 2]| answered(observed, states(of));
        let requested = planned(former(2, &[], 2), [Active, Active]);
        assert_eq!((requested.leaving["b"], requested.remove.as_deref()), (2, Some("main-b-1")));
        assert_eq!(requested.replicas.keys().collect::<Vec<_>>(), ["main"]);
        let next = planned(former(1, &["disk-main-b-1"], 1), [Active, Removed]);
        assert_eq!((next.remove.as_deref(), next.claims), (Some("main-b-0"), vec!["disk-main-b-1".to_owned()]));
        let last = planned(former(0, &["disk-main-b-0"], 0), [Removed, Removed]);
        assert_eq!((last.leaving["b"], last.claims, last.waits), (0, vec!["disk-main-b-0".to_owned()], None));
    }

    #[test]
    fn without_the_metadata_plane_no_member_is_removed() {
        let plan = plan(&three(), &observed(4, &[], 0));
        assert_eq!((plan.replicas["main"], plan.remove), (4, None));
    }

    #[test]
    fn members_with_data_get_a_pod_even_if_their_stateful_set_is_new() {
        let claims: Vec<String> = (0..5).map(|i| format!("disk-main-main-{i}")).collect();
        let claims: Vec<&str> = claims.iter().map(String::as_str).collect();
        let again = planned(0, &[Active; 5], &claims, 0);
        assert_eq!((again.replicas["main"], again.remove.as_deref()), (5, Some("main-main-4")));
        assert_eq!(planned(3, &[Active; 5], &[], 3).replicas["main"], 5, "the StatefulSet is from a backup");
        let mut unknown = observed(0, &claims, 0);
        unknown.replicas.clear();
        assert_eq!(plan(&three(), &unknown).replicas["main"], 5, "the metadata plane has not answered yet");
    }

    #[test]
    fn the_removal_of_a_member_that_is_desired_again_is_cancelled() {
        let plan = planned(3, &[Active, Active, Removing], &[], 3);
        assert_eq!((plan.replicas["main"], plan.keep), (3, vec!["main-main-2".to_owned()]));
        let shrinking = planned(4, &[Active, Active, Active, Removing], &[], 4);
        assert_eq!(shrinking.keep, Vec::<String>::new());
    }

    #[test]
    fn a_removed_member_is_deleted_completely_before_it_is_created_again() {
        let running = planned(3, &[Active, Active, Removed], &["disk-main-main-2"], 3);
        assert_eq!((running.replicas["main"], running.claims.len()), (2, 0));
        let claimed = planned(2, &[Active, Active, Removed], &["disk-main-main-2"], 2);
        assert_eq!((claimed.replicas["main"], claimed.claims.len()), (2, 1));
        let identified = planned(2, &[Active, Active, Removed], &[], 2);
        assert_eq!(identified.replicas["main"], 2, "its Secret still has the former identifier");
        assert!(identified.waits.is_some());
        let mut fresh = observed(2, &[], 2);
        fresh.node_ids.insert(name(2), id(9));
        let former = catalogue(&[Active, Active, Removed]);
        assert_eq!(answered(fresh.clone(), former.clone()).replicas["main"], 3);
        fresh.claims.insert("disk-main-main-2".to_owned(), Claim::default());
        let claiming = answered(fresh.clone(), former.clone());
        assert_eq!((claiming.replicas["main"], claiming.claims.len()), (3, 0), "the new claim precedes its pod");
        fresh.replicas.insert("main".to_owned(), 3);
        fresh.pods.insert(name(2), Pod::default());
        let joining = answered(fresh, former);
        assert_eq!((joining.replicas["main"], joining.claims.len()), (3, 0), "the claim of the new one is kept");
    }

    #[test]
    fn the_claim_of_a_removed_member_is_recognised_by_its_disk_if_its_identifier_was_lost() {
        let deleted_claims = |node_of_disk: NodeId| {
            let mut observed = observed(2, &[], 2);
            observed.node_ids.insert(name(2), id(9));
            let claim = Claim { disk: Some("disk".to_owned()), ..Claim::default() };
            observed.claims.insert("disk-main-main-2".to_owned(), claim);
            let kept = Kept { node: node_of_disk, policy: "Delete".to_owned(), resumed: None };
            observed.disks.insert("disk".to_owned(), Disk { kept: Some(kept), ..Disk::default() });
            answered(observed, catalogue(&[Active, Active, Removed])).claims
        };
        assert_eq!(deleted_claims(id(2)), ["disk-main-main-2"]);
        assert!(deleted_claims(id(9)).is_empty(), "the disk of its successor is kept");
    }
}
