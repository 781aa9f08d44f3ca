//! Simulates Kubernetes and its nodes as far as plans depend on them, together with the storage nodes of [`Storage`].
//! The simulation executes each plan, and the next reconcile observes the result.
//!
//! As in production, the operator reconciles after every change, and a pod takes longer to restart than a reconcile.
//! Disks are PersistentVolumes with their own contents.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::time::Duration;

use holdfast_testkit_kubernetes::storage::{DiskContent, Present, Process, Storage};
use holdfast_wire_api::cluster_client::CallError;
use holdfast_wire_api::v1;

use super::super::*;
use crate::cluster::bootstrap::{InitialMember, Record, Reported};
use crate::cluster::build::tests::settings;
use crate::cluster::identities;
use crate::cluster::observed::{Catalogue, Claim, Disk, Kept, Pod, RETAIN, Shown};
use crate::cluster::validate::tests::three;

const CLUSTER: &str = "c1";

pub struct World {
    pub cluster: ValidCluster,
    pub settings: Settings,
    pub now: Timestamp,
    /// State of the API server.
    pub seen: Observed,
    secrets: BTreeMap<String, NodeId>,
    /// Pods that may be unavailable according to the disruption budget.
    budget: usize,
    templates: BTreeMap<String, String>,
    storage: Storage,
    /// Pods that cannot start, because their Kubernetes nodes are down.
    down: BTreeSet<String>,
    /// What these pods find in place of the disks of their claims.
    pub wrong_disks: BTreeMap<String, WrongDisk>,
    made: usize,
    /// The operator crashes during the next reconcile after this number of objects and actions, with the following one
    /// half done.
    pub dies_after: Option<usize>,
    saved: Option<Saved>,
}

pub enum WrongDisk {
    OfOtherCluster,
    WithOtherData,
    /// Of the disk of this pod, which also has its certificate.
    Copy(&'static str),
}

/// A backup of the API server's database.
#[derive(Clone)]
struct Saved {
    requested: i32,
    seen: Observed,
    secrets: BTreeMap<String, NodeId>,
    budget: usize,
}

impl World {
    pub fn new() -> World {
        World {
            cluster: three(),
            settings: settings(),
            now: Timestamp::UNIX_EPOCH,
            seen: Observed::default(),
            secrets: BTreeMap::new(),
            budget: 0,
            templates: BTreeMap::new(),
            storage: Storage::default(),
            down: BTreeSet::new(),
            wrong_disks: BTreeMap::new(),
            made: 0,
            dies_after: None,
            saved: None,
        }
    }

    /// Runs one reconcile, and executes its plan.
    pub fn reconcile(&mut self) -> Plan {
        self.now += Duration::from_secs(1);
        self.seen.catalogue = self.seen.record.is_some().then(|| self.answer());
        self.seen.node_ids = identities::decide(&self.cluster, &self.seen, &self.secrets).unwrap();
        self.secrets.clone_from(&self.seen.node_ids);
        self.seen.reported = self.seen.pods.keys().map(|pod| (pod.clone(), self.report(pod))).collect();
        let plan = plan(&self.cluster, &self.settings, &self.seen, self.now);
        let steps = self.dies_after.take();
        let (applied, done) = match steps {
            None => (plan.objects.len(), plan.actions.len()),
            Some(steps) => (steps.min(plan.objects.len()), steps.saturating_sub(plan.objects.len())),
        };
        plan.objects.iter().take(applied).for_each(|object| self.apply(object));
        self.templates.extend(build::templates(&plan.objects[..applied], &self.seen.restarted));
        plan.actions.iter().take(done).for_each(|action| self.act(action));
        if steps.is_some() {
            plan.actions
                .get(done)
                .filter(|_| applied == plan.objects.len())
                .into_iter()
                .for_each(|next| self.begin(next));
            return plan;
        }
        if let Some(Ok(known)) = &self.seen.catalogue {
            let before = std::mem::take(&mut self.seen.shown);
            let disconnected_since =
                |name: &str| before.get(name).and_then(|known| known.disconnected_since).unwrap_or(self.now);
            let shown = |node: &v1::ClusterNode| Shown {
                id: node.node_id.parse().ok(),
                disconnected_since: (!node.connected).then(|| disconnected_since(&node.name)),
            };
            let there = known.nodes.iter().filter(|node| node.state() != v1::NodeState::Removed);
            self.seen.shown = there.map(|node| (node.name.clone(), shown(node))).collect();
        }
        plan
    }

    fn apply(&mut self, object: &Object) {
        let spec = &object.0["spec"];
        match object.kind() {
            "StatefulSet" => {
                let group = spec["template"]["metadata"]["labels"]["holdfast.dev/group"].as_str().unwrap();
                let replicas = i32::try_from(spec["replicas"].as_i64().unwrap()).unwrap();
                self.seen.replicas.insert(group.to_owned(), replicas);
            }
            "PodDisruptionBudget" => self.budget = usize::try_from(spec["maxUnavailable"].as_u64().unwrap()).unwrap(),
            _ => {}
        }
    }

    /// Executes a part of an action: of several requests to storage nodes, only the first.
    fn begin(&mut self, action: &Action) {
        let first = |names: &Vec<String>| names.iter().take(1).cloned().collect();
        match action {
            Action::Bootstrap(Step::Bootstrap { names }) => self.bootstrap(&Step::Bootstrap { names: first(names) }),
            Action::Bootstrap(Step::Join { names }) => self.bootstrap(&Step::Join { names: first(names) }),
            _ => {}
        }
    }

    fn act(&mut self, action: &Action) {
        match action {
            Action::Claim { claim } => self.claim(claim.name()),
            Action::ClaimAgain { disk, claim } => {
                let class = Some("standard".to_owned());
                let made = Claim { disk: Some(disk.clone()), class, ..Claim::default() };
                self.seen.claims.insert(claim.name().to_owned(), made);
            }
            Action::FreeDisk { disk, .. } => self.seen.disks.get_mut(disk).unwrap().released = false,
            Action::KeepDisk { disk, node, policy, .. } => {
                let known = self.seen.disks.get_mut(disk).unwrap();
                let resumed = known.kept.as_ref().and_then(|kept| kept.resumed);
                known.kept = Some(Kept { node: *node, policy: policy.clone(), resumed });
                known.policy = RETAIN.into();
            }
            Action::ResumeDisk { disk, since } => {
                self.seen.disks.get_mut(disk).unwrap().kept.as_mut().unwrap().resumed = Some(*since);
            }
            Action::ReturnDisk { disk, policy } => {
                let known = self.seen.disks.get_mut(disk).unwrap();
                known.policy = policy.clone();
                known.kept = None;
                if known.released {
                    self.release(disk);
                }
            }
            Action::DeleteClaim { claim } => self.delete_claim(claim),
            Action::Bootstrap(step) => self.bootstrap(step),
            Action::SetNodeState { node, state } => self.storage.set_node_state(node, *state),
            Action::Shrink { group, pods } => _ = self.seen.replicas.insert(group.clone(), *pods),
            Action::Disband { group } => _ = self.seen.replicas.remove(group),
            Action::ReplacePod { pod } => _ = self.seen.pods.remove(pod),
            Action::Protect { pod, is_protected } => {
                self.seen.pods.get_mut(pod).into_iter().for_each(|pod| pod.is_unprotected = !is_protected);
            }
            Action::SetOvercommit { .. }
            | Action::SetBalance(_)
            | Action::Detach { .. }
            | Action::ReserveDisk { .. }
            | Action::DeleteSpareDisk { .. }
            | Action::DeleteBudget => {}
        }
    }

    fn bootstrap(&mut self, step: &Step) {
        match step {
            Step::Mint { initial_members } => {
                let initial = |(name, node_id): &(String, String)| InitialMember {
                    name: name.clone(),
                    node_id: node_id.clone(),
                    replica_id: String::new(),
                    zone: String::new(),
                };
                let initial_members = initial_members.iter().map(initial).collect();
                self.seen.record = Some(Record { cluster_id: CLUSTER.into(), initial_members, ..Record::default() });
            }
            Step::Adopt { cluster_id } => {
                self.seen.record = Some(Record { cluster_id: cluster_id.clone(), ..Record::default() });
            }
            Step::RecordBootstrapped { disks } => self.seen.record.as_mut().unwrap().confirmed.extend(disks.clone()),
            Step::Bootstrap { names } => {
                let record = self.seen.record.clone().unwrap();
                let initial = |initial: &InitialMember| (initial.name.clone(), initial.node_id.parse().unwrap());
                let initial_members: Vec<(String, NodeId)> = record.initial_members.iter().map(initial).collect();
                for name in names {
                    self.storage.bootstrap(&initial_members, self.secrets[name], &self.disk_of(name).unwrap());
                }
            }
            Step::Join { names } => {
                names.iter().for_each(|name| self.storage.format(self.secrets[name], &self.disk_of(name).unwrap()));
            }
            _ => {}
        }
    }

    /// Runs the controllers of Kubernetes.
    pub fn run_kubernetes(&mut self) {
        let layout = self.cluster.layout.clone();
        let desired: BTreeSet<String> = self
            .seen
            .replicas
            .iter()
            .flat_map(|(group, count)| (0..*count).map(|ordinal| layout.pod(group, ordinal)))
            .collect();
        self.seen.pods.retain(|pod, _| desired.contains(pod));
        let leaving = |(name, claim): (&String, &Claim)| claim.leaving.then(|| name.clone());
        let leaving: Vec<String> = self.seen.claims.iter().filter_map(leaving).collect();
        leaving.iter().for_each(|claim| self.delete_claim(claim));
        for pod in desired {
            if !self.seen.pods.contains_key(&pod) && !self.down.contains(&pod) {
                self.claim(&layout.claim_of(&pod));
                // A claim cannot be bound to a PersistentVolume that still refers to a deleted claim.
                if self.disk_of(&pod).is_none_or(|disk| self.seen.disks[&disk].released) {
                    continue;
                }
                let template = self.templates["main"].clone();
                let made = Pod { ready: true, running: true, template, ..Pod::default() };
                self.seen.pods.insert(pod, made);
            }
        }
    }

    /// Creates the claim with a new disk, if it does not exist.
    fn claim(&mut self, name: &str) {
        if self.seen.claims.contains_key(name) {
            return;
        }
        let disk = format!("pv-{}", self.made);
        self.made += 1;
        let class = "standard".to_owned();
        let policy = "Delete".to_owned();
        let made = Disk { claim: name.to_owned(), created: self.now, class: class.clone(), policy, ..Disk::default() };
        self.seen.disks.insert(disk.clone(), made);
        self.storage.disks.insert(disk.clone(), None);
        self.seen.claims.insert(name.to_owned(), Claim { disk: Some(disk), class: Some(class), ..Claim::default() });
    }

    /// Deletes the claim. It disappears as soon as no pod uses it.
    pub fn delete_claim(&mut self, name: &str) {
        let pod = self.cluster.layout.pod_of(name).unwrap().to_owned();
        if self.seen.pods.contains_key(&pod) {
            self.seen.claims.get_mut(name).unwrap().leaving = true;
        } else if let Some(disk) = self.seen.claims.remove(name).and_then(|claim| claim.disk) {
            self.release(&disk);
        }
    }

    fn release(&mut self, disk: &str) {
        let known = self.seen.disks.get_mut(disk).unwrap();
        known.released = true;
        if known.policy != RETAIN {
            self.seen.disks.remove(disk);
            self.storage.disks.remove(disk);
        }
    }

    pub fn run_storage(&mut self) {
        self.storage.run(&self.present());
    }

    /// Storage nodes that run with a disk formatted for them.
    fn present(&self) -> Present {
        let ready = self.seen.pods.iter().filter(|(name, pod)| pod.ready && !self.wrong_disks.contains_key(*name));
        let process = |(name, _): (&String, &Pod)| match self.report(name) {
            Reported::Formatted { .. } => {
                Some((self.secrets[name], Process { name: name.clone(), disk: self.disk_of(name)? }))
            }
            _ => None,
        };
        ready.filter_map(process).collect()
    }

    fn disk_of(&self, pod: &str) -> Option<String> {
        self.seen.claims.get(&self.cluster.layout.claim_of(pod))?.disk.clone()
    }

    fn report(&self, pod: &str) -> Reported {
        let Some(id) = self.secrets.get(pod) else { return Reported::Nothing { why: "it has no certificate".into() } };
        let node_id = id.to_string();
        if let Some(disk) = self.wrong_disks.get(pod) {
            return match disk {
                WrongDisk::OfOtherCluster => {
                    Reported::Formatted { node_id, cluster_id: "c2".into(), disk_id: "other".into() }
                }
                WrongDisk::WithOtherData => Reported::Unusable { why: "its disk contains other data".into() },
                WrongDisk::Copy(original) => self.report(original),
            };
        }
        match self.disk_of(pod).and_then(|disk| self.storage.disks.get(&disk)) {
            Some(None) => Reported::Empty { node_id },
            Some(Some(formatted)) if formatted.node == *id => {
                Reported::Formatted { node_id, cluster_id: CLUSTER.into(), disk_id: formatted.disk.to_string() }
            }
            _ => Reported::Unusable { why: "its disk belongs to another storage node".into() },
        }
    }

    fn answer(&self) -> Result<Catalogue, CallError> {
        let present = self.present();
        if !self.storage.answers(&present) {
            return Err(CallError::NoLeader { what: "the metadata plane".into(), last: "too few nodes".into() });
        }
        Ok(Catalogue {
            nodes: self.storage.nodes(&present),
            volumes: self.storage.volumes(&present),
            overcommit_percent: self.cluster.overcommit_percent,
            balance: None,
            is_at_risk: self.storage.is_at_risk(&present),
            lacks: self.storage.lacks(&present),
        })
    }

    /// `holdfast node remove`, which completes before the operator can cancel it.
    pub fn remove_by_hand(&mut self, pod: &str) {
        self.storage.set_node_state(pod, v1::NodeState::Removing);
        (0..20).for_each(|_| self.run_storage());
        assert_eq!(self.answer().unwrap().state_of(pod), Some(v1::NodeState::Removed));
    }

    pub fn create_volume(&mut self, name: &str) {
        self.storage.create_volume(name, &self.present());
    }

    /// `kubectl drain` of the pod's node, if the disruption budget allows it.
    pub fn drain(&mut self, pod: &str) -> bool {
        let desired: i32 = self.seen.replicas.values().sum();
        let ready = self.seen.pods.values().filter(|pod| pod.ready).count();
        let away = usize::try_from(desired).unwrap().saturating_sub(ready);
        let may = away < self.budget && self.seen.pods.contains_key(pod);
        if may {
            self.seen.pods.remove(pod);
        }
        may
    }

    /// Drains the pod's node, which then stays down for now.
    pub fn down(&mut self, pod: &str) -> bool {
        let may = self.drain(pod);
        self.down.extend(may.then(|| pod.to_owned()));
        may
    }

    /// All nodes are up again, with the disks that they had.
    pub fn up(&mut self) {
        self.down.clear();
    }

    /// Kubernetes loses the Secret with the identifiers of storage nodes. An identifier that is lost moments after the
    /// first start of its storage node exists nowhere else yet, and a person would have to delete the claim. Such
    /// identifiers are therefore kept.
    pub fn delete_secrets(&mut self) {
        let shown: BTreeSet<NodeId> = self.seen.shown.values().filter_map(|node| node.id).collect();
        self.secrets.retain(|_, id| !shown.contains(id));
    }

    /// The node returns with an empty disk.
    pub fn wipe(&mut self, pod: &str) {
        if let Some(disk) = self.disk_of(pod) {
            self.storage.disks.insert(disk, None);
        }
    }

    /// The StorageCluster is deleted with all that it owns, and created again.
    pub fn delete_cluster(&mut self) {
        self.seen.pods.clear();
        self.seen.replicas.clear();
        self.seen.shown.clear();
    }

    /// A storage node that started with an empty disk gets its former disk back, as documented: its StatefulSet is
    /// deleted without its pods, then its pod and its claim.
    pub fn give_back(&mut self, pod: &str) {
        self.seen.replicas.clear();
        self.seen.pods.remove(pod);
        self.delete_claim(&self.cluster.layout.claim_of(pod));
    }

    /// Does what the status asks a person to do: a pod has an empty disk while its former one is kept, or it has a
    /// disk that was given up. Returns the pod.
    pub fn help(&mut self) -> Option<String> {
        let has_other = |pod: &str| {
            let claim = self.cluster.layout.claim_of(pod);
            self.seen.disks.values().any(|disk| disk.claim == claim && disk.released && disk.kept.is_some())
        };
        let needs = |pod: &&String| match self.disk_of(pod).map(|disk| self.storage.disk(&disk)) {
            Some(DiskContent::Empty) => has_other(pod),
            Some(DiskContent::GivenUp) => self.seen.known().is_none_or(|known| !known.is_at_risk),
            Some(DiskContent::Used) | None => false,
        };
        let pod = self.seen.pods.keys().find(needs)?.clone();
        if has_other(&pod) {
            let disk = self.disk_of(&pod).unwrap();
            self.give_back(&pod);
            // The operator claims the disk that was used last.
            if self.storage.disks.contains_key(&disk) && self.storage.disk(&disk) == DiskContent::GivenUp {
                self.seen.disks.remove(&disk);
                self.storage.disks.remove(&disk);
            }
        } else {
            self.wipe(&pod);
            self.seen.pods.remove(&pod);
        }
        Some(pod)
    }

    /// Deletes all objects in the namespace. PersistentVolumes are in none, and stay.
    pub fn delete_namespace(&mut self) {
        self.delete_cluster();
        let claims: Vec<String> = self.seen.claims.keys().cloned().collect();
        claims.iter().for_each(|claim| self.delete_claim(claim));
        self.secrets.clear();
        self.seen.record = None;
    }

    pub fn save(&mut self) {
        let seen = self.seen.clone();
        let secrets = self.secrets.clone();
        self.saved = Some(Saved { requested: self.cluster.groups[0].replicas, seen, secrets, budget: self.budget });
    }

    /// Restores the API server's database from the backup. The provisioner then registers the existing disks again.
    pub fn restore(&mut self) {
        let Some(Saved { requested, seen, secrets, budget }) = self.saved.clone() else { return };
        let disks = std::mem::take(&mut self.seen.disks);
        self.cluster.groups[0].replicas = requested;
        self.seen = seen;
        self.secrets = secrets;
        self.budget = budget;
        self.seen.disks = disks;
        self.seen.claims.retain(|_, claim| claim.disk.as_ref().is_some_and(|disk| self.seen.disks.contains_key(disk)));
        let claimed: BTreeSet<&String> = self.seen.claims.values().filter_map(|claim| claim.disk.as_ref()).collect();
        for (name, disk) in &mut self.seen.disks {
            disk.released = !claimed.contains(name);
        }
        let layout = &self.cluster.layout;
        self.seen.pods.retain(|pod, _| self.seen.claims.contains_key(&layout.claim_of(pod)));
    }

    /// A volume that has too few replicas left to be ever read again.
    pub fn lost(&self) -> Option<String> {
        self.storage.lost()
    }

    pub fn describe(&self) -> String {
        let mut text = self.storage.describe(&self.present());
        for pod in self.seen.pods.keys() {
            let id = self.secrets.get(pod);
            let disk = self.disk_of(pod);
            writeln!(text, "  {pod} is {id:?} with {disk:?}: {:?}", self.report(pod)).unwrap();
        }
        for (name, disk) in &self.seen.disks {
            writeln!(text, "  {name} of {}: released {}, kept {:?}", disk.claim, disk.released, disk.kept).unwrap();
        }
        text
    }

    /// Whether the cluster has the desired members, and every volume has all its replicas.
    pub fn is_complete(&self) -> bool {
        let requested = self.cluster.members();
        let present = self.present();
        let is_there = |name: &String| present.values().any(|process| process.name == *name);
        let all_there = requested.iter().all(|(name, _)| is_there(name));
        all_there && self.seen.pods.len() == requested.len() && self.storage.is_complete(&present)
    }
}
