//! Chooses the pod to replace next after a template has changed. Pure.
//!
//! Storage nodes are replaced one at a time, the leader of the metadata plane last. Each waits until all others are
//! connected and, if the spec requires it, every volume has all its replicas. A storage node that is down anyway is
//! replaced first: that makes nothing worse, and the new template may repair it.
//!
//! On each Kubernetes node the agent is replaced first, then its keeper. Never are both away at the same time, because
//! a device is lost only if both are. An agent serves until the process of its successor runs and waits to take over:
//! its pod is detached from its DaemonSet, which then creates the successor. An agent whose keeper is away is not
//! ready but still serves, so it must not be replaced then. Kubernetes nodes that are down get their turn when they are back.

use std::collections::BTreeMap;

use holdfast_crds::UpdateType;
use holdfast_reasons::Reason;

use super::observed::{Observed, Pod};
use super::safety::{self, Change};
use super::validate::{Group, ValidCluster};

/// Value of the component label of agents that were detached from their DaemonSet.
pub const LEAVING_AGENT: &str = "agent-leaving";

/// The next step of an update.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// No pod is outdated.
    Done,
    Replace {
        pod: String,
    },
    /// Detach this pod from its DaemonSet, which creates a successor beside it.
    Detach {
        pod: String,
    },
    Wait {
        why: String,
    },
    /// The update type is OnDelete, so a person has to delete these pods.
    Manual {
        pods: Vec<String>,
    },
}

/// The next step of each kind of replacement; an earlier one has precedence. `templates`: fingerprints of the current
/// templates, by group or component.
pub fn steps(cluster: &ValidCluster, observed: &Observed, templates: &BTreeMap<String, String>) -> [(Step, Reason); 3] {
    let mut steps = [
        (disks(cluster, observed), Reason::DisksChanged),
        (members(cluster, observed, templates), Reason::UpdatingMembers),
        (hosts(observed, templates), Reason::UpdatingHosts),
    ];
    // A restart for changed disks may wait for the very pod that the update would repair.
    if let [(Step::Wait { .. }, _), (Step::Replace { .. }, _), _] = steps {
        steps.swap(0, 1);
    }
    steps
}

/// The next step for storage nodes whose template has changed.
fn members(cluster: &ValidCluster, observed: &Observed, templates: &BTreeMap<String, String>) -> Step {
    let is_outdated = |(name, group): &(String, &Group)| {
        let pod = observed.pods.get(name).filter(|pod| !pod.terminating);
        pod.is_some_and(|pod| templates.get(&group.name).is_some_and(|template| *template != pod.template))
    };
    let outdated = cluster.members().into_iter().filter(is_outdated).map(|(name, _)| name).collect();
    replace_next(cluster, observed, outdated, |pod| Change::Replace { pod })
}

/// The next step for storage nodes that report added, grown or released disks, which they open only at their start.
pub fn disks(cluster: &ValidCluster, observed: &Observed) -> Step {
    let nodes = observed.known().into_iter().flat_map(|known| &known.nodes);
    let changed = nodes.filter(|node| node.reasons.iter().any(|reason| reason.code == Reason::DisksChanged.code()));
    let pods = changed.map(|node| node.name.clone()).filter(|pod| safety::is_up(observed, pod)).collect();
    replace_next(cluster, observed, pods, |pod| Change::ReopenDisks { pod })
}

fn replace_next(
    cluster: &ValidCluster,
    observed: &Observed,
    mut outdated: Vec<String>,
    change: fn(&str) -> Change<'_>,
) -> Step {
    if outdated.is_empty() {
        return Step::Done;
    }
    if cluster.update == UpdateType::OnDelete {
        return Step::Manual { pods: outdated };
    }
    outdated.sort_by_key(|name| {
        let leads = observed.known().and_then(|known| known.node(name)).is_some_and(|node| node.metadata_leader);
        (safety::is_up(observed, name), leads)
    });
    let mut why = None;
    for pod in outdated {
        match safety::may(change(&pod), cluster, observed) {
            Ok(()) => return Step::Replace { pod },
            Err(blocked) => _ = why.get_or_insert_with(|| format!("waiting to replace {pod}: {blocked}")),
        }
    }
    Step::Wait { why: why.unwrap_or_default() }
}

/// The next step for agents and keepers.
fn hosts(observed: &Observed, templates: &BTreeMap<String, String>) -> Step {
    // Sorted by Kubernetes node, and on each node the agent first.
    let of = |desired: &[&str]| -> Vec<&(String, String, Pod)> {
        let others = observed.others.iter();
        let is_meant = |(component, _, pod): &&(String, String, Pod)| {
            desired.contains(&component.as_str()) && pod.kube_node.is_some() && !observed.is_stranded(pod)
        };
        let mut pods: Vec<_> = others.filter(is_meant).collect();
        pods.sort_by(|(a, _, pod), (b, _, other)| (&pod.kube_node, a).cmp(&(&other.kube_node, b)));
        pods
    };
    let pods = of(&["agent", "keeper"]);
    let detached = of(&[LEAVING_AGENT]);
    let current = |(component, _, pod): &(String, String, Pod)| {
        templates.get(component).is_none_or(|template| *template == pod.template)
    };
    if detached.is_empty() && pods.iter().all(|pod| current(pod)) {
        return Step::Done;
    }
    if let Some((_, name, _)) = pods.iter().chain(&detached).find(|(.., pod)| pod.terminating) {
        return Step::Wait { why: format!("{name} is being replaced") };
    }
    // A pod may be replaced if it does not run, or if the other process of its node (agent or keeper) has the devices
    // too.
    let may_go = |(component, _, pod): &(String, String, Pod)| {
        let has_them_too = |(other, _, beside): &&(String, String, Pod)| {
            (other == "keeper") != (component == "keeper") && beside.kube_node == pod.kube_node && beside.ready
        };
        !pod.running || pods.iter().chain(&detached).any(has_them_too)
    };
    let unready: Vec<_> = pods.iter().filter(|(.., pod)| !pod.ready).collect();
    if let Some((_, name, _)) = unready.iter().find(|pod| !current(pod) && may_go(pod)) {
        return Step::Replace { pod: name.clone() };
    }
    if let Some(leaving) = detached.first() {
        let (_, name, pod) = leaving;
        let successor =
            pods.iter().find(|(component, _, next)| component == "agent" && next.kube_node == pod.kube_node);
        return match successor {
            Some((.., next)) if next.running && may_go(leaving) => Step::Replace { pod: name.clone() },
            Some((.., next)) if next.running => Step::Wait { why: format!("{name} stays until its keeper is ready") },
            Some((_, next, pod)) => Step::Wait { why: format!("{next} cannot take over {name} yet: {}", pod.waits) },
            None => Step::Wait { why: format!("waiting for the successor of {name}") },
        };
    }
    // A new pod that fails may fail everywhere. An old one holds up its own Kubernetes node only.
    let is_free = |pod: &Pod| unready.iter().all(|(.., other)| other.kube_node != pod.kube_node);
    let next = pods.iter().find(|pod| !current(pod) && is_free(&pod.2));
    if let Some((_, name, _)) = unready.iter().find(|pod| current(pod) || next.is_none()) {
        return Step::Wait { why: format!("{name} is not ready yet") };
    }
    match next {
        Some((component, name, _)) if component == "agent" => Step::Detach { pod: name.clone() },
        Some((_, name, _)) => Step::Replace { pod: name.clone() },
        None => Step::Done,
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::cluster::bootstrap::Record;
    use crate::cluster::observed::{Catalogue, Claim};
    use crate::cluster::validate::tests::three;
    use holdfast_wire_api::v1;

    struct World {
        cluster: ValidCluster,
        observed: Observed,
        templates: BTreeMap<String, String>,
    }

    fn pod(template: &str, kube_node: &str) -> Pod {
        Pod {
            ready: true,
            running: true,
            template: template.into(),
            kube_node: Some(kube_node.into()),
            ..Pod::default()
        }
    }

    fn world(templates: [&str; 3]) -> World {
        let name = |i: usize| format!("main-main-{i}");
        let node = |i: usize| v1::ClusterNode {
            name: name(i),
            state: v1::NodeState::Active.into(),
            connected: true,
            metadata_leader: i == 0,
            ..v1::ClusterNode::default()
        };
        World {
            cluster: three(),
            observed: Observed {
                pods: templates.iter().enumerate().map(|(i, t)| (name(i), pod(t, &format!("w{i}")))).collect(),
                catalogue: Some(Ok(Catalogue { nodes: (0..3).map(node).collect(), ..Catalogue::default() })),
                record: Some(Record::default()),
                ..Observed::default()
            },
            templates: ["main", "agent", "keeper"].map(|key| (key.to_owned(), "new".to_owned())).into(),
        }
    }

    impl World {
        fn members(&self) -> Step {
            members(&self.cluster, &self.observed, &self.templates)
        }

        fn hosts(&self) -> Step {
            hosts(&self.observed, &self.templates)
        }

        fn catalogue(&mut self) -> &mut Catalogue {
            self.observed.catalogue.as_mut().unwrap().as_mut().unwrap()
        }
    }

    fn replace(pod: &str) -> Step {
        Step::Replace { pod: pod.into() }
    }

    #[test]
    fn a_restart_for_changed_disks_waits_only_for_replicas_on_other_nodes() {
        let mut world = world(["new"; 3]);
        assert_eq!(disks(&world.cluster, &world.observed), Step::Done);
        let reason = v1::Reason { code: Reason::DisksChanged.to_string(), ..v1::Reason::default() };
        world.catalogue().nodes[1].reasons.push(reason);
        let mut with_replica_lost_on = |lost: usize| {
            let replica =
                |i| v1::ReplicaStatus { node_name: format!("main-main-{i}"), healthy: i != lost, ..Default::default() };
            let state = v1::VolumeState::Ready.into();
            let health = v1::VolumeHealth::Degraded.into();
            let replicas = (0..3).map(replica).collect();
            world.catalogue().volumes = vec![v1::Volume { state, health, replicas, ..v1::Volume::default() }];
            disks(&world.cluster, &world.observed)
        };
        assert_eq!(with_replica_lost_on(1), replace("main-main-1"), "the replica may need the new disk");
        assert_matches!(with_replica_lost_on(2), Step::Wait { why } if why.contains("no quorum"));
    }

    #[test]
    fn a_waiting_restart_for_changed_disks_does_not_block_the_update_of_a_pod_that_is_down() {
        let mut world = world(["old"; 3]);
        let reason = v1::Reason { code: Reason::DisksChanged.to_string(), ..v1::Reason::default() };
        world.catalogue().nodes[1].reasons.push(reason);
        world.observed.pods.get_mut("main-main-2").unwrap().ready = false;
        let [first, ..] = steps(&world.cluster, &world.observed, &world.templates);
        assert_eq!(first, (replace("main-main-2"), Reason::UpdatingMembers));
    }

    #[test]
    fn pods_are_replaced_one_at_a_time_and_the_leader_last() {
        assert_eq!(world(["new"; 3]).members(), Step::Done);
        assert_eq!(world(["old", "old", "old"]).members(), replace("main-main-1"));
        assert_eq!(world(["old", "new", "old"]).members(), replace("main-main-2"));
        assert_eq!(world(["old", "new", "new"]).members(), replace("main-main-0"));
    }

    #[test]
    fn the_next_waits_until_the_one_before_is_connected() {
        let mut world = world(["old", "new", "old"]);
        world.catalogue().nodes[1].connected = false;
        assert_matches!(world.members(), Step::Wait { .. });
        world.observed.pods.get_mut("main-main-2").unwrap().ready = false;
        assert_eq!(world.members(), replace("main-main-2"), "a pod that is down comes first");
    }

    #[test]
    fn before_the_bootstrap_only_pods_that_are_down_are_replaced() {
        let mut world = world(["old", "old", "new"]);
        world.observed.catalogue = None;
        world.observed.record = None;
        assert_matches!(world.members(), Step::Wait { .. });
        world.observed.pods.get_mut("main-main-1").unwrap().ready = false;
        assert_eq!(world.members(), replace("main-main-1"), "the new template may repair it");
    }

    #[test]
    fn every_volume_has_all_its_replicas_before_a_pod_is_replaced() {
        let mut world = world(["old", "old", "new"]);
        let volume = v1::Volume {
            name: "data".into(),
            state: v1::VolumeState::Ready.into(),
            health: v1::VolumeHealth::Degraded.into(),
            ..v1::Volume::default()
        };
        world.catalogue().volumes.push(volume);
        let why = "waiting to replace main-main-1: volume data does not have all its replicas".to_owned();
        assert_eq!(world.members(), Step::Wait { why });
        world.cluster.require_healthy_volumes = false;
        assert_eq!(world.members(), replace("main-main-1"));
    }

    #[test]
    fn a_pod_whose_claim_was_deleted_is_left_to_a_person() {
        let mut world = world(["old", "old", "old"]);
        let leaving = Claim { leaving: true, ..Claim::default() };
        world.observed.claims = (0..3).map(|i| (format!("disk-main-main-{i}"), leaving.clone())).collect();
        assert_matches!(world.members(), Step::Wait { .. }, "its disk would be deleted with it");
        world.observed.pods.get_mut("main-main-1").unwrap().ready = false;
        assert_matches!(world.members(), Step::Wait { .. }, "whether it is up or not");
        world.observed.claims.remove("disk-main-main-2");
        world.observed.pods.get_mut("main-main-1").unwrap().ready = true;
        assert_eq!(world.members(), replace("main-main-2"), "others are replaced");
    }

    #[test]
    fn with_on_delete_a_person_replaces_the_pods() {
        let mut world = world(["old", "new", "new"]);
        world.cluster.update = UpdateType::OnDelete;
        assert_eq!(world.members(), Step::Manual { pods: vec!["main-main-0".into()] });
    }

    #[test]
    fn agent_and_keeper_of_one_node_are_never_away_together() {
        let mut world = world(["new"; 3]);
        let other = |component: &str, kube_node: &str, template: &str| {
            (component.to_owned(), format!("{component}-{kube_node}"), pod(template, kube_node))
        };
        world.observed.others = vec![
            other("agent", "w1", "old"),
            other("keeper", "w1", "old"),
            other("agent", "w2", "old"),
            other("keeper", "w2", "old"),
            other("csi-node", "w1", "old"),
        ];
        assert_eq!(world.hosts(), Step::Detach { pod: "agent-w1".into() });
        world.observed.others[0].0 = LEAVING_AGENT.into();
        assert_matches!(world.hosts(), Step::Wait { .. }, "there is no successor yet");
        world.observed.others.push(other("agent", "w1", "new"));
        world.observed.others[5].2 = Pod { ready: false, running: false, ..pod("new", "w1") };
        assert_matches!(world.hosts(), Step::Wait { .. }, "the successor does not run yet");
        world.observed.others[5].2.running = true;
        world.observed.others[1].2 = Pod { ready: false, ..pod("new", "w1") };
        assert_matches!(world.hosts(), Step::Wait { .. }, "the keeper does not have the devices");
        world.observed.others[1].2 = pod("old", "w1");
        assert_eq!(world.hosts(), replace("agent-w1"));
        world.observed.others.swap_remove(0);
        assert_eq!(world.observed.others[0].1, "agent-w1");
        assert_matches!(world.hosts(), Step::Wait { .. }, "the successor is not ready");
        world.observed.others[0].2.terminating = true;
        assert_matches!(world.hosts(), Step::Wait { .. }, "the successor is terminating");
        world.observed.others[0].2.terminating = false;
        world.observed.others[0].2.ready = true;
        assert_eq!(world.hosts(), replace("keeper-w1"));
        world.observed.others[1].2.template = "new".into();
        assert_eq!(world.hosts(), Step::Detach { pod: "agent-w2".into() });
    }

    #[test]
    fn an_agent_without_its_keeper_stays_until_the_keeper_is_back() {
        let mut world = world(["new"; 3]);
        let unready = |running: bool| Pod { ready: false, running, ..pod("old", "w1") };
        let name = |component: &str| (component.to_owned(), format!("{component}-w1"));
        let mut both = |agent: Pod, keeper: Pod| {
            let others = [("agent", agent), ("keeper", keeper)];
            world.observed.others = others.map(|(part, pod)| (name(part).0, name(part).1, pod)).into();
            world.hosts()
        };
        assert_eq!(both(unready(true), unready(false)), replace("keeper-w1"));
        assert_matches!(both(unready(true), unready(true)), Step::Wait { .. }, "only one of them may have the devices");
        let keeper = Pod { ready: false, running: false, ..pod("new", "w1") };
        assert_matches!(both(unready(true), keeper), Step::Wait { .. }, "the new keeper is starting");
        assert_eq!(both(unready(false), unready(true)), replace("agent-w1"), "the keeper has the devices");
        assert_eq!(both(unready(true), pod("old", "w1")), replace("agent-w1"), "the new template may repair it");
    }

    #[test]
    fn a_kubernetes_node_that_is_down_holds_up_no_other() {
        let templates = [("agent".to_owned(), "new".to_owned())].into();
        let mut observed = Observed::default();
        for (component, node) in [("agent", "w0"), ("keeper", "w0"), ("agent", "w1"), ("keeper", "w1")] {
            let pod = Pod { ready: node == "w1", terminating: node == "w0", ..pod("old", node) };
            observed.others.push((component.into(), format!("{component}-{node}"), pod));
        }
        assert_matches!(hosts(&observed, &templates), Step::Wait { .. });
        observed.unready_nodes.insert("w0".into());
        assert_eq!(hosts(&observed, &templates), Step::Detach { pod: "agent-w1".into() });
    }
}
