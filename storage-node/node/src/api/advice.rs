//! Advice that depends on the catalogue and on which nodes work, which only the metadata leader knows together. It never
//! says to give up a disk that a quorum needs, or to wait for a change that is blocked. Pure.

use std::collections::BTreeSet;

use holdfast_reasons::Reason;
use holdfast_storage_node_metadata::availability::{groups_that_need, lacks_quorum};
use holdfast_storage_node_metadata::catalogue::{Catalogue, ReplicaLocation};
use holdfast_storage_node_metadata::upkeep::{self, Blocked};
use holdfast_types::id::{DiskId, NodeId, VolumeId};
use holdfast_wire_api::v1;

use super::{health, quorum};

/// Corrects the advice that the nodes give themselves.
pub(super) fn correct_for_nodes(catalogue: &Catalogue, nodes: &mut [v1::ClusterNode]) {
    let adviser = Adviser::new(catalogue, nodes);
    for node in nodes {
        let Ok(node_id) = node.node_id.parse() else { continue };
        for reason in &mut node.reasons {
            if let Some(action) = adviser.for_report(node_id, reason) {
                reason.action = action;
            }
        }
    }
}

/// Corrects the advice that follows from the catalogue alone.
pub(super) fn correct(
    catalogue: &Catalogue,
    nodes: &[v1::ClusterNode],
    reasons: impl Iterator<Item = v1::Reason>,
) -> Vec<v1::Reason> {
    let adviser = Adviser::new(catalogue, nodes);
    reasons.map(|reason| v1::Reason { action: adviser.for_plan(&reason).unwrap_or(reason.action), ..reason }).collect()
}

struct Adviser<'a> {
    catalogue: &'a Catalogue,
    /// The nodes that are not connected, or have a stalled disk.
    halted_nodes: BTreeSet<NodeId>,
    /// Those, and the nodes with replicas that may lack acknowledged writes.
    unreliable_nodes: BTreeSet<NodeId>,
}

impl<'a> Adviser<'a> {
    fn new(catalogue: &'a Catalogue, nodes: &[v1::ClusterNode]) -> Adviser<'a> {
        let mut halted_nodes = quorum::absent(nodes);
        let mut unreliable_nodes = BTreeSet::new();
        for node in nodes {
            let Ok(node_id) = node.node_id.parse() else { continue };
            let reports = |code: Reason| node.reasons.iter().any(|reason| reason.code == code.code());
            if reports(Reason::DiskStalled) {
                halted_nodes.insert(node_id);
            }
            let mut healths = node.disks.iter().filter_map(|disk| disk.health);
            if reports(Reason::ReplicaDamaged) || healths.any(|health| health.log_following_groups > 0) {
                unreliable_nodes.insert(node_id);
            }
        }
        unreliable_nodes.extend(&halted_nodes);
        Adviser { catalogue, halted_nodes, unreliable_nodes }
    }

    /// `None` if the advice stays as it is.
    fn for_report(&self, node: NodeId, reason: &v1::Reason) -> Option<String> {
        let (_, subject) = reason.subject.split_once('/')?;
        match reason.code.parse().ok()? {
            Reason::NodeUnreachable => Some(self.for_absent_node(node)),
            code @ (Reason::DiskFailed | Reason::DiskMissing | Reason::ForeignDisk | Reason::NotJoined) => {
                self.for_unusable_disk(node, code, &reason.subject)
            }
            Reason::DiskStalled if reason.action == health::CHECK_DEVICE => {
                let disk: DiskId = subject.parse().ok()?;
                // The disks of one device are declared lost together.
                let last_resort = match self.needed_by(node) {
                    Some(groups) => format!("do not erase the disk: there is no quorum without its node for {groups}"),
                    None => format!("if it does not recover, stop the node and run: holdfast disk replace {disk}"),
                };
                Some(format!("{}; {last_resort}", reason.action))
            }
            Reason::ReplicaDamaged => {
                let volume: VolumeId = subject.parse().ok()?;
                let name = &self.catalogue.volumes().get(&volume)?.name;
                let mut missing_nodes = self.halted_nodes.clone();
                missing_nodes.insert(node);
                lacks_quorum(self.catalogue, volume, &missing_nodes).then(|| {
                    format!("the other replicas are no quorum; see what helps with: holdfast explain volume {name}")
                })
            }
            _ => None,
        }
    }

    /// `None` if the advice stays as it is.
    fn for_plan(&self, reason: &v1::Reason) -> Option<String> {
        let (kind, name) = reason.subject.split_once('/').unwrap_or((&reason.subject, ""));
        let node = || self.catalogue.node_named(name).map(|(node, _)| node);
        match (reason.code.parse().ok()?, kind) {
            (Reason::Away, "node") => Some(self.for_absent_node(node()?)),
            (Reason::Draining, "node") => Some(format!("to use it again, run: holdfast node uncordon {name}")),
            (Reason::Removing | Reason::DiskRemoving, "node") => {
                let node = node()?;
                self.for_removal(|place| place.node == node)
            }
            (Reason::DiskRemoving, "disk") => {
                let disk: DiskId = name.parse().ok()?;
                self.for_removal(|place| place.disk == Some(disk))
            }
            (Reason::WaitingForDeletion, "disk") => {
                let node = self.catalogue.disks().get(&name.parse().ok()?)?.node;
                let last_resort = format!("if its disk is lost permanently: holdfast disk replace {name}");
                self.needed_by(node).is_none().then(|| format!("{}; {last_resort}", reason.action))
            }
            (Reason::WaitingForReplica | Reason::AddingReplica | Reason::ReplacingReplica, _) => {
                let group = match kind {
                    "volume" => self.catalogue.volume_named(name)?.0,
                    _ => self.catalogue.metadata_id(),
                };
                let node = self.catalogue.node_label(self.halted_target(group)?);
                Some(format!("this makes no progress until {node} works; see: holdfast explain node {node}"))
            }
            _ => None,
        }
    }

    /// `subject`: the disk, or its whole node. `None` if the advice stays as it is.
    fn for_unusable_disk(&self, node: NodeId, code: Reason, subject: &str) -> Option<String> {
        let catalogue = self.catalogue;
        let name = catalogue.node_label(node);
        let of_node = catalogue.disks().iter().filter(|(_, disk)| disk.node == node).map(|(id, _)| *id);
        let is_concerned = |disk: &DiskId| subject == format!("node/{name}") || subject == format!("disk/{disk}");
        let disks: Vec<DiskId> = of_node.filter(is_concerned).collect();
        let has_failed = code == Reason::DiskFailed;
        for disk in &disks {
            let groups = groups_that_need(catalogue, *disk, &self.unreliable_nodes);
            let Some(groups) = quorum::name_groups(catalogue, &groups) else { continue };
            let remedy = if has_failed { quorum::revive(*disk) } else { "give it back to its node".to_owned() };
            let which = if has_failed { "the disk" } else { "the node's own disk" };
            return Some(format!("do not erase {which}: there is no quorum without it for {groups}; {remedy}"));
        }
        // A disk that is kept without being needed shares its device with one that is.
        if !has_failed || disks.is_empty() || disks.iter().any(|disk| !catalogue.disks()[disk].state.is_gone()) {
            return None;
        }
        // Another failed disk in the same answer may be needed.
        let disks = disks.iter().map(DiskId::to_string).collect::<Vec<_>>().join(", ");
        Some(format!("replace the disk {disks} of {name}; its volumes have a quorum without it"))
    }

    fn for_absent_node(&self, node: NodeId) -> String {
        let name = self.catalogue.node_label(node);
        if self.disks_of(node).next().is_none() {
            return format!("start it with an empty disk; if it does not return: holdfast node remove {name}");
        }
        let last_resort = match self.needed_by(node) {
            Some(groups) => format!("do not erase its disks: there is no quorum without it for {groups}"),
            None => format!("if it is lost permanently: holdfast node replace {name}"),
        };
        format!("start it, or repair its network; {last_resort}")
    }

    /// `None` if all replicas that have to leave such places can move.
    fn for_removal(&self, is_there: impl Fn(&ReplicaLocation) -> bool) -> Option<String> {
        let catalogue = self.catalogue;
        let has_to_move = |group: &VolumeId| {
            let mut places = catalogue.placement(*group).into_iter().flat_map(|placement| placement.members);
            places.any(|place| is_there(&place) && catalogue.is_leaving(&place))
        };
        let groups = catalogue.volumes().keys().copied().chain([catalogue.metadata_id()]);
        let group = groups.filter(has_to_move).find(|group| self.is_blocked(*group))?;
        let next_step = match catalogue.volumes().get(&group) {
            Some(volume) => format!("see: holdfast explain volume {}", volume.name),
            None => "see: holdfast explain cluster".to_owned(),
        };
        let label = catalogue.volume_label(group);
        Some(format!("the replica of {label} cannot move now; {next_step}"))
    }

    fn is_blocked(&self, group: VolumeId) -> bool {
        lacks_quorum(self.catalogue, group, &self.halted_nodes)
            || self.halted_target(group).is_some()
            || upkeep::remaining(self.catalogue, group).iter().any(|(_, next)| matches!(next, Err(Blocked::Nowhere(_))))
    }

    /// A node that has to create or fill a replica of the group, and does not work.
    fn halted_target(&self, group: VolumeId) -> Option<NodeId> {
        let placement = self.catalogue.placement(group)?;
        let members = self.catalogue.volumes().get(&group).into_iter().flat_map(|volume| &volume.members);
        let targets = members.filter(|entry| !entry.created).chain(placement.incoming());
        targets.map(|entry| entry.member.node).find(|node| self.halted_nodes.contains(node))
    }

    /// The groups that have no quorum without the node, in words; `None` if there are none.
    fn needed_by(&self, node: NodeId) -> Option<String> {
        let groups_of = |disk| groups_that_need(self.catalogue, disk, &self.unreliable_nodes);
        let groups: Vec<VolumeId> = self.disks_of(node).flat_map(groups_of).collect();
        quorum::name_groups(self.catalogue, &groups)
    }

    fn disks_of(&self, node: NodeId) -> impl Iterator<Item = DiskId> {
        let disks = self.catalogue.disks().iter().filter(move |(_, disk)| disk.node == node && !disk.state.is_gone());
        disks.map(|(id, _)| *id)
    }
}
