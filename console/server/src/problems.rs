//! [`Problem`]: what is wrong, since when and what helps, as far as a viewer may see it.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use holdfast_reasons::{Place, Reason as Code};
use holdfast_service_names::Part;
use holdfast_views::Reason;
use holdfast_views::service::Subject;

use crate::inventory::{Inventory, Issue};
use crate::query::{Query, node_path, volume_path};
use crate::severity::Severity;
use crate::state::{Entry, Since, State, Status};
use crate::viewer::Viewer;

/// The same problem of many objects names this many of them.
const EXAMPLES_MAX: usize = 5;

#[derive(Debug)]
pub struct Problem {
    pub severity: Severity,
    pub message: String,
    /// The same of other objects.
    pub more: Vec<String>,
    pub remedy: Option<String>,
    pub code: String,
    pub since: Option<Since>,
    /// Texts with their addresses.
    pub links: Vec<(String, String)>,
}

impl Problem {
    pub fn new(reason: &Reason, since: Option<Since>) -> Problem {
        Problem {
            severity: Severity::of_code(&reason.code),
            message: reason.message.clone(),
            more: Vec::new(),
            remedy: reason.remedy().map(str::to_owned),
            code: reason.code.clone(),
            since,
            links: Vec::new(),
        }
    }

    fn of_issue(issue: &Issue, link: Option<(&str, &str)>) -> Problem {
        let links = link.map(|(text, address)| (text.to_owned(), address.to_owned())).into_iter().collect();
        let since = issue.since.map(|time| Since { time, or_earlier: false });
        // The message of a condition says what to do, and its code may mean something else in `explain`.
        let remedy = Some(issue.reason.action.clone()).filter(|action| !action.is_empty());
        Problem { links, remedy, severity: Severity::Warning, ..Problem::new(&issue.reason, since) }
    }
}

/// The most serious first; of equally serious ones, causes come before their effects.
pub fn all(state: &State, inventory: &Inventory, viewer: &Viewer) -> Vec<Problem> {
    let mut problems = Vec::new();
    if viewer.sees_cluster {
        problems.extend(of_cluster(state, |_| true));
        // The volumes report these themselves.
        problems.retain(|problem| problem.code != Code::BlocksLost.code());
        problems.extend(inventory.issues.iter().map(|issue| Problem::of_issue(issue, None)));
    }
    let is_visible = |entry: &&Entry| viewer.volumes.includes(inventory.namespace_of(&entry.volume));
    let entries: Vec<&Entry> = state.volumes.values().filter(is_visible).collect();
    problems.extend(of_entries(state, inventory, &entries));
    problems.extend(of_backups(inventory, viewer));
    problems.extend(of_mirrors(inventory, viewer));
    problems.sort_by_key(|problem| Reverse(problem.severity));
    problems
}

/// What is wrong with these volumes, the most serious first.
pub fn of_entries(state: &State, inventory: &Inventory, entries: &[&Entry]) -> Vec<Problem> {
    let mut problems = Vec::new();
    for status in Status::ALL {
        let mut group: Vec<&Entry> = entries.iter().copied().filter(|it| state.status(&it.volume) == status).collect();
        group.sort_by_key(|entry| &entry.volume.name);
        problems.extend(of_volumes(status, &group, inventory));
    }
    problems.extend(entries.iter().filter_map(|entry| of_service(state, inventory, entry)));
    problems.sort_by_key(|problem| Reverse(problem.severity));
    problems
}

/// Those of the reasons of `explain cluster` that concern these subjects, one problem for each code.
pub fn of_cluster(state: &State, concerns: impl Fn(&str) -> bool) -> Vec<Problem> {
    let mut groups: BTreeMap<(bool, &str), Vec<&(Reason, Since)>> = BTreeMap::new();
    for known @ (reason, _) in state.reasons.iter().filter(|(reason, _)| concerns(&reason.subject)) {
        groups.entry((node_of(state, &reason.subject).is_none(), &reason.code)).or_default().push(known);
    }
    let problem = |group: Vec<&(Reason, Since)>| {
        let mut problem = Problem::new(&group[0].0, group.iter().map(|(_, since)| *since).min());
        problem.more = group.iter().take(EXAMPLES_MAX).skip(1).map(|(reason, _)| reason.message.clone()).collect();
        if group.len() > EXAMPLES_MAX {
            problem.more.push(format!("{} more are like these", group.len() - EXAMPLES_MAX));
        }
        let link = |(reason, _): &&(Reason, Since)| match reason.subject.strip_prefix("volume/") {
            Some(name) => Some((name.to_owned(), volume_path(name))),
            None => node_of(state, &reason.subject).map(|name| (name.to_owned(), node_path(name))),
        };
        problem.links = group.iter().take(EXAMPLES_MAX).filter_map(link).collect();
        problem.links.dedup();
        problem
    };
    let mut problems: Vec<Problem> = groups.into_values().map(problem).collect();
    problems.sort_by_key(|problem| Reverse(problem.severity));
    problems
}

/// The name of the node that is the subject, or that has the disk that is.
pub fn node_of<'a>(state: &'a State, subject: &'a str) -> Option<&'a str> {
    subject.strip_prefix("node/").or_else(|| {
        let id = subject.strip_prefix("disk/")?;
        state.nodes.iter().find(|node| node.disks.iter().any(|disk| disk.disk == id)).map(|node| &*node.name)
    })
}

/// One problem for all volumes with this status, unless it is none.
pub fn of_volumes(status: Status, group: &[&Entry], inventory: &Inventory) -> Option<Problem> {
    let first = &group.first()?.volume;
    let of_replica = first.replicas.iter().find_map(|replica| replica.reason.as_ref()).or(first.reason.as_ref());
    let general = |code: Code| Some(code.meaning_at(Place::Explain).action);
    let (one, many, effect, remedy) = match status {
        Status::UNAVAILABLE => {
            ("is unavailable", "are unavailable", "reads and writes wait", of_replica.and_then(Reason::remedy))
        }
        Status::DAMAGED => ("has lost blocks", "have lost blocks", "reads of these fail", general(Code::BlocksLost)),
        Status::NO_SPACE => {
            ("is on full disks", "are on full disks", "writes that need space wait or fail", general(Code::DiskFull))
        }
        Status::NO_SERVER => ("has no server", "have no server", "clients wait", first.reason.as_ref()?.remedy()),
        Status::FENCED => {
            ("is fenced by a mirror", "are fenced by a mirror", "reads and writes fail", general(Code::Fenced))
        }
        Status::REVERTING => ("is being reverted", "are being reverted", "users wait", general(Code::Reverting)),
        Status::DEGRADED => (
            "is degraded",
            "are degraded",
            "reads and writes continue, with fewer current replicas",
            of_replica.and_then(Reason::remedy),
        ),
        _ => return None,
    };
    let message = match group.len() {
        1 => format!("volume {} {one}: {effect}", inventory.title_of(first)),
        count => format!("{count} volumes {many}: {effect}"),
    };
    let link = |entry: &&Entry| (inventory.title_of(&entry.volume), volume_path(&entry.volume.name));
    let mut links: Vec<_> = group.iter().take(EXAMPLES_MAX).map(link).collect();
    if group.len() > EXAMPLES_MAX {
        links.push((format!("all {}", group.len()), Query::default().with("state", status.word).address("/volumes")));
    }
    // The other states are no change of its health.
    let is_timed = matches!(status, Status::UNAVAILABLE | Status::DEGRADED);
    let since = group.iter().map(|entry| entry.since).min().filter(|_| is_timed);
    let (severity, remedy) = (status.severity, remedy.map(str::to_owned));
    Some(Problem { severity, message, more: Vec::new(), remedy, code: String::new(), since, links })
}

fn of_service(state: &State, inventory: &Inventory, Entry { volume, .. }: &Entry) -> Option<Problem> {
    let answer = state.services.get(&volume.id)?;
    let part = Part::of(&volume.labels)?;
    let title = inventory.title_of(volume);
    let subject = if part.kind.has_parts() {
        let parts = state.volumes.values().filter_map(|other| Part::of(&other.volume.labels));
        Subject::new(part, &volume.name, parts.filter(|other| part.is_sibling(*other)).count())
    } else {
        Subject { title: &title, ..Subject::new(part, &volume.name, 1) }
    };
    let reason = match answer {
        Ok(service) => subject.problem(&service.report)?,
        Err(why) if [Status::HEALTHY, Status::DEGRADED].contains(&state.status(volume)) => subject.silence(why),
        // The other states are problems of their own, or pass.
        Err(_) => return None,
    };
    Some(Problem { links: vec![(title, volume_path(&volume.name))], ..Problem::new(&reason, None) })
}

pub fn of_backups(inventory: &Inventory, viewer: &Viewer) -> Vec<Problem> {
    let of_stores = inventory.stores.values().filter(|_| viewer.sees_cluster).filter_map(|store| store.issue.as_ref());
    let schedules = inventory.schedules.values().filter(|it| viewer.backups.includes(Some(&it.namespace)));
    let issues = of_stores.chain(schedules.flat_map(|schedule| &schedule.issues));
    issues.map(|issue| Problem::of_issue(issue, Some(("Backups", "/backups")))).collect()
}

pub fn of_mirrors(inventory: &Inventory, viewer: &Viewer) -> Vec<Problem> {
    let reasons = inventory.mirrors_in(&viewer.mirrors).filter_map(|(_, mirror)| mirror.problem.clone());
    reasons.map(|reason| Problem::of_issue(&Issue { reason, since: None }, Some(("Mirrors", "/mirrors")))).collect()
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;
    use crate::inventory::Claim;
    use crate::testing::volume;
    use crate::viewer::Scope;

    #[test]
    fn a_user_of_one_namespace_learns_nothing_of_other_volumes_or_of_the_cluster() {
        let (mut state, mut inventory) = (State::default(), Inventory::default());
        let reason = Reason { code: "NodeUnreachable".into(), message: "a is down".into(), ..Reason::default() };
        state.on_nodes(Instant::now(), Vec::new(), vec![reason], &BTreeMap::new());
        for (name, namespace) in [("own", Some("shop")), ("foreign", Some("bank")), ("unclaimed", None)] {
            state.on_volume(Instant::now(), volume(name, &["a!"]));
            let claim = |namespace: &str| Claim { namespace: namespace.into(), name: name.into(), uid: String::new() };
            inventory.claims.extend(namespace.map(|namespace| (name.to_owned(), vec![claim(namespace)])));
        }
        let problem = Some(Reason { message: "diverged".into(), ..Reason::default() });
        inventory.mirrors.insert("bank/db".into(), holdfast_views::Mirror { problem, ..Default::default() });
        let messages = |sees_cluster, scope: Scope| {
            let viewer = Viewer { sees_cluster, volumes: scope.clone(), mirrors: scope, ..Viewer::unrestricted() };
            all(&state, &inventory, &viewer).into_iter().map(|problem| problem.message).collect::<Vec<_>>()
        };
        assert_eq!(
            messages(true, Scope::All),
            ["3 volumes are unavailable: reads and writes wait", "a is down", "diverged"]
        );
        let own = messages(false, Scope::Namespaces(["shop".to_owned()].into()));
        assert_eq!(own, ["volume shop/own is unavailable: reads and writes wait"]);
    }
}
