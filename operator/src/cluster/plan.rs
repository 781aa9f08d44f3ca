//! Decides what a StorageCluster needs now, from what one reconcile observed. Pure.
//!
//! A plan has the desired objects, the actions to take in their order, and notes for the status. [`super::safety`]
//! checks every action that could lose data. Each reconcile makes a new plan, so an action that was interrupted or
//! refused is planned again as long as it is needed.

mod disks;

use std::collections::BTreeMap;
use std::fmt;

use holdfast_reasons::Reason;
use holdfast_service_names::Kind;
use holdfast_types::id::NodeId;
use holdfast_wire_api::v1::{BalanceSettings, NodeState};
use k8s_openapi::jiff::Timestamp;

use super::bootstrap::{self, Reported, Step};
use super::build::{self, Inputs};
use super::observed::{Csi, Observed};
use super::safety::{self, Change};
use super::scale::{self, Scale};
use super::validate::ValidCluster;
use super::{balance, loss, update, version};
use crate::object::Object;
use crate::settings::Settings;

#[derive(Debug)]
pub struct Plan {
    /// The desired objects, in the order in which they are applied.
    pub objects: Vec<Object>,
    pub actions: Vec<Action>,
    /// The next step of the bootstrap, or of adding storage nodes.
    pub bootstrap: Step,
    pub notes: Vec<Note>,
}

/// One change to Kubernetes or to the storage cluster.
#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    /// Create the claim of a storage node that has none yet.
    Claim {
        claim: Box<Object>,
    },
    /// Create the claim of a former installation again, for the disk that it was bound to.
    ClaimAgain {
        disk: String,
        claim: Box<Object>,
    },
    /// Clear the reference to the deleted claim in the PersistentVolume, so that the new claim of the same name can
    /// bind to it.
    FreeDisk {
        disk: String,
        claim: String,
    },
    /// Keep the PersistentVolume when its claim is deleted. `policy`: its former reclaim policy.
    KeepDisk {
        disk: String,
        member: String,
        node: NodeId,
        policy: String,
    },
    /// Record that the storage node uses this disk again, instead of one that was created later.
    ResumeDisk {
        disk: String,
        since: Timestamp,
    },
    /// Restore the reclaim policy that the PersistentVolume had before it was kept.
    ReturnDisk {
        disk: String,
        policy: String,
    },
    DeleteClaim {
        claim: String,
    },
    /// Let only this claim bind to the PersistentVolume, which has the disk of a former storage node.
    ReserveDisk {
        disk: String,
        claim: String,
    },
    /// Delete a PersistentVolume that no claim ever had, unless it has changed since this version.
    DeleteSpareDisk {
        disk: String,
        version: String,
    },
    DeleteBudget,
    /// Take the pod out of the PodDisruptionBudget, or put it back.
    Protect {
        pod: String,
        is_protected: bool,
    },
    /// Run the next step of the bootstrap.
    Bootstrap(Step),
    SetOvercommit {
        percent: u32,
    },
    /// Zero leaves a setting as it is.
    SetBalance(BalanceSettings),
    SetNodeState {
        node: String,
        state: NodeState,
    },
    /// Reduce the StatefulSet of a group that was removed from the spec to this many pods.
    Shrink {
        group: String,
        pods: i32,
    },
    /// Delete the remaining objects of such a group. Disks of Kubernetes nodes are left as they are, as when the
    /// StorageCluster is deleted.
    Disband {
        group: String,
    },
    ReplacePod {
        pod: String,
    },
    /// Detach an agent's pod from its DaemonSet, which then creates a successor beside it.
    Detach {
        pod: String,
    },
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Action::Claim { claim } => write!(f, "create the claim {}", claim.name()),
            Action::ClaimAgain { disk, claim } => {
                write!(f, "create the claim {} again for the disk {disk}", claim.name())
            }
            Action::FreeDisk { disk, claim } => write!(f, "release the disk {disk} for the claim {claim}"),
            Action::KeepDisk { disk, member, .. } => write!(f, "keep the disk {disk} of {member} without its claim"),
            Action::ResumeDisk { disk, .. } => write!(f, "record that the disk {disk} is in use again"),
            Action::ReturnDisk { disk, policy } => write!(f, "restore policy {policy} of the disk {disk}"),
            Action::DeleteClaim { claim } => write!(f, "delete the claim {claim}"),
            Action::ReserveDisk { disk, claim } => write!(f, "reserve the disk {disk} for the claim {claim}"),
            Action::DeleteSpareDisk { disk, .. } => write!(f, "delete the unused PersistentVolume {disk}"),
            Action::DeleteBudget => write!(f, "delete the PodDisruptionBudget"),
            Action::Protect { pod, is_protected: true } => write!(f, "protect the pod {pod} from drains again"),
            Action::Protect { pod, is_protected: false } => {
                write!(f, "let drains evict {pod}, which has no working disk")
            }
            Action::Bootstrap(step) => write!(f, "{step}"),
            Action::SetOvercommit { percent } => write!(f, "set the overcommit ratio to {percent} %"),
            Action::SetBalance(changes) => write!(f, "set the balancer to {changes:?}"),
            Action::SetNodeState { node, state } => write!(f, "set the storage node {node} to {}", state.as_str_name()),
            Action::Shrink { group, pods } => write!(f, "reduce the group {group} to {pods} pods"),
            Action::Disband { group } => write!(f, "delete the remaining objects of the group {group}"),
            Action::ReplacePod { pod } => write!(f, "replace the pod {pod}"),
            Action::Detach { pod } => write!(f, "create a successor beside the pod {pod}"),
        }
    }
}

/// A condition that the plan adds to those derived from the state of the storage cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Note {
    pub effect: Effect,
    pub reason: Reason,
    pub message: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// The cluster is being changed.
    Reconciling,
    /// The cluster is being updated. Any other reason why it is not ready takes precedence over this one.
    Updating,
    Stalled,
    Degraded,
    /// No Kubernetes node with a storage node may be drained now.
    DrainsBlocked,
}

impl Note {
    pub fn new(effect: Effect, reason: Reason, message: impl Into<String>) -> Note {
        Note { effect, reason, message: message.into() }
    }
}

impl Action {
    /// The note for the status if the storage cluster refuses the action.
    pub fn refused(&self, why: &str) -> Note {
        match self {
            Action::SetNodeState { node, state: NodeState::Removing } => Note::new(
                Effect::Stalled,
                Reason::CannotShrink,
                format!("cannot remove the storage node {node}: {why}"),
            ),
            Action::SetNodeState { node, state: NodeState::Away } => Note::new(
                Effect::Degraded,
                Reason::TooManyGone,
                format!("{node} has been unavailable for too long: {why}"),
            ),
            Action::SetNodeState { node, .. } => {
                let message = format!("cannot cancel the removal of {node}, retrying: {why}");
                Note::new(Effect::Reconciling, Reason::Growing, message)
            }
            Action::SetOvercommit { percent } => {
                let message = format!("overcommitPercent {percent} is not in effect yet: {why}");
                Note::new(Effect::Reconciling, Reason::SettingRefused, message)
            }
            Action::SetBalance(_) => {
                Note::new(Effect::Reconciling, Reason::SettingRefused, format!("balance is not in effect yet: {why}"))
            }
            _ => Note::new(Effect::Reconciling, Reason::MemberRefused, why),
        }
    }
}

pub fn plan(cluster: &ValidCluster, settings: &Settings, observed: &Observed, now: Timestamp) -> Plan {
    let scale = scale::plan(cluster, observed);
    let mut expected = bootstrap::spread_over_zones(observed.zones(cluster));
    // A member that is being removed but has an empty disk joins again with it. Its former disk is then given up, so
    // it cannot block the removal.
    let leaves_empty = |(member, reported): &(&String, &Reported)| {
        let is_known = || observed.known().is_some_and(|known| known.node(member).is_some());
        matches!(reported, Reported::Empty { .. }) && !expected.contains(member) && is_known()
    };
    let leaving = Vec::from_iter(observed.reported.iter().filter(leaves_empty).map(|(member, _)| member.clone()));
    expected.extend(leaving);
    let step = bootstrap::next(&expected, &observed.reported, observed.record.as_ref());
    let mut plan = Plan { objects: Vec::new(), actions: Vec::new(), bootstrap: step, notes: Vec::new() };
    let drain = safety::may(Change::Drain, cluster, observed);
    plan.objects = desired_objects(cluster, settings, observed, &scale.replicas, drain.is_ok());
    if let Err(why) = drain {
        let message = format!("no Kubernetes node with a storage node can be drained now: {why}");
        plan.notes.push(Note::new(Effect::DrainsBlocked, Reason::NotWhole, message));
    }
    plan.actions = disks::to_claim(cluster, observed, |group| scale.replicas.get(group).copied().unwrap_or(0));
    if !plan.actions.is_empty() {
        // The budget must not wait: after Kubernetes was restored from a backup, it is that of a healthier cluster.
        plan.objects.retain(|object| object.kind() == "PodDisruptionBudget");
        let message = "creating the claims of storage nodes before their pods start";
        plan.notes.push(Note::new(Effect::Reconciling, Reason::ClaimingDisks, message));
        return plan;
    }

    if let Some(disk) = disks::misbound(cluster, observed) {
        let message = format!(
            "the PersistentVolume {disk} has another claim than spec.formerMembers says; if it is not being deleted, delete \
             this StorageCluster with deletionPolicy Delete, and create it again"
        );
        plan.objects.retain(|object| !object.runs_pods());
        plan.notes.push(Note::new(Effect::Reconciling, Reason::ClaimingDisks, message));
        return plan;
    }
    plan.actions = disks::to_reserve(cluster, observed);
    if let Some(Action::ReserveDisk { disk, .. }) = plan.actions.first() {
        let message = format!(
            "reserving the disks of spec.formerMembers; the Kubernetes node of {disk} must exist and be selected"
        );
        plan.objects.retain(|object| !object.runs_pods());
        plan.notes.push(Note::new(Effect::Reconciling, Reason::ClaimingDisks, message));
        return plan;
    }

    plan.bootstrap_or_join(cluster, observed);
    plan.actions.extend(disks::spare(observed, &plan.objects));
    plan.budget(observed);
    plan.actions.extend(disks::to_mark(cluster, observed));
    plan.actions.extend(disks::to_resume(cluster, observed, now));
    plan.settings_and_losses(cluster, observed, now);
    plan.notes.extend(disks::given_up(cluster, observed));

    let image = cluster.image.as_deref().unwrap_or(&settings.image);
    if let Some(jump) = version::obstacle(observed, image, &settings.image) {
        plan.objects.retain(|object| !object.runs_pods());
        plan.notes.push(Note::new(Effect::Stalled, Reason::UnsupportedVersion, jump));
        return plan;
    }
    let templates = build::templates(&plan.objects, &observed.restarted);
    plan.members(cluster, observed, &scale, &templates);
    plan
}

pub(super) fn desired_objects(
    cluster: &ValidCluster,
    settings: &Settings,
    observed: &Observed,
    replicas: &BTreeMap<String, i32>,
    may_drain: bool,
) -> Vec<Object> {
    build::build(&Inputs {
        cluster,
        settings,
        replicas,
        kube_nodes: &observed.kube_nodes,
        server_hosts: &observed.server_hosts,
        template_bytes: &observed.template_bytes,
        local_paths: &observed.local_paths,
        with_csi: observed.csi == Csi::Here,
        snapshots: observed.snapshots,
        demands: Kind::ALL.map(|kind| (kind, observed.demand(kind.pool()))).into(),
        has_s3_caches: observed.has_pods_of(holdfast_crds::names::S3_CACHE),
        trust_pem: &observed.trust_pem,
        hosts: &observed.hosts(&cluster.layout),
        may_drain,
    })
}

impl Plan {
    /// Adds the next step of the bootstrap. A storage node that joins with an empty disk gives up its former one, so
    /// this needs the permission of `safety`.
    fn bootstrap_or_join(&mut self, cluster: &ValidCluster, observed: &Observed) {
        let mut step = self.bootstrap.clone();
        if let Step::Join { names } = &mut step {
            // It would format its disk for an identifier that cannot register.
            names.retain(|member| !observed.runs_as_removed(member));
            names.retain(|member| match safety::may(Change::JoinEmpty { member }, cluster, observed) {
                Ok(()) => true,
                Err(why) => {
                    let remedy = match observed.former_disk(&cluster.layout.claim_of(member)) {
                        Some((disk, _)) => format!("restore its disk {disk}"),
                        None => "restore its former disk".to_owned(),
                    };
                    let message = format!(
                        "{member} has an empty disk and cannot join with it: {why}; {remedy}; if it is lost, salvage \
                         what needs it before you declare it lost"
                    );
                    self.notes.push(Note::new(Effect::Degraded, Reason::EmptyDisk, message));
                    false
                }
            });
        }
        if matches!(step, Step::Mint { .. })
            && let Err(why) = safety::may(Change::Bootstrap, cluster, observed)
        {
            self.bootstrap = Step::Stuck { reason: Reason::FormerDisk, message: why };
            return;
        }
        match &step {
            Step::Complete { .. } | Step::Wait { .. } | Step::Stuck { .. } => {}
            Step::Join { names } if names.is_empty() => {}
            _ => self.actions.push(Action::Bootstrap(step)),
        }
    }

    /// The budget must not prevent the replacement of a failed disk.
    fn budget(&mut self, observed: &Observed) {
        self.actions.extend(observed.has_stale_budget.then_some(Action::DeleteBudget));
        for (name, pod) in &observed.pods {
            let is_connected = observed.known().and_then(|known| known.node(name)).is_some_and(|node| node.connected);
            let is_protected = is_connected || !matches!(observed.reported.get(name), Some(Reported::Unusable { .. }));
            if is_protected == pod.is_unprotected {
                self.actions.push(Action::Protect { pod: name.clone(), is_protected });
            }
        }
    }

    /// Sends settings of the spec to the metadata plane, and marks nodes as away that have been unavailable for too
    /// long.
    fn settings_and_losses(&mut self, cluster: &ValidCluster, observed: &Observed, now: Timestamp) {
        let Some(catalogue) = observed.known() else { return };
        if catalogue.overcommit_percent != cluster.overcommit_percent {
            self.actions.push(Action::SetOvercommit { percent: cluster.overcommit_percent });
        }
        let begins_full = observed.record.as_ref().is_some_and(|record| record.balances);
        self.actions.extend(balance::changes(cluster.balance, catalogue.balance, begins_full).map(Action::SetBalance));
        let gone =
            observed.shown.iter().filter_map(|(name, node)| Some((name.clone(), node.disconnected_since?))).collect();
        let loss = loss::judge(catalogue, &gone, observed.observed_since, cluster.node_loss_timeout, now);
        self.actions.extend(loss.away.map(|node| Action::SetNodeState { node, state: NodeState::Away }));
        self.notes.extend(loss.blocked.map(|blocked| Note::new(Effect::Degraded, Reason::TooManyGone, blocked)));
    }

    /// Removes storage nodes one at a time, then replaces outdated pods one at a time.
    fn members(
        &mut self,
        cluster: &ValidCluster,
        observed: &Observed,
        scale: &Scale,
        templates: &BTreeMap<String, String>,
    ) {
        for claim in &scale.claims {
            self.actions.extend(disks::to_return(observed, claim));
            self.actions.push(Action::DeleteClaim { claim: claim.clone() });
        }
        for (group, pods) in &scale.leaving {
            let group = group.clone();
            if observed.replicas.get(&group) != Some(pods) {
                self.actions.push(Action::Shrink { group, pods: *pods });
            } else if *pods == 0 {
                self.actions.push(Action::Disband { group });
            }
        }
        let states = scale.remove.iter().map(|node| (node, NodeState::Removing));
        let states = states.chain(scale.keep.iter().map(|node| (node, NodeState::Active)));
        self.actions.extend(states.map(|(node, state)| Action::SetNodeState { node: node.clone(), state }));
        if let Some(waits) = &scale.waits {
            // The replicas of the storage node that leaves may need the space of a new disk.
            if let update::Step::Replace { pod } = update::disks(cluster, observed) {
                self.actions.push(Action::ReplacePod { pod });
            }
            return self.notes.push(Note::new(Effect::Reconciling, Reason::ChangingMembers, waits.clone()));
        }
        for (step, reason) in update::steps(cluster, observed, templates) {
            let (message, action) = match step {
                update::Step::Done => continue,
                update::Step::Wait { why } => (why, None),
                update::Step::Manual { pods } => {
                    let message = format!(
                        "update.type is OnDelete: delete the pods {} one by one to update them",
                        pods.join(", ")
                    );
                    self.notes.push(Note::new(Effect::Updating, reason, message));
                    continue;
                }
                update::Step::Replace { pod } => (format!("replacing {pod}"), Some(Action::ReplacePod { pod })),
                update::Step::Detach { pod } => {
                    (format!("creating a successor of {pod}"), Some(Action::Detach { pod }))
                }
            };
            self.notes.push(Note::new(Effect::Updating, reason, message));
            return self.actions.extend(action);
        }
    }
}

#[cfg(test)]
pub(crate) mod tests;
