//! Decides what to do for the pods of a Kubernetes node that fell silent. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::heartbeats::{Company, Silence};
use super::pods::PodOnNode;

/// Time for which no storage node must have been connected to the agent. An agent that is only replaced is back within
/// a second. Storage nodes notice after some seconds that a host died without closing its connections.
const AGENT_SILENT: Duration = Duration::from_secs(2);

/// What a round observes of the node.
#[derive(Clone, Debug)]
pub struct Observed {
    pub silence: Silence,
    /// `spec.disruption.podFailover.timeout`; `None`: it is switched off.
    pub timeout: Option<Duration>,
    pub agent: Agent,
    /// The Holdfast volumes that Kubernetes has attached to the node or that its pods use, by handle.
    pub volumes: BTreeMap<String, Attachment>,
    pub pods: Vec<PodOnNode>,
}

/// The Holdfast agent of the node, as the storage nodes see it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Agent {
    /// The storage node or the server of a share that is connected to it.
    Connected(String),
    Silent {
        lasts: Duration,
    },
    Unknown(String),
}

/// The attachment of a volume, as its log names it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Attachment {
    /// The node has the volume.
    Here(Epoch),
    /// The node does not have it, so it cannot write to it.
    Over,
    Unknown(String),
}

/// The epoch to end, and who can end it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Epoch {
    pub volume_id: String,
    pub number: u64,
    pub granter: Granter,
}

/// Who has granted an epoch, by the address of its API.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Granter {
    /// The storage node that leads the volume.
    Leader(String),
    ShareServer(String),
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Plan {
    /// What has to happen before anything is decided.
    pub wait: Option<String>,
    /// Epochs to end first, by the handle of their volume.
    pub fence: BTreeMap<String, Epoch>,
    /// Pods to delete once all their volumes are fenced.
    pub free: Vec<PodOnNode>,
    /// Volumes to release for other nodes once they are fenced.
    pub release: BTreeSet<String>,
    /// Pods that stay, each with the reason.
    pub keep: Vec<(PodOnNode, String)>,
}

impl Plan {
    fn waiting(why: impl Into<String>) -> Plan {
        Plan { wait: Some(why.into()), ..Plan::default() }
    }
}

pub fn plan(observed: &Observed) -> Plan {
    let silence = &observed.silence;
    let Some(timeout) = observed.timeout else { return Plan::default() };
    if observed.volumes.is_empty() && observed.pods.is_empty() {
        return Plan::default();
    }
    match &observed.agent {
        Agent::Connected(to) => return Plan::waiting(format!("its agent is connected to {to}")),
        Agent::Unknown(why) => return Plan::waiting(why),
        Agent::Silent { lasts } if *lasts < AGENT_SILENT => return Plan::waiting("its agent may be restarting"),
        Agent::Silent { .. } => {}
    }
    if silence.lasts < timeout {
        return Plan::waiting(format!("its kubelet has been silent for less than {} s", timeout.as_secs()));
    }
    match silence.company {
        Company::Unknown => return Plan::waiting("it is not known yet whether other nodes are silent, too"),
        Company::Many { silent, of } => {
            let why = format!(
                "{silent} of {of} Kubernetes nodes fell silent together, which is probably a failure of their network \
                 or power"
            );
            return Plan {
                keep: observed.pods.iter().map(|pod| (pod.clone(), why.clone())).collect(),
                ..Plan::default()
            };
        }
        Company::Alone => {}
    }
    moves(observed)
}

/// Fences everything that no pod prevents from moving.
fn moves(observed: &Observed) -> Plan {
    let (keep, free) = divide(observed);
    let held: BTreeSet<&String> = keep.iter().flat_map(|(pod, _)| &pod.volumes).collect();
    let known = observed.volumes.iter().filter(|(_, attachment)| !matches!(attachment, Attachment::Unknown(_)));
    let release: BTreeSet<String> = known.map(|(handle, _)| handle).filter(|it| !held.contains(it)).cloned().collect();
    let epoch = |handle: &String| match &observed.volumes[handle] {
        Attachment::Here(epoch) => Some((handle.clone(), epoch.clone())),
        Attachment::Over | Attachment::Unknown(_) => None,
    };
    Plan { wait: None, fence: release.iter().filter_map(epoch).collect(), free, release, keep }
}

/// The pods that stay, and those that can move. A pod also stays if it shares a volume with one that does: to fence the
/// volume would stop both.
fn divide(observed: &Observed) -> (Vec<(PodOnNode, String)>, Vec<PodOnNode>) {
    let mut keep: Vec<(PodOnNode, String)> = Vec::new();
    let mut free: Vec<PodOnNode> = Vec::new();
    let unknown = |handle: &String| match observed.volumes.get(handle) {
        Some(Attachment::Unknown(why)) => Some(format!("its volume {handle} cannot be fenced yet: {why}")),
        Some(Attachment::Here(_) | Attachment::Over) | None => None,
    };
    for pod in &observed.pods {
        match pod.obstacle.clone().or_else(|| pod.volumes.iter().find_map(unknown)) {
            Some(obstacle) => keep.push((pod.clone(), obstacle)),
            None => free.push(pod.clone()),
        }
    }
    let mut next = 0;
    while let Some((stays, _)) = keep.get(next).cloned() {
        let shares = |pod: &PodOnNode| pod.volumes.iter().any(|handle| stays.volumes.contains(handle));
        let (with, without): (Vec<_>, Vec<_>) = free.into_iter().partition(shares);
        let why = format!("it shares a volume with the pod {}, which stays", stays.name());
        keep.extend(with.into_iter().map(|pod| (pod, why.clone())));
        free = without;
        next += 1;
    }
    (keep, free)
}

#[cfg(test)]
mod tests;
