//! The page of one volume.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime};

use holdfast_types::units::format_size;
use holdfast_views::{Limits, NodeState, Replica, ReplicaCondition, Snapshot, Volume};
use maud::{Markup, html};

use super::{Context, backups, volumes};
use crate::action::Kind;
use crate::console::Detail;
use crate::html::layout::Page;
use crate::html::parts::{self, badge, count, sentence, time};
use crate::html::plot;
use crate::problems::{self, Problem};
use crate::query::{node_path, volume_path};
use crate::services::load_key;
use crate::severity::Severity;
use crate::state::{Entry, Event};

const EVENTS_MAX: usize = 20;
const BACKUPS_MAX: usize = 10;
/// The map names the nodes of a zone that have no replica if they are this few.
const OTHER_NODES_MAX: usize = 3;
const CLONES_MAX: usize = 20;
const CLONE_DEPTH_MAX: usize = 3;
/// The actions at the top of the page.
const ACTIONS: [Kind; 8] =
    [Kind::Snapshot, Kind::Clone, Kind::Grow, Kind::Replicas, Kind::Limits, Kind::Class, Kind::BackUp, Kind::Delete];

pub fn page(context: &Context<'_>, entry: &Entry, detail: &Detail) -> Page {
    let Entry { volume, .. } = entry;
    let (title, status) = (context.inventory.title_of(volume), context.state.status(volume));
    let mut backups = backups::visible(context);
    backups.retain(|(_, backup)| backup.volume_id == volume.id);
    backups.truncate(BACKUPS_MAX);
    let body = html! {
        header.title {
            h1 { (title) " " (badge(status.severity, status.word)) }
            div.actions { @for kind in ACTIONS { (context.action(kind, &[("volume", &volume.id)], None)) } }
        }
        (parts::problems(&problems_of(context, entry, detail)))
        section.card { h2 { "Replicas" } (map(context, volume)) }
        section.card { h2 { "Load" } (plot::load(&context.state.loads, load_key(volume))) }
        div.tiles.two {
            section.card { h2 { "Details" } (facts(context, volume)) }
            section.card { h2 { "Snapshots and clones" } (tree(context, volume, detail)) }
        }
        section.card {
            h2 { "Newest backups" }
            @if backups.is_empty() { p.muted { "It has no backups." } }
            @else { (backups::table(context, &backups).html_with(|title| html! { (title) })) }
        }
        section.card { h2 { "Events" } (events(context, volume, detail)) }
    };
    Page { title, section: "/volumes", body }
}

/// Its state, and then what `explain volume` reports.
fn problems_of(context: &Context<'_>, entry: &Entry, detail: &Detail) -> Vec<Problem> {
    let summary = problems::of_volumes(context.state.status(&entry.volume), &[entry], context.inventory);
    let reasons = detail.read.as_ref().map_or(&[][..], |(_, reasons)| reasons);
    let summary =
        summary.map(|it| Problem { links: Vec::new(), remedy: it.remedy.filter(|_| reasons.is_empty()), ..it });
    summary.into_iter().chain(reasons.iter().map(|reason| Problem::new(reason, None))).collect()
}

/// The zones with their nodes.
fn map(context: &Context<'_>, volume: &Volume) -> Markup {
    let mut zones: BTreeMap<&str, (Vec<&Replica>, BTreeSet<&str>)> = BTreeMap::new();
    for replica in &volume.replicas {
        let zone = context.state.node(&replica.node).map_or("", |node| &node.zone);
        zones.entry(zone).or_default().0.push(replica);
    }
    let others =
        context.state.nodes.iter().filter(|node| context.viewer.sees_cluster && node.state != NodeState::Removed);
    for node in others.filter(|node| volume.replicas.iter().all(|replica| replica.node != node.name)) {
        zones.entry(&node.zone).or_default().1.insert(&node.name);
    }
    html! {
        div.zones {
            @for (zone, (replicas, others)) in &mut zones {
                @let () = replicas.sort_by_key(|replica| &replica.node);
                div.zone {
                    h3.label { @if zone.is_empty() { "No zone" } @else { "Zone " (zone) } }
                    ul {
                        @for replica in replicas.iter() { (replica_card(context, volume, replica)) }
                        @if others.len() > OTHER_NODES_MAX { li.other { (count(others.len(), "node")) " without a replica" } }
                        @else { @for name in others.iter() { li.other { (node_link(context, name)) span { "no replica" } } } }
                    }
                }
            }
        }
    }
}

fn replica_card(context: &Context<'_>, volume: &Volume, replica: &Replica) -> Markup {
    let (severity, answers) = match replica.condition {
        ReplicaCondition::Healthy => (Severity::Good, true),
        ReplicaCondition::CatchingUp | ReplicaCondition::Rebuilding | ReplicaCondition::Learner => {
            (Severity::Notice, true)
        }
        ReplicaCondition::Creating | ReplicaCondition::Unspecified => (Severity::Notice, false),
        ReplicaCondition::Unreachable | ReplicaCondition::Stopped => (Severity::Warning, false),
        ReplicaCondition::Lost => (Severity::Critical, false),
    };
    html! {
        li class=(severity.class()) {
            strong { (node_link(context, &replica.node)) }
            @if let Some(host) = context.inventory.hosts.get(&replica.node) { span.muted { "on " (host) } }
            (badge(severity, &replica.condition.word().replace('-', " ")))
            span.muted {
                @if !answers || volume.leader.is_none() { "lag not known" }
                @else if volume.leader.as_ref() == Some(&replica.node) { "leader" }
                @else if replica.behind == 0 { (replica.state) ", no lag" }
                @else { (replica.state) ", log entries behind: " (replica.behind) }
            }
        }
    }
}

fn node_link(context: &Context<'_>, name: &str) -> Markup {
    html! { @if context.viewer.sees_cluster { a href=(node_path(name)) { (name) } } @else { (name) } }
}

pub fn limits_text(limits: &Limits) -> String {
    let counts = [(limits.read_iops, "reads"), (limits.write_iops, "writes")];
    let sizes = [(limits.read_bytes_per_second, "read"), (limits.write_bytes_per_second, "written")];
    let counts = counts.into_iter().filter(|(limit, _)| *limit > 0).map(|(limit, what)| format!("{limit} {what}"));
    let sizes =
        sizes.into_iter().filter(|(limit, _)| *limit > 0).map(|(limit, what)| format!("{} {what}", format_size(limit)));
    match counts.chain(sizes).collect::<Vec<_>>().join(", ") {
        text if text.is_empty() => "none".to_owned(),
        text => text + " per second",
    }
}

fn facts(context: &Context<'_>, volume: &Volume) -> Markup {
    let holders: Vec<&str> = volume.attachments.iter().map(|attachment| &*attachment.holder).collect();
    let pods = context.inventory.pods_of(volume);
    html! {
        dl {
            dt { "Size" } dd { (format_size(volume.size_bytes)) }
            dt { "Current replicas" } dd { (volumes::current_replicas(volume)) }
            dt { "Attached to" } dd { @if holders.is_empty() { "nothing" } @else { (holders.join(", ")) } }
            @if !pods.is_empty() { dt { "Pods" } dd { (pods.join(", ")) } }
            dt { "Limits" } dd { (limits_text(&volume.limits.unwrap_or_default())) }
            dt { "Encrypted" } dd { @if volume.encryption.is_some() { "yes" } @else { "no" } }
            dt { "Volume" } dd { code { (volume.name) } }
            dt { "Identifier" } dd { code { (volume.id) } }
            @if !volume.labels.is_empty() {
                dt { "Labels" } dd { @for (key, value) in &volume.labels { div { code { (key) "=" (value) } } } }
            }
        }
    }
}

fn tree(context: &Context<'_>, volume: &Volume, detail: &Detail) -> Markup {
    let origin = origin_of(volume).and_then(|id| context.state.volumes.get(id)).filter(|it| context.sees(&it.volume));
    let snapshots = detail.snapshots();
    let is_listed = |clone: &Volume| snapshots.iter().any(|snapshot| clone.origin.as_ref() == Some(&snapshot.id));
    html! {
        @match origin {
            Some(origin) => p { "It was cloned from " (link(context, &origin.volume)) "." },
            None if volume.origin.is_some() => p { "It began as a copy of another volume." },
            None => {}
        }
        @if let Err(why) = &detail.read { p.muted { "Its snapshots are not known. " (sentence(why)) } }
        @else if snapshots.is_empty() { p.muted { "It has no snapshots." } }
        ul.tree {
            @for snapshot in snapshots {
                li {
                    (snapshot_line(context, volume, detail, snapshot))
                    ul { (clones(context, &|clone| clone.origin.as_ref() == Some(&snapshot.id), 1)) }
                }
            }
            (clones(context, &|clone| origin_of(clone) == Some(&volume.id) && !is_listed(clone), 1))
        }
    }
}

fn snapshot_line(context: &Context<'_>, volume: &Volume, detail: &Detail, snapshot: &Snapshot) -> Markup {
    let (title, subject) =
        (detail.snapshot_title(&snapshot.name), [("volume", &*volume.id), ("snapshot", &*snapshot.id)]);
    html! {
        div.line {
            span {
                span.label { "Snapshot" } " " strong { (title) } " "
                @if snapshot.created_unix_ms > 0 {
                    span.muted { (time(SystemTime::UNIX_EPOCH + Duration::from_millis(snapshot.created_unix_ms))) }
                }
            }
            span.actions { @for kind in [Kind::Clone, Kind::DeleteSnapshot] { (context.action(kind, &subject, Some(title))) } }
        }
    }
}

fn clones(context: &Context<'_>, is_meant: &dyn Fn(&Volume) -> bool, depth: usize) -> Markup {
    let mut found: Vec<&Volume> =
        context.state.volumes.values().map(|it| &it.volume).filter(|it| is_meant(it)).collect();
    found.retain(|clone| context.sees(clone));
    found.sort_by_key(|clone| &clone.name);
    html! {
        @for clone in found.iter().take(CLONES_MAX) {
            li {
                span.label { "Clone" } " " (link(context, clone))
                @if depth < CLONE_DEPTH_MAX { ul { (clones(context, &|next| origin_of(next) == Some(&clone.id), depth + 1)) } }
            }
        }
        @if found.len() > CLONES_MAX { li.muted { (count(found.len() - CLONES_MAX, "further clone")) } }
    }
}

/// The identifier of the volume that it was cloned from.
fn origin_of(volume: &Volume) -> Option<&str> {
    Some(volume.origin.as_ref()?.split_once('@')?.0)
}

fn link(context: &Context<'_>, volume: &Volume) -> Markup {
    html! { a href=(volume_path(&volume.name)) { (context.inventory.title_of(volume)) } }
}

fn events(context: &Context<'_>, volume: &Volume, detail: &Detail) -> Markup {
    let seen = context.state.events.iter().filter(|(id, _)| *id == volume.id).map(|(_, event)| event);
    let mut events: Vec<&Event> = seen.chain(&detail.notes.events).collect();
    events.sort_by_key(|event| event.time);
    html! {
        @if events.is_empty() { p.muted { "Nothing has changed since the console started." } }
        @else { dl { @for event in events.iter().rev().take(EVENTS_MAX) { dt { (time(event.time)) } dd { (event.text) } } } }
    }
}
