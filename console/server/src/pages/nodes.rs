//! The storage nodes and their disks. Only for viewers who see the cluster.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use holdfast_reasons::Reason;
use holdfast_types::units::format_size;
use holdfast_views::{Disk, DiskLife, Node, NodeState, Volume};
use maud::{Markup, html};

use super::{Context, balance, volumes};
use crate::action::Kind;
use crate::html::layout::Page;
use crate::html::parts::{self, badge, count, sentence};
use crate::html::table::{ACTIONS, Cell, Table, major, minor};
use crate::impact::{self, Impact};
use crate::problems;
use crate::query::node_path;
use crate::severity::Severity;
use crate::state::State;

pub fn list(context: &Context<'_>) -> Page {
    let state = context.state;
    let body = html! {
        h1 { "Storage nodes and disks" }
        (parts::problems(&problems::of_cluster(state, |subject| problems::node_of(state, subject).is_some())))
        (table(context).section("Storage nodes", "There are no storage nodes."))
        (disks(context, None).section("Disks", "There are no disks."))
        @if let Some(plan) = &state.balance { (balance::section(context, plan)) }
    };
    Page { title: "Nodes".to_owned(), section: "/nodes", body }
}

pub fn page(context: &Context<'_>, node: &Node) -> Page {
    let (state, (severity, word), subject) = (context.state, status(node), [("node", &*node.id)]);
    let is_leaving =
        node.state == NodeState::Removing || node.disks.iter().any(|disk| disk.state == DiskLife::Removing);
    let can_leave = node.state != NodeState::Removing && node.disks.iter().any(|disk| disk.state == DiskLife::Active);
    let mut held: Vec<_> =
        context.volumes().filter_map(|it| Some((&it.volume, impact::of_volume(&it.volume, &node.name)?))).collect();
    held.sort_by_cached_key(|(volume, impact)| (Reverse(*impact), context.inventory.title_of(volume)));
    let (shown, pager) = volumes::paged(&held, context.query, &node_path(&node.name));
    let unused = node.devices.iter().filter(|device| device.disk.is_empty());
    let body = html! {
        header.title {
            h1 { (node.name) " " (badge(severity, word)) }
            div.actions {
                @if is_leaving { (context.action(Kind::CancelDrain, &subject, None)) }
                @if can_leave { (context.action(Kind::Drain, &subject, None)) }
            }
        }
        (parts::problems(&problems::of_cluster(state, |subject| problems::node_of(state, subject) == Some(&node.name))))
        div.tiles {
            section.card { h2 { @if node.connected { "If it went now" } @else { "While it is down" } } (loss(state, node)) }
            section.card { h2 { "Draining its storage" } (drain(state, node)) }
            section.card { h2 { "Details" } (facts(context, node)) }
        }
        (disks(context, Some(node)).section("Disks", "It has no disks."))
        @if unused.clone().next().is_some() {
            section.card {
                h2 { "Devices that it does not use" }
                dl { @for device in unused { dt { (device.path) } dd { (sentence(&device.reason.clone().unwrap_or_default().message)) } } }
            }
        }
        section.card {
            h2 { (count(held.len(), "volume")) " with a replica here" }
            @if !held.is_empty() { (replicas(context, node, shown).html_with(|title| html! { (title) })) (pager) }
        }
    };
    Page { title: node.name.clone(), section: "/nodes", body }
}

fn status(node: &Node) -> (Severity, &'static str) {
    let worst = node.reasons.iter().map(|reason| Severity::of_code(&reason.code)).max();
    match (node.state, worst) {
        (NodeState::Removed, _) => (Severity::Notice, "removed"),
        _ if !node.connected => (Severity::Warning, "down"),
        _ if node.reasons.iter().any(|reason| reason.code == Reason::DiskFull.code()) => {
            (Severity::Critical, "disk full")
        }
        (_, Some(severity @ (Severity::Warning | Severity::Critical))) => (severity, "needs attention"),
        (NodeState::Removing, _) => (Severity::Notice, "draining"),
        (NodeState::Draining, _) => (Severity::Notice, "takes no replicas"),
        _ => (Severity::Good, "connected"),
    }
}

fn impact_cell(impact: Impact) -> Cell {
    match impact {
        Impact::Continues => Cell::Badge(Severity::Good, "continues"),
        Impact::Waits => Cell::Badge(Severity::Warning, "waits"),
        Impact::Lost => Cell::Badge(Severity::Critical, "no current copy"),
    }
}

/// What is true without the node, in a few words and in sentences.
pub fn loss(state: &State, node: &Node) -> Markup {
    let impacts: Vec<Impact> =
        state.volumes.values().filter_map(|it| impact::of_volume(&it.volume, &node.name)).collect();
    let number = |impact| impacts.iter().filter(|other| **other == impact).count();
    let (severity, word) = verdict(state, node, impacts.iter().max().copied());
    html! {
        p { (badge(severity, word)) }
        @if number(Impact::Lost) > 0 {
            p { "It has the only copy of " (count(number(Impact::Lost), "volume")) " that is known to be current." }
        }
        @if number(Impact::Waits) > 0 { p { "Without it, reads and writes of " (count(number(Impact::Waits), "volume")) " wait." } }
        @if number(Impact::Continues) > 0 { p { "Other replicas serve " (count(number(Impact::Continues), "volume")) " without it." } }
        @if impacts.is_empty() { p { "It has no replicas of volumes." } }
        @if !impact::keeps_metadata(&state.nodes, node) {
            p { "Without it, the metadata plane has no quorum, and nothing can be created or changed." }
        }
    }
}

fn verdict(state: &State, node: &Node, worst: Option<Impact>) -> (Severity, &'static str) {
    match worst {
        Some(Impact::Lost) => (Severity::Critical, "data at risk"),
        Some(Impact::Waits) => (Severity::Warning, "volumes wait"),
        _ if !impact::keeps_metadata(&state.nodes, node) => (Severity::Warning, "changes wait"),
        _ => (Severity::Good, "nothing stops"),
    }
}

pub fn drain(state: &State, node: &Node) -> Markup {
    let stuck = impact::without_place(&state.nodes, state.volumes.values().map(|entry| &entry.volume), &node.name);
    html! {
        @if node.disks_in_use().next().is_none() { p { "It has no disk in use." } }
        @else if stuck.is_empty() {
            p { (badge(Severity::Good, "possible")) }
            p { "Other nodes have space for the replicas of its volumes." }
        } @else {
            p { (badge(Severity::Notice, "not possible")) }
            p {
                "No other node can take its replica of " (count(stuck.len(), "volume")) " with "
                (format_size(stuck.iter().map(|volume| volume.size_bytes).sum())) ". Add a storage node, or free space."
            }
        }
    }
}

fn facts(context: &Context<'_>, node: &Node) -> Markup {
    html! {
        dl {
            @if let Some(host) = context.inventory.hosts.get(&node.name) { dt { "Kubernetes node" } dd { (host) } }
            dt { "Zone" } dd { @if node.zone.is_empty() { "none" } @else { (node.zone) } }
            dt { "Metadata" } dd { @if node.metadata_leader { "leader" } @else if node.metadata_member { "member" } @else { "no member" } }
            dt { "Address" } dd { code { (node.endpoint) } }
        }
    }
}

fn replicas(context: &Context<'_>, node: &Node, volumes: &[(&Volume, Impact)]) -> Table {
    let row = |(volume, impact): &(&Volume, Impact)| {
        let replica = volume.replicas.iter().find(|replica| replica.node == node.name);
        vec![
            context.volume_link(volume),
            context.status_cell(volume),
            impact_cell(*impact),
            Cell::Size(volume.size_bytes),
            replica
                .map_or(Cell::Empty, |replica| Cell::text(format!("{}, {}", replica.state, replica.condition.word()))),
            replica.map_or(Cell::Empty, |replica| Cell::text(format!("{:.8}", replica.disk))),
        ]
    };
    let columns = vec![
        major("Volume"),
        major("State"),
        major("Without this node"),
        major("Size"),
        minor("Replica"),
        minor("Disk"),
    ];
    Table { name: "replicas", columns, rows: volumes.iter().map(row).collect() }
}

pub fn table(context: &Context<'_>) -> Table {
    let mut worst: BTreeMap<&str, Option<Impact>> = BTreeMap::new();
    for volume in context.state.volumes.values().map(|entry| &entry.volume) {
        for replica in &volume.replicas {
            let known = worst.entry(&replica.node).or_default();
            *known = impact::of_volume(volume, &replica.node).max(*known);
        }
    }
    let row = |node: &Node| {
        let (status, loss) = (status(node), verdict(context.state, node, worst.get(&*node.name).copied().flatten()));
        let capacity = node.sum(|disk| disk.capacity_bytes);
        vec![
            Cell::Link(node.name.clone(), node_path(&node.name)),
            Cell::Badge(status.0, status.1),
            Cell::Badge(loss.0, loss.1),
            Cell::Usage(capacity.saturating_sub(node.sum(|disk| disk.free_bytes)), capacity),
            Cell::Size(capacity),
            Cell::Number(node.sum(|disk| disk.replicas.into())),
            Cell::text(&node.zone),
            Cell::text(context.inventory.hosts.get(&node.name).unwrap_or(&node.endpoint)),
        ]
    };
    let mut columns: Vec<_> = ["Name", "State", "Without it", "Used"].map(major).into();
    columns.extend(["Capacity", "Replicas", "Zone", "Host"].map(minor));
    Table { name: "nodes", columns, rows: context.state.nodes.iter().map(row).collect() }
}

fn disk_status(node: &Node, disk: &Disk) -> Cell {
    let subject = format!("disk/{}", disk.disk);
    let own = node.reasons.iter().filter(|reason| reason.subject == subject);
    match (disk.state, own.map(|reason| Severity::of_code(&reason.code)).max()) {
        (DiskLife::Lost, _) => Cell::Badge(Severity::Warning, "lost"),
        (DiskLife::Removed, _) => Cell::Badge(Severity::Notice, "removed"),
        _ if !node.connected => Cell::Badge(Severity::Warning, "unreachable"),
        (_, Some(Severity::Critical)) => Cell::Badge(Severity::Critical, "full"),
        (_, Some(Severity::Warning)) => Cell::Badge(Severity::Warning, "needs attention"),
        (DiskLife::Removing, _) => Cell::Badge(Severity::Notice, "draining"),
        _ => Cell::Badge(Severity::Good, "active"),
    }
}

/// Those of one node, or of all. The list of all offers no replacement of a disk that works.
pub fn disks(context: &Context<'_>, only: Option<&Node>) -> Table {
    let row = |(node, disk): (&Node, &Disk)| {
        let (device, is_used) = (node.device_of(disk), matches!(disk.state, DiskLife::Active | DiskLife::Removing));
        let replace = context.action(
            Kind::ReplaceDisk,
            &[("node", &node.id), ("disk", &disk.disk)],
            Some(&format!("of {}", node.name)),
        );
        let used = Cell::Usage(disk.capacity_bytes.saturating_sub(disk.free_bytes), disk.capacity_bytes);
        vec![
            Cell::Link(node.name.clone(), node_path(&node.name)),
            disk_status(node, disk),
            if is_used { used } else { Cell::Empty },
            Cell::Size(disk.placed_bytes),
            device.and_then(|device| device.wear_percent).map_or(Cell::Empty, |percent| Cell::Number(percent.into())),
            disk.health.as_ref().map_or(Cell::Empty, |health| Cell::Number(health.corrupt_blocks + health.read_errors)),
            Cell::text(format!("{:.8}", disk.disk)),
            device.map_or(Cell::Empty, |it| Cell::text(format!("{} {} {}", it.path, it.model, it.serial).trim())),
            Cell::text(&disk.class),
            Cell::Actions(html! { @if is_used && (only.is_some() || !node.connected) { (replace) } }),
        ]
    };
    let mut columns: Vec<_> = ["Node", "State", "Used"].map(major).into();
    columns.extend(["Claimed", "Wear %", "Errors", "Disk", "Device", "Class"].map(minor));
    columns.push(major(ACTIONS));
    let nodes = context.state.nodes.iter().filter(|node| only.is_none_or(|only| only.id == node.id));
    let disks = nodes.flat_map(|node| node.disks.iter().map(move |disk| (node, disk)));
    Table { name: "disks", columns, rows: disks.map(row).collect() }
}
