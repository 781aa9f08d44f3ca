//! [`State`]: what the console has read from the cluster, and what it has seen change. It does no I/O.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::{Duration, Instant, SystemTime};

use holdfast_reasons::Reason as Code;
use holdfast_types::units::format_size;
use holdfast_views::{Node, NodeState, Reason, Volume, VolumeHealth, VolumeState};

use crate::load::Loads;
use crate::services::Service;
use crate::severity::Severity;
use crate::trend::Trend;

/// Of all volumes together.
const EVENTS_MAX: usize = 10_000;
/// The leader waits two seconds for a node that does not answer, so only a longer wait is its own.
const ANSWER_WITHIN: Duration = Duration::from_secs(3);
/// Longer than the pause between two readings while a page is open.
const NODES_AGE_MAX: Duration = Duration::from_secs(10);
const SERVICES_AGE_MAX: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub struct State {
    /// In the order of their names.
    pub nodes: Vec<Node>,
    /// What `explain cluster` reports.
    pub reasons: Vec<(Reason, Since)>,
    pub nodes_read: Reading,
    /// `None` while the cluster does not answer with one.
    pub balance: Option<holdfast_views::BalancePlan>,
    /// By identifier.
    pub volumes: BTreeMap<String, Entry>,
    pub volumes_read: Reading,
    /// By the identifier of their volume.
    pub services: BTreeMap<String, Result<Service, String>>,
    pub services_read: Reading,
    /// How the platform reads what it cannot watch.
    pub inventory_read: Reading,
    pub loads: Loads,
    /// The free bytes of each disk in use.
    pub space: BTreeMap<String, Trend>,
    /// The same as the nodes report them, by the address of their API. The catalogue has them only to a sixty-fourth.
    pub free_bytes: BTreeMap<String, BTreeMap<String, u64>>,
    /// What is left of each activity, by its key.
    pub progress: BTreeMap<String, Trend>,
    /// With the identifier of their volume, oldest first.
    pub events: VecDeque<(String, Event)>,
    /// Oldest first.
    pub jobs: VecDeque<Job>,
    /// The names of the nodes that report a full disk.
    full_nodes: BTreeSet<String>,
    /// By the name of a volume, the nodes on which it would take promised space.
    nodes_without_spare: BTreeMap<String, BTreeSet<String>>,
}

#[derive(Debug)]
pub struct Entry {
    pub volume: Volume,
    /// When its health last changed.
    pub since: Since,
    /// When the request began that has returned it.
    requested_at: Instant,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Since {
    pub time: SystemTime,
    /// It was so already when the console started.
    pub or_earlier: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    pub time: SystemTime,
    pub text: String,
}

/// How the repeated reading of one kind of data goes.
#[derive(Debug, Default)]
pub struct Reading {
    pub answered: Option<(Instant, SystemTime)>,
    /// Since when the present request has no answer.
    pub waiting_since: Option<Instant>,
    /// Why the last request has failed.
    pub error: Option<String>,
}

/// An action that runs or has ended.
#[derive(Clone, Debug)]
pub struct Job {
    pub number: u64,
    pub user: Option<String>,
    pub title: String,
    pub progress: String,
    pub result: Option<Result<String, String>>,
}

/// The state of a volume in a word or two.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Status {
    pub severity: Severity,
    pub word: &'static str,
}

impl Status {
    pub const UNAVAILABLE: Status = Status { severity: Severity::Critical, word: "unavailable" };
    pub const DAMAGED: Status = Status { severity: Severity::Critical, word: "damaged" };
    pub const NO_SPACE: Status = Status { severity: Severity::Critical, word: "no space" };
    pub const NO_SERVER: Status = Status { severity: Severity::Critical, word: "no server" };
    pub const FENCED: Status = Status { severity: Severity::Critical, word: "fenced" };
    pub const REVERTING: Status = Status { severity: Severity::Warning, word: "reverting" };
    pub const DEGRADED: Status = Status { severity: Severity::Warning, word: "degraded" };
    pub const CREATING: Status = Status { severity: Severity::Notice, word: "creating" };
    pub const DELETING: Status = Status { severity: Severity::Notice, word: "deleting" };
    pub const HEALTHY: Status = Status { severity: Severity::Good, word: "healthy" };
    pub const ALL: [Status; 10] = [
        Status::HEALTHY,
        Status::DEGRADED,
        Status::UNAVAILABLE,
        Status::NO_SPACE,
        Status::NO_SERVER,
        Status::DAMAGED,
        Status::FENCED,
        Status::REVERTING,
        Status::CREATING,
        Status::DELETING,
    ];
}

impl Reading {
    pub fn on_answer(&mut self, now: Instant) {
        *self = Reading { answered: Some((now, SystemTime::now())), waiting_since: None, error: None };
    }

    pub fn on_error(&mut self, error: String) {
        (self.waiting_since, self.error) = (None, Some(error));
    }

    pub fn is_recent(&self, now: Instant, age_max: Duration) -> bool {
        self.answered.is_some_and(|(at, _)| now.saturating_duration_since(at) <= age_max)
    }

    fn since(&self) -> Since {
        Since { time: SystemTime::now(), or_earlier: self.answered.is_none() }
    }
}

impl State {
    /// Why the state may not be that of the cluster now.
    pub fn doubt(&self, now: Instant) -> Option<&str> {
        let Reading { waiting_since, error, .. } = &self.nodes_read;
        if let Some(error) = error.as_ref().or(self.volumes_read.error.as_ref()) {
            return Some(error);
        }
        if waiting_since.is_some_and(|since| now.saturating_duration_since(since) > ANSWER_WITHIN) {
            return Some("the leader of the metadata plane has not answered for three seconds");
        }
        let is_read = self.nodes_read.is_recent(now, NODES_AGE_MAX)
            && self.volumes_read.answered.is_some()
            && self.services_read.is_recent(now, SERVICES_AGE_MAX);
        (!is_read).then_some("the console is reading the state of the cluster")
    }

    pub fn node(&self, name: &str) -> Option<&Node> {
        self.nodes.iter().find(|node| node.name == name)
    }

    /// By its name or its identifier.
    pub fn volume(&self, name: &str) -> Option<&Entry> {
        self.volumes.get(name).or_else(|| self.volumes.values().find(|entry| entry.volume.name == name))
    }

    pub fn status(&self, volume: &Volume) -> Status {
        let full = volume.replicas.iter().filter(|replica| self.full_nodes.contains(&replica.node)).count();
        let mut repairs = volume.replicas.iter().filter_map(|replica| replica.repair.as_ref());
        let lacks_spare = self.nodes_without_spare.get(&volume.name).is_some_and(|nodes| {
            // Otherwise it is a move that waits.
            volume.replicas.iter().any(|replica| replica.healthy && nodes.contains(&replica.node))
        });
        let is_unserved = |reason: &Reason| Severity::of_code(&reason.code) == Severity::Critical;
        let has_reason = |code: Code| volume.reason.as_ref().is_some_and(|reason| reason.code == code.code());
        match (volume.state, volume.health) {
            (VolumeState::Creating, _) => Status::CREATING,
            (VolumeState::Deleting, _) => Status::DELETING,
            (_, VolumeHealth::Unavailable | VolumeHealth::Unspecified) => Status::UNAVAILABLE,
            _ if repairs.any(|repair| repair.lost_slots > 0) => Status::DAMAGED,
            // As `explain volume` judges it.
            _ if lacks_spare || full > 0 && 2 * full >= volume.replicas.len() => Status::NO_SPACE,
            _ if volume.reason.as_ref().is_some_and(is_unserved) => Status::NO_SERVER,
            _ if has_reason(Code::Fenced) => Status::FENCED,
            _ if has_reason(Code::Reverting) => Status::REVERTING,
            (_, VolumeHealth::Degraded) => Status::DEGRADED,
            (_, VolumeHealth::Healthy) => Status::HEALTHY,
        }
    }

    /// `outages`: for how long nodes have not been connected, by their names. Returns whether a node has come or gone.
    pub fn on_nodes(
        &mut self,
        now: Instant,
        mut nodes: Vec<Node>,
        reasons: Vec<Reason>,
        outages: &BTreeMap<String, Duration>,
    ) -> bool {
        // The name of a removed node can be given to another one.
        let is_removed = |node: &Node| node.state == NodeState::Removed;
        let names: BTreeSet<String> = nodes.iter().filter(|it| !is_removed(it)).map(|it| it.name.clone()).collect();
        nodes.retain(|node| !is_removed(node) || !names.contains(&node.name));
        let known: BTreeMap<_, _> = self.reasons.iter().map(|(it, since)| ((&it.code, &it.subject), *since)).collect();
        let new = self.nodes_read.since();
        let since = |reason: &Reason| {
            let outage = reason.subject.strip_prefix("node/").and_then(|name| outages.get(name));
            let outage = outage.filter(|_| reason.code == Code::NodeUnreachable.code());
            let began = outage.and_then(|outage| new.time.checked_sub(*outage));
            let began = began.map(|time| Since { time, or_earlier: false });
            known.get(&(&reason.code, &reason.subject)).copied().or(began).unwrap_or(new)
        };
        let since: Vec<Since> = reasons.iter().map(since).collect();
        self.reasons = reasons.into_iter().zip(since).collect();

        let mut former = std::mem::take(&mut self.space);
        let disks = nodes.iter_mut().flat_map(|Node { api, disks, .. }| disks.iter_mut().map(|disk| (&*api, disk)));
        for (api, disk) in disks {
            let Some(free_bytes) = self.free_bytes.get(api).and_then(|disks| disks.get(&disk.disk)) else { continue };
            disk.free_bytes = *free_bytes;
            let mut trend = former.remove(&disk.disk).unwrap_or_else(|| Trend::new(now, disk.free_bytes));
            trend.note(now, disk.free_bytes);
            self.space.insert(disk.disk.clone(), trend);
        }
        let is_full = |node: &&Node| node.reasons.iter().any(|reason| reason.code == Code::DiskFull.code());
        self.full_nodes = nodes.iter().filter(is_full).map(|node| node.name.clone()).collect();
        self.nodes_without_spare.clear();
        for node in &nodes {
            let shortages = node.reasons.iter().filter(|reason| reason.code == Code::NoSpace.code());
            for volume in shortages.filter_map(|reason| reason.subject.strip_prefix("volume/")) {
                self.nodes_without_spare.entry(volume.to_owned()).or_default().insert(node.name.clone());
            }
        }
        let has_changed = !self.nodes.iter().map(|node| node.connected).eq(nodes.iter().map(|node| node.connected));
        self.nodes = nodes;
        self.nodes_read.on_answer(now);
        has_changed
    }

    /// The answer to an earlier request does not replace that to a later one.
    pub fn on_volume(&mut self, requested_at: Instant, mut volume: Volume) {
        volume.snapshots = Vec::new();
        let former = self.volumes.get(&volume.id);
        if former.is_some_and(|former| former.requested_at > requested_at) {
            return;
        }
        let new = self.volumes_read.since();
        let since = former.filter(|former| former.volume.health == volume.health).map_or(new, |former| former.since);
        let texts = match former {
            Some(former) => changes(&former.volume, &volume),
            None if new.or_earlier => Vec::new(),
            None => vec!["It was created.".to_owned()],
        };
        self.events.extend(texts.into_iter().map(|text| (volume.id.clone(), Event { time: new.time, text })));
        self.events.drain(..self.events.len().saturating_sub(EVENTS_MAX));
        self.volumes.insert(volume.id.clone(), Entry { volume, since, requested_at });
    }

    /// All pages of a list that began then have arrived, so what is older does not exist any more.
    pub fn on_volumes_listed(&mut self, began_at: Instant, now: Instant) {
        self.volumes.retain(|_, entry| entry.requested_at >= began_at);
        self.volumes_read.on_answer(now);
    }
}

fn changes(former: &Volume, volume: &Volume) -> Vec<String> {
    let mut texts = Vec::new();
    if former.state == VolumeState::Ready && volume.state == VolumeState::Ready && former.health != volume.health {
        let cause = volume.replicas.iter().find_map(|replica| replica.reason.as_ref());
        let cause = cause.map(|reason| format!(": {}", reason.message)).unwrap_or_default();
        texts.push(format!("It became {}{cause}.", volume.health.word()));
    }
    if let Some(leader) = volume.leader.as_ref().filter(|_| former.leader != volume.leader) {
        texts.push(format!("The replica on {leader} became the leader."));
    }
    if former.attached_to != volume.attached_to && volume.leader.is_some() {
        texts.push(match &*volume.attached_to {
            "" => format!("It was detached from {}.", former.attached_to),
            holder => format!("It was attached to {holder}."),
        });
    }
    if former.size_bytes != volume.size_bytes {
        texts.push(format!("It grew to {}.", format_size(volume.size_bytes)));
    }
    if former.replicas_wanted != volume.replicas_wanted {
        texts.push(format!("Its number of replicas was set to {}.", volume.replicas_wanted));
    }
    if former.limits != volume.limits {
        texts.push("Its limits were changed.".to_owned());
    }
    texts
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{node, volume};

    #[test]
    fn the_state_is_in_doubt_unless_it_was_read_lately_and_without_an_error() {
        let (start, mut state) = (Instant::now(), State::default());
        let at = |seconds| start + Duration::from_secs(seconds);
        state.on_nodes(start, vec![node("a", 1)], Vec::new(), &BTreeMap::new());
        assert!(state.doubt(start).is_some(), "the volumes are not known yet");
        state.on_volumes_listed(start, start);
        state.services_read.on_answer(start);
        assert_eq!([at(10), at(11)].map(|now| state.doubt(now).is_some()), [false, true]);
        state.nodes_read.waiting_since = Some(start);
        assert_eq!([at(3), at(4)].map(|now| state.doubt(now).is_some()), [false, true]);
        state.nodes_read.on_error("no leader".into());
        assert_eq!(state.doubt(start), Some("no leader"));
    }

    #[test]
    fn a_removed_node_does_not_hide_its_successor() {
        let removed = |name| Node { state: NodeState::Removed, ..node(name, 0) };
        let mut state = State::default();
        state.on_nodes(Instant::now(), vec![removed("a"), node("a", 1), removed("b")], Vec::new(), &BTreeMap::new());
        assert_eq!(["a", "b"].map(|name| state.node(name).unwrap().state), [NodeState::Active, NodeState::Removed]);
    }

    #[test]
    fn a_slow_list_neither_undoes_nor_removes_what_was_read_after_it_began() {
        let (start, mut state) = (Instant::now(), State::default());
        let at = |seconds| start + Duration::from_secs(seconds);
        state.on_volume(at(0), volume("deleted", &["a"]));
        state.on_volume(at(2), volume("new", &["a"]));
        state.on_volume(at(2), Volume { size_bytes: 2, ..volume("grown", &["a"]) });
        state.on_volume(at(1), volume("grown", &["a"]));
        state.on_volumes_listed(at(1), at(3));
        let sizes: Vec<_> = state.volumes.values().map(|it| (&*it.volume.name, it.volume.size_bytes)).collect();
        assert_eq!(sizes, [("grown", 2), ("new", 1)]);
    }
}
