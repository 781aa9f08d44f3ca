//! Assigns identifiers to storage nodes. Pure except for the random numbers of new ones.
//!
//! A disk is formatted for the identifier of its storage node, so an identifier outlives pods, objects and Secrets. It
//! is dropped only after the metadata plane has removed the storage node permanently and neither pod nor claim is
//! left. Until then it is kept, even if the spec does not include the storage node at the moment. If an identifier is
//! missing, it is looked up in all places that may have it before a new one is generated.
//!
//! A StatefulSet cannot drop a pod while it keeps later ones. So a desired storage node in that place gets a new
//! identifier as soon as it is removed, and joins when its disk is empty.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use holdfast_types::id::NodeId;

use super::bootstrap::Reported;
use super::certificates::{CertificateError, mint};
use super::observed::{Catalogue, Disk, Observed};
use super::validate::{Group, ValidCluster};
use crate::bugs;

/// Returns the identifiers by name. `stored`: those in the Secret. Storage nodes whose identifier cannot be determined
/// yet are missing.
///
/// # Errors
/// There are no random numbers.
pub fn decide(
    cluster: &ValidCluster,
    observed: &Observed,
    stored: &BTreeMap<String, NodeId>,
) -> Result<BTreeMap<String, NodeId>, CertificateError> {
    let catalogue = observed.known();
    let retired = catalogue.map(Catalogue::retired).unwrap_or_default();
    let layout = &cluster.layout;
    let is_left =
        |member: &String| observed.pods.contains_key(member) || observed.claims.contains_key(&layout.claim_of(member));
    let is_desired = observed.members(cluster);
    let keeping_their_pods = members_before_last(cluster, catalogue);
    let ended = |member: &String, id: &NodeId| {
        let is_unknown = || catalogue.is_some_and(|known| !known.knows(*id)) && !is_desired.contains(member);
        let is_renewed = retired.contains(id) && keeping_their_pods.contains(member);
        is_renewed || (!is_left(member) && (retired.contains(id) || is_unknown()))
    };
    // After Kubernetes was restored from an old backup, the identifier in the Secret may be outdated: the catalogue,
    // or the disk of the storage node, has a newer one. The metadata plane may need this storage node before it can
    // answer. Then the disk decides if the storage node itself reports that it cannot use it.
    let is_outdated = |member: &String, id: &NodeId| {
        let of_disk = observed.node_of_claim(&layout.claim_of(member));
        let is_another = |other: &NodeId| other != id && !retired.contains(other);
        let Some(known) = catalogue else {
            let is_refused = matches!(observed.reported.get(member), Some(Reported::Unusable { .. }));
            return is_refused && of_disk.is_some_and(|other| other != *id);
        };
        let mut named = known.ids().filter(|(name, _)| name == member).map(|(_, id)| id);
        !known.knows(*id) && (of_disk.as_ref().is_some_and(is_another) || named.any(|other| is_another(&other)))
    };
    let kept = stored.iter().filter(|(member, id)| !ended(member, id) && !is_outdated(member, id));
    let mut ids: BTreeMap<String, NodeId> = kept.map(|(member, id)| (member.clone(), *id)).collect();

    let named = catalogue.into_iter().flat_map(Catalogue::ids).filter(|(name, _)| layout.is_pod(name));
    let mut disks: Vec<&Disk> = observed.disks.values().collect();
    disks.sort_by_key(|disk| Reverse(disk.used_since()));
    let of_disk = disks.into_iter().filter_map(|disk| {
        let kept = disk.kept.as_ref()?;
        Some((layout.pod_of(&disk.claim)?.to_owned(), kept.node))
    });
    let shown = observed.shown.iter().filter_map(|(name, node)| Some((name.clone(), node.id?)));
    let shown = shown.filter(|(name, _)| is_desired.contains(name));
    let listed = cluster.former_members.iter().map(|(name, (id, _))| (name.clone(), *id));
    let remembered = named.chain(of_disk).chain(shown).chain(listed).filter(|(_, id)| !retired.contains(id));
    for (member, id) in remembered.filter(|_| !bugs::IDENTITY_MINTED_ANEW.is_planted()) {
        ids.entry(member).or_insert(id);
    }
    // The Secret may have been lost while the storage cluster exists. The catalogue may have these identifiers, so no
    // new ones are generated before it was read.
    let is_bootstrapped = observed.record.is_some() || observed.disks.values().any(|disk| disk.kept.is_some());
    if is_bootstrapped && catalogue.is_none() {
        return Ok(ids);
    }
    let left: BTreeSet<String> =
        observed.claims.keys().filter_map(|claim| layout.pod_of(claim)).map(str::to_owned).collect();
    for member in is_desired.union(&left) {
        if !ids.contains_key(member) {
            ids.insert(member.clone(), mint()?);
        }
    }
    Ok(ids)
}

/// The desired members whose group has a later one in the catalogue.
fn members_before_last(cluster: &ValidCluster, catalogue: Option<&Catalogue>) -> BTreeSet<String> {
    let layout = &cluster.layout;
    let of_group = |group: &Group| {
        let names = catalogue.into_iter().flat_map(Catalogue::ids).map(|(name, _)| name);
        let last = names.filter_map(|name| layout.ordinal(&group.name, &layout.claim_of(&name))).max();
        let ordinals = 0..last.unwrap_or(0).min(group.replicas);
        ordinals.map(|ordinal| layout.pod(&group.name, ordinal)).collect::<Vec<_>>()
    };
    cluster.groups.iter().flat_map(of_group).collect()
}

#[cfg(test)]
mod tests {
    use holdfast_wire_api::v1;

    use super::*;
    use crate::cluster::bootstrap::Record;
    use crate::cluster::observed::{Claim, Kept, Pod, Shown};
    use crate::cluster::validate::tests::three;

    fn id(i: u8) -> NodeId {
        NodeId::from_bytes([i + 1; 16]).unwrap()
    }

    fn name(i: u8) -> String {
        format!("main-main-{i}")
    }

    fn stored(count: u8) -> BTreeMap<String, NodeId> {
        (0..count).map(|i| (name(i), id(i))).collect()
    }

    /// A bootstrapped cluster with these nodes in the catalogue, and pods for the first ones.
    fn bootstrapped(states: &[v1::NodeState], pods: u8) -> Observed {
        let node = |(i, state): (u8, &v1::NodeState)| v1::ClusterNode {
            name: name(i),
            node_id: id(i).to_string(),
            state: (*state).into(),
            ..v1::ClusterNode::default()
        };
        Observed {
            pods: (0..pods).map(|i| (name(i), Pod::default())).collect(),
            record: Some(Record::default()),
            catalogue: Some(Ok(Catalogue { nodes: (0..).zip(states).map(node).collect(), ..Catalogue::default() })),
            ..Observed::default()
        }
    }

    use v1::NodeState::{Active, Removed};

    #[test]
    fn a_member_that_is_temporarily_not_in_the_spec_keeps_its_identifier() {
        let ids = decide(&three(), &bootstrapped(&[Active; 5], 3), &stored(5)).unwrap();
        assert_eq!(ids, stored(5), "its disk was formatted for it");
    }

    #[test]
    fn an_identifier_is_dropped_with_the_last_object_of_a_removed_member() {
        let mut observed = bootstrapped(&[Active, Active, Active, Removed], 3);
        observed.claims.insert("disk-main-main-3".into(), Claim::default());
        assert_eq!(decide(&three(), &observed, &stored(4)).unwrap(), stored(4), "its claim exists");
        observed.claims.clear();
        assert_eq!(decide(&three(), &observed, &stored(4)).unwrap(), stored(3));
        let again = decide(&three(), &bootstrapped(&[Active, Active, Removed], 2), &stored(3)).unwrap();
        assert_ne!(again[&name(2)], id(2), "a new member with the name has another identifier");
    }

    #[test]
    fn a_lost_secret_is_restored_from_catalogue_objects_and_disks() {
        let none = BTreeMap::new();
        assert_eq!(decide(&three(), &bootstrapped(&[Active; 4], 3), &none).unwrap(), stored(4));
        let mut observed = bootstrapped(&[], 3);
        observed.catalogue = None;
        assert_eq!(decide(&three(), &observed, &none).unwrap(), none, "the catalogue may know them");
        observed.shown = (0..3).map(|i| (name(i), Shown { id: Some(id(i)), disconnected_since: None })).collect();
        assert_eq!(decide(&three(), &observed, &none).unwrap(), stored(3));

        let disk = |i: u8| Disk {
            claim: format!("disk-{}", name(i)),
            kept: Some(Kept { node: id(i), policy: "Delete".into(), resumed: None }),
            ..Disk::default()
        };
        let anew = Observed { disks: (0..4).map(|i| (format!("pv-{i}"), disk(i))).collect(), ..Observed::default() };
        assert_eq!(decide(&three(), &anew, &none).unwrap(), stored(4), "its namespace was deleted");
    }

    /// Found by seed 32779 of the simulation: the metadata plane had no quorum without this storage node.
    #[test]
    fn an_outdated_identifier_is_replaced_by_that_of_the_disk_while_no_catalogue_answers() {
        let disk = |i: u8| Disk {
            claim: format!("disk-{}", name(i)),
            kept: Some(Kept { node: id(i), policy: "Delete".into(), resumed: None }),
            ..Disk::default()
        };
        let claim = |i: u8| Claim { disk: Some(format!("pv-{i}")), ..Claim::default() };
        let mut observed = Observed { catalogue: None, ..bootstrapped(&[], 3) };
        observed.disks = (0..3).map(|i| (format!("pv-{i}"), disk(i))).collect();
        observed.claims = (0..3).map(|i| (format!("disk-{}", name(i)), claim(i))).collect();
        let mut outdated = stored(3);
        outdated.insert(name(2), id(9));
        assert_eq!(decide(&three(), &observed, &outdated).unwrap(), outdated, "nothing says that the disk is refused");
        observed
            .reported
            .insert(name(2), Reported::Unusable { why: "its disk belongs to another storage node".into() });
        assert_eq!(decide(&three(), &observed, &outdated).unwrap(), stored(3));
    }

    #[test]
    fn each_new_member_gets_its_own_identifier() {
        let ids = decide(&three(), &Observed::default(), &BTreeMap::new()).unwrap();
        assert_eq!(ids.values().collect::<BTreeSet<_>>().len(), 3);
    }
}
