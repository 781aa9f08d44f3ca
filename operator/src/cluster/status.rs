//! Computes the status of a StorageCluster. Pure.

use holdfast_crds::names::condition;
use holdfast_crds::{MemberStatus, StorageClusterStatus, VolumeCounts};
use holdfast_reasons::{Reason, ReasonCode};
use holdfast_wire_api::cluster_client::CallError;
use holdfast_wire_api::v1;

use super::bootstrap::{Reported, Step};
use super::capacity::capacity;
use super::layout::MAIN_GROUP;
use super::observed::{Catalogue, Csi, Observed, Pod, node_state};
use super::plan::{Effect, Note};
use super::safety::NAMED_MAX;
use super::validate::{Problem, ValidCluster};
use crate::conditions::Conditions;

/// Reason codes of storage nodes for disks that are full or almost full.
pub const PRESSURE: [Reason; 2] = [Reason::DiskFull, Reason::DiskFilling];

/// The summary of the conditions in `status.phase`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    Starting,
    Ready,
    Updating,
    Degraded,
    Stalled,
    Paused,
    Deleting,
}

impl Phase {
    pub fn as_str(self) -> &'static str {
        match self {
            Phase::Starting => "Starting",
            Phase::Ready => "Ready",
            Phase::Updating => "Updating",
            Phase::Degraded => "Degraded",
            Phase::Stalled => "Stalled",
            Phase::Paused => "Paused",
            Phase::Deleting => "Deleting",
        }
    }
}

/// The conditions of a cluster with an invalid spec.
pub fn invalid(problems: &[Problem]) -> Conditions {
    let messages: Vec<&str> = problems.iter().map(|problem| problem.message.as_str()).collect();
    let first_problem = problems.first().expect("a spec is invalid because of a problem");
    let mut conditions = Conditions::default();
    conditions.stalled(first_problem.reason, messages.join("; "));
    conditions
}

/// The conditions of a cluster for which Kubernetes refused a request.
pub fn refused(refusal: &str) -> Conditions {
    let mut conditions = Conditions::default();
    conditions.stalled(Reason::OperatorRefused, format!("Kubernetes refused a request of the operator: {refusal}"));
    conditions
}

/// The conditions of a paused cluster.
pub fn paused() -> Conditions {
    let mut conditions = Conditions::default();
    let message = "spec.paused is set: the operator neither changes nor checks this cluster";
    conditions.unknown(condition::READY, Reason::Paused, message);
    conditions
}

/// The conditions of a cluster that cannot be deleted yet.
pub fn block_deletion(conditions: &mut Conditions, reason: Reason, message: &str) {
    conditions.set(condition::DELETION_BLOCKED, true, reason, message);
    conditions.reconciling(Reason::DeletionBlocked, message);
}

/// The number of volumes for each wrapping key. A volume whose replicas still have its former one counts as `changing`.
fn wrapping_keys(catalogue: &Catalogue) -> std::collections::BTreeMap<String, i32> {
    let mut keys = std::collections::BTreeMap::new();
    for volume in &catalogue.volumes {
        if let Ok(Some(key)) = holdfast_encryption_keyring::WrappedKey::from_field(&volume.wrapped_key) {
            *keys.entry(if volume.recorded { key.key_id } else { "changing".to_owned() }).or_default() += 1;
        }
    }
    keys
}

/// Computes the status without the times of the conditions. `bootstrap`: the current step of the bootstrap. `notes`:
/// from the plan, and for refused actions.
pub fn status<'a>(
    cluster: &ValidCluster,
    observed: &Observed,
    bootstrap: &Step,
    notes: impl IntoIterator<Item = &'a Note>,
    conditions: &mut Conditions,
) -> StorageClusterStatus {
    let catalogue = observed.known();
    let desired = cluster.members();
    let connected = |name: &str| catalogue.and_then(|c| c.node(name)).is_some_and(|node| node.connected);
    let ready = desired.iter().filter(|(name, _)| connected(name)).count();
    judge(cluster, observed, bootstrap, ready, conditions);
    redundancy(cluster, conditions);
    leaving_claims(cluster, observed, conditions);
    pressure(catalogue.iter().flat_map(|catalogue| &catalogue.nodes), conditions);
    match &observed.csi {
        Csi::Elsewhere { cluster } => conditions.set(
            condition::CSI_READY,
            false,
            Reason::AnotherCluster,
            format!(
                "the CSI driver serves the StorageCluster {cluster}, and a Kubernetes cluster has only one driver: \
                 pods cannot use volumes of this cluster"
            ),
        ),
        Csi::Here if observed.csi_waits.is_empty() => {
            conditions.set(condition::CSI_READY, true, Reason::Ready, csi_ready(observed));
        }
        Csi::Here => conditions.set(condition::CSI_READY, false, Reason::Starting, observed.csi_waits.join("; ")),
    }
    let mut phase = phase(conditions);
    notes.into_iter().for_each(|note| add(note, conditions));
    if conditions.holds(condition::STALLED) {
        phase = Phase::Stalled;
    } else if phase == Phase::Ready && conditions.holds(condition::RECONCILING) {
        phase = Phase::Updating;
    }
    StorageClusterStatus {
        wrapping_keys: observed.known().map(wrapping_keys).unwrap_or_default(),
        observed_generation: None,
        phase: Some(phase.as_str().to_owned()),
        conditions: Vec::new(),
        cluster_id: observed.record.as_ref().map(|record| record.cluster_id.clone()),
        replicas: i32::try_from(observed.pods.keys().filter(|name| is_main(cluster, name)).count()).unwrap_or(i32::MAX),
        selector: Some(format!("{},holdfast.dev/group={MAIN_GROUP}", cluster.layout.node_selector())),
        ready_members: Some(format!("{ready}/{}", desired.len())),
        leader: catalogue.and_then(|c| c.nodes.iter().find(|node| node.metadata_leader)).map(|node| node.name.clone()),
        members: members(cluster, observed, catalogue),
        capacity: catalogue
            .map(|catalogue| capacity(catalogue.nodes.iter().filter(|node| node.state() == v1::NodeState::Active))),
        volumes: catalogue.map(|catalogue| VolumeCounts {
            total: i64::try_from(catalogue.volumes.len()).unwrap_or(i64::MAX),
            ready: i64::try_from(catalogue.volumes.iter().filter(|v| v.state() == v1::VolumeState::Ready).count())
                .unwrap_or(i64::MAX),
        }),
    }
}

/// Names the Kubernetes nodes that cannot serve devices. The scheduler reports only that a pod cannot run there.
fn csi_ready(observed: &Observed) -> String {
    let unfit = observed.others.iter().map(|(_, _, pod)| pod).filter(|pod| !pod.host_unfit.is_empty());
    let reason = |pod: &Pod| format!("{}: {}", pod.kube_node.as_deref().unwrap_or_default(), pod.host_unfit.trim());
    let mut unfit: Vec<String> = unfit.map(reason).collect();
    if unfit.is_empty() {
        return "the CSI driver is ready".to_owned();
    }
    unfit.sort_unstable();
    let count = unfit.len();
    unfit.truncate(NAMED_MAX);
    format!(
        "the CSI driver is ready, but {count} Kubernetes nodes cannot serve devices and get no pods with volumes: {}; \
         after a correction without a restart of the node, delete its pod of the CSI plugin",
        unfit.join("; ")
    )
}

/// Adds the conditions of a note. Stalled takes precedence over everything else, and other reasons for not being ready
/// take precedence over an update.
fn add(note: &Note, conditions: &mut Conditions) {
    let Note { effect, reason, message } = note;
    match effect {
        Effect::Stalled => conditions.stalled(*reason, message.clone()),
        Effect::Degraded => conditions.set(condition::DEGRADED, true, *reason, message.clone()),
        Effect::DrainsBlocked => conditions.set(condition::DRAINS_BLOCKED, true, *reason, message.clone()),
        Effect::Reconciling if !conditions.holds(condition::STALLED) => {
            conditions.reconciling(*reason, message.clone())
        }
        Effect::Updating if conditions.holds(condition::READY) => conditions.reconciling(*reason, message.clone()),
        Effect::Reconciling | Effect::Updating => {}
    }
}

fn is_main(cluster: &ValidCluster, pod: &str) -> bool {
    let prefix = format!("{}-", cluster.layout.stateful_set(MAIN_GROUP));
    pod.strip_prefix(&prefix).is_some_and(|ordinal| ordinal.bytes().all(|byte| byte.is_ascii_digit()))
}

fn judge(cluster: &ValidCluster, observed: &Observed, bootstrap: &Step, ready: usize, conditions: &mut Conditions) {
    match bootstrap {
        Step::Stuck { reason, message } => {
            conditions.stalled(*reason, message.clone());
            // Running storage nodes continue to serve.
        }
        Step::Wait { silent, why } => {
            let pods: Vec<String> =
                silent.iter().filter_map(|name| Some(format!("{name}: {}", waits(observed, name)?))).collect();
            let why = if pods.is_empty() { why.clone() } else { pods.join("; ") };
            conditions.reconciling(
                Reason::WaitingForMembers,
                format!("waiting for all storage nodes to answer before the storage cluster is bootstrapped: {why}"),
            );
        }
        Step::Mint { .. } | Step::Adopt { .. } | Step::Bootstrap { .. } | Step::RecordBootstrapped { .. } => {
            conditions.reconciling(Reason::Bootstrapping, "the storage cluster is being bootstrapped");
        }
        Step::Join { .. } | Step::Complete { .. } => {}
    }
    match &observed.catalogue {
        None => conditions.set(
            condition::AVAILABLE,
            false,
            Reason::NotBootstrapped,
            "the storage cluster is not bootstrapped yet",
        ),
        Some(Err(error)) => {
            let (reason, message) = match error {
                CallError::CertificateRefused { .. } => (
                    Reason::CertificateRefused,
                    format!(
                        "storage nodes and the operator do not trust each other's certificates: {error}; if the \
                         Secret {} was replaced, restore it. Storage nodes keep their data and continue to serve the \
                         clients that they trust",
                        cluster.layout.authority()
                    ),
                ),
                _ => (Reason::NoLeader, format!("the metadata plane has no leader: {error}")),
            };
            conditions.set(condition::AVAILABLE, false, reason, error.to_string());
            if !conditions.is_decided() {
                conditions.reconciling(reason, message);
            }
        }
        Some(Ok(catalogue)) => {
            conditions.set(condition::AVAILABLE, true, Reason::Available, "the metadata plane is available");
            if conditions.is_decided() {
                return;
            }
            let missing = missing(cluster, observed, catalogue);
            if missing.is_empty() {
                conditions.ready(Reason::Ready, format!("{ready} storage nodes are connected"));
            } else {
                conditions.set(condition::DEGRADED, true, Reason::MembersMissing, missing.join("; "));
                conditions.reconciling(Reason::MembersMissing, missing.join("; "));
            }
        }
    }
}

/// Members that are not connected, each with the reason as far as it is known.
fn missing(cluster: &ValidCluster, observed: &Observed, catalogue: &Catalogue) -> Vec<String> {
    let mut missing = Vec::new();
    for (name, _) in cluster.members() {
        match catalogue.node(&name) {
            Some(node) if node.connected => {}
            known => {
                let what = match (known, catalogue.state_of(&name)) {
                    (Some(_), _) => "is not connected",
                    (None, Some(_)) => {
                        "was removed permanently, and joins as a new storage node once its disk is replaced or emptied"
                    }
                    (None, None) => "is not registered yet",
                };
                let why = waits(observed, &name).or_else(|| match observed.reported.get(&name) {
                    Some(Reported::Nothing { why } | Reported::Unusable { why }) => Some(why.clone()),
                    _ => None,
                });
                missing.push(match why {
                    Some(why) => format!("{name} {what}: {why}"),
                    None => format!("{name} {what}"),
                });
            }
        }
    }
    missing
}

fn waits(observed: &Observed, name: &str) -> Option<String> {
    match observed.pods.get(name) {
        None => Some("it has no pod yet".to_owned()),
        Some(pod) if pod.waits.is_empty() => None,
        Some(pod) => Some(pod.waits.clone()),
    }
}

fn redundancy(cluster: &ValidCluster, conditions: &mut Conditions) {
    let members = cluster.member_count();
    if members < 3 {
        let message =
            format!("{members} storage nodes do not tolerate the loss of any; three tolerate the loss of one");
        conditions.set(condition::NO_REDUNDANCY, true, Reason::TooFewMembers, message);
    } else if cluster.default_replicas < 3 {
        let message = format!(
            "volumes have {} replicas by default, which do not tolerate the loss of any; three tolerate the loss of \
             one",
            cluster.default_replicas
        );
        conditions.set(condition::NO_REDUNDANCY, true, Reason::TooFewReplicas, message);
    }
}

/// Warns of deleted claims. Such a claim exists until its pod ends, and without a warning the loss of the disk would
/// be a surprise.
fn leaving_claims(cluster: &ValidCluster, observed: &Observed, conditions: &mut Conditions) {
    let members = cluster.members();
    let leaves = |name: &&String| observed.is_claim_leaving(&cluster.layout.claim_of(name));
    let leaving: Vec<&str> = members.iter().map(|(name, _)| name).filter(leaves).map(String::as_str).collect();
    if leaving.is_empty() || conditions.holds(condition::DEGRADED) {
        return;
    }
    let message = format!(
        "somebody deleted the claims of {}: when such a pod ends, its claim and disk are deleted, and the next pod \
         starts with an empty disk, which is filled from other replicas. Delete these pods one by one, each only \
         while every volume is Healthy",
        leaving.join(", ")
    );
    conditions.set(condition::DEGRADED, true, Reason::ClaimDeleted, message);
}

/// Reports disks of these nodes that are full or almost full.
pub fn pressure<'a>(nodes: impl Iterator<Item = &'a v1::ClusterNode>, conditions: &mut Conditions) {
    let pressures = nodes.flat_map(|node| &node.reasons).filter(|reason| is_one_of(&PRESSURE, reason));
    let mut pressures: Vec<&v1::Reason> = pressures.collect();
    // Full ones first.
    pressures.sort_by_key(|reason| reason.code != PRESSURE[0].code());
    if let Some(first) = pressures.first() {
        let message: Vec<&str> = pressures.iter().take(NAMED_MAX).map(|reason| reason.message.as_str()).collect();
        let message = format!("{}: {}", message.join("; "), first.action);
        conditions.set(condition::DISK_PRESSURE, true, ReasonCode::parse(&first.code), message);
    }
}

/// Whether a storage node reported one of these reasons.
pub fn is_one_of(reasons: &[Reason], reported: &v1::Reason) -> bool {
    reported.code.parse().is_ok_and(|reason| reasons.contains(&reason))
}

fn phase(conditions: &Conditions) -> Phase {
    if conditions.holds(condition::STALLED) {
        Phase::Stalled
    } else if conditions.holds(condition::READY) {
        Phase::Ready
    } else if conditions.holds(condition::AVAILABLE) {
        Phase::Degraded
    } else {
        Phase::Starting
    }
}

fn members(cluster: &ValidCluster, observed: &Observed, catalogue: Option<&Catalogue>) -> Vec<MemberStatus> {
    let mut names: std::collections::BTreeSet<String> = cluster.members().into_iter().map(|(name, _)| name).collect();
    names.extend(observed.pods.keys().cloned());
    names
        .into_iter()
        .map(|name| {
            let node = catalogue.and_then(|catalogue| catalogue.node(&name));
            let state = match (node, observed.reported.get(&name)) {
                (Some(node), _) if node.connected => node_state(node).code(),
                (Some(_), _) => "Disconnected",
                (None, Some(Reported::Empty { .. })) => "Waiting",
                (None, Some(Reported::Formatted { .. })) => "Joining",
                (None, Some(Reported::Unusable { .. })) => "DiskUnusable",
                (None, _) => "Starting",
            };
            MemberStatus {
                node_id: observed.node_ids.get(&name).map(ToString::to_string),
                node: observed.pods.get(&name).and_then(|pod| pod.kube_node.clone()),
                state: state.to_owned(),
                version: observed.versions.get(&name).cloned(),
                name,
            }
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::observed::Claim;
    use crate::cluster::validate::tests::three;

    fn node(name: &str, connected: bool) -> v1::ClusterNode {
        v1::ClusterNode {
            node_id: format!("id-{name}"),
            name: name.into(),
            connected,
            state: v1::NodeState::Active.into(),
            metadata_leader: name.ends_with('0'),
            disks: vec![v1::ClusterDisk {
                disk_id: "d".into(),
                state: v1::DiskState::Formatted.into(),
                life: v1::DiskLife::Active.into(),
                capacity_bytes: 10 << 30,
                placed_bytes: 1 << 30,
                placeable_bytes: 17 << 30,
                ..v1::ClusterDisk::default()
            }],
            ..v1::ClusterNode::default()
        }
    }

    fn observed(connected: [bool; 3]) -> Observed {
        let names = ["main-main-0", "main-main-1", "main-main-2"];
        Observed {
            pods: names.iter().map(|name| ((*name).to_owned(), Pod { ready: true, ..Pod::default() })).collect(),
            catalogue: Some(Ok(Catalogue {
                nodes: names.iter().zip(connected).map(|(name, connected)| node(name, connected)).collect(),
                ..Catalogue::default()
            })),
            ..Observed::default()
        }
    }

    fn of(observed: &Observed) -> (StorageClusterStatus, Conditions) {
        on_the_way(observed, &Step::Complete { silent: Vec::new() }, &[])
    }

    fn on_the_way(observed: &Observed, bootstrap: &Step, notes: &[Note]) -> (StorageClusterStatus, Conditions) {
        let mut conditions = Conditions::default();
        let status = status(&three(), observed, bootstrap, notes, &mut conditions);
        (status, conditions)
    }

    #[test]
    fn a_complete_cluster_is_ready() {
        let (status, conditions) = of(&observed([true; 3]));
        assert_eq!(status.phase.as_deref(), Some("Ready"));
        assert_eq!(status.ready_members.as_deref(), Some("3/3"));
        assert_eq!(status.leader.as_deref(), Some("main-main-0"));
        assert_eq!(status.capacity.unwrap().available.0, "51Gi", "includes the overcommit ratio");
        assert!(conditions.holds(condition::READY) && conditions.holds(condition::CSI_READY));
        assert!(!conditions.holds(condition::RECONCILING) && !conditions.holds(condition::NO_REDUNDANCY));
    }

    #[test]
    fn kubernetes_nodes_that_cannot_serve_devices_are_named_with_the_reason() {
        let mut seen = observed([true; 3]);
        let plugin = |node: &str, host_unfit: &str| {
            let pod = Pod { kube_node: Some(node.into()), host_unfit: host_unfit.into(), ..Pod::default() };
            ("csi-node".to_owned(), format!("main-csi-node-{node}"), pod)
        };
        seen.others = vec![plugin("b", "cannot open /dev/fuse\n"), plugin("a", "")];
        let (status, conditions) = of(&seen);
        assert_eq!(status.phase.as_deref(), Some("Ready"), "the other nodes work");
        let merged = conditions.merge(&[], None, k8s_openapi::jiff::Timestamp::UNIX_EPOCH);
        let csi = merged.iter().find(|condition| condition.type_ == "CSIReady").unwrap();
        assert!(csi.status == "True" && csi.message.contains("volumes: b: cannot open /dev/fuse;"), "{}", csi.message);
    }

    #[test]
    fn a_missing_member_is_named_with_its_reason() {
        let mut seen = observed([true, false, true]);
        seen.pods.get_mut("main-main-1").unwrap().waits = "ImagePullBackOff".into();
        let (status, conditions) = of(&seen);
        assert_eq!((status.phase.as_deref(), status.ready_members.as_deref()), (Some("Degraded"), Some("2/3")));
        assert!(conditions.holds(condition::AVAILABLE) && conditions.holds(condition::DEGRADED));
        let merged = conditions.merge(&[], None, k8s_openapi::jiff::Timestamp::UNIX_EPOCH);
        let ready = merged.iter().find(|c| c.type_ == "Ready").unwrap();
        assert!(ready.message.contains("main-main-1 is not connected: ImagePullBackOff"), "{}", ready.message);
    }

    #[test]
    fn a_deleted_claim_is_reported_before_its_data_is_deleted() {
        let mut seen = observed([true; 3]);
        let leaving = Claim { leaving: true, ..Claim::default() };
        seen.claims = ["disk-main-main-1", "disk-main-main-7"].map(|claim| (claim.to_owned(), leaving.clone())).into();
        let (status, conditions) = of(&seen);
        assert_eq!(status.phase.as_deref(), Some("Ready"), "the cluster works");
        let merged = conditions.merge(&[], None, k8s_openapi::jiff::Timestamp::UNIX_EPOCH);
        let degraded = merged.iter().find(|c| c.type_ == "Degraded").unwrap();
        assert!(
            degraded.reason == "ClaimDeleted" && degraded.message.contains("claims of main-main-1:"),
            "{degraded:?}"
        );
    }

    #[test]
    fn a_cluster_that_needs_a_person_is_stalled_even_while_it_works() {
        let stuck = Step::Stuck { reason: Reason::ForeignCluster, message: "disks".into() };
        let (status, conditions) = on_the_way(&observed([true; 3]), &stuck, &[]);
        assert_eq!(status.phase.as_deref(), Some("Stalled"));
        assert!(conditions.holds(condition::STALLED) && conditions.holds(condition::AVAILABLE));
    }

    #[test]
    fn before_the_bootstrap_the_status_names_the_missing_members() {
        let mut seen = observed([false; 3]);
        seen.catalogue = None;
        seen.pods.remove("main-main-2");
        let wait = Step::Wait { silent: vec!["main-main-2".into()], why: "no answer".into() };
        let (status, conditions) = on_the_way(&seen, &wait, &[]);
        assert_eq!(status.phase.as_deref(), Some("Starting"));
        assert!(conditions.holds(condition::RECONCILING) && !conditions.holds(condition::AVAILABLE));
    }

    #[test]
    fn disks_that_fill_are_reported_before_writes_fail() {
        let mut seen = observed([true; 3]);
        let reason = |code: &str, node: &str| v1::Reason {
            code: code.into(),
            message: format!("the disk of {node} is almost full"),
            action: "delete snapshots".into(),
            ..v1::Reason::default()
        };
        let Some(Ok(catalogue)) = &mut seen.catalogue else { unreachable!() };
        catalogue.nodes[0].reasons.push(reason("DiskFilling", "a"));
        catalogue.nodes[2].reasons.push(reason("DiskFull", "c"));
        let (status, conditions) = of(&seen);
        assert_eq!(status.phase.as_deref(), Some("Ready"), "the cluster works");
        let merged = conditions.merge(&[], None, k8s_openapi::jiff::Timestamp::UNIX_EPOCH);
        let pressures = merged.iter().find(|condition| condition.type_ == "DiskPressure").unwrap();
        assert_eq!((pressures.status.as_str(), pressures.reason.as_str()), ("True", "DiskFull"));
        assert!(pressures.message.starts_with("the disk of c is almost full; the disk of a"), "{}", pressures.message);
    }

    #[test]
    fn an_update_is_reported_if_nothing_else_keeps_the_cluster_from_being_ready() {
        let complete = Step::Complete { silent: Vec::new() };
        let updating = [Note::new(Effect::Updating, Reason::UpdatingMembers, "replacing main-main-1")];
        let phase = |notes: &[Note]| on_the_way(&observed([true; 3]), &complete, notes).0.phase.unwrap();
        assert_eq!(phase(&updating), "Updating");
        let stuck = [
            Note::new(Effect::Stalled, Reason::CannotShrink, "no space"),
            Note::new(Effect::Reconciling, Reason::ChangingMembers, ""),
        ];
        assert_eq!(phase(&stuck), "Stalled");
        let (_, conditions) = on_the_way(&observed([true, false, true]), &complete, &updating);
        let merged = conditions.merge(&[], None, k8s_openapi::jiff::Timestamp::UNIX_EPOCH);
        assert!(
            merged.iter().any(|condition| condition.type_ == "Ready" && condition.reason == "MembersMissing"),
            "{merged:?}"
        );
    }
}
