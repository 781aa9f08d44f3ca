//! The overview: whether all is well, and if not, what helps.

use std::time::Duration;

use holdfast_reasons::Reason;
use holdfast_types::units::format_size;
use holdfast_views::NodeState;
use maud::{Markup, html};

use super::{Context, outcome};
use crate::activity::{self, Activity};
use crate::html::layout::Page;
use crate::html::parts::{self, badge, count, duration, icon, usage};
use crate::html::plot;
use crate::load::TOTAL;
use crate::problems::{self, Problem};
use crate::query::{Query, node_path};
use crate::severity::Severity;
use crate::state::Status;

const ACTIVITIES_MAX: usize = 12;
/// Growth over a shorter time may be a burst.
const FORECAST_SPAN_MIN: Duration = Duration::from_secs(120);
const FORECAST_MAX: Duration = Duration::from_secs(365 * 86_400);

pub fn page(context: &Context<'_>) -> Page {
    let Context { state, inventory, viewer, .. } = context;
    let problems = problems::all(state, inventory, viewer);
    let (severity, verdict) = verdict(context, &problems);
    let body = html! {
        @if !context.is_in_doubt { h1 class={ "verdict " (severity.class()) } { (icon(severity)) (verdict) } }
        h1.unconfirmed { "Overview" }
        @if !viewer.sees_cluster && viewer.volumes.is_empty() {
            p {
                "No namespace in which you may list PersistentVolumeClaims has a volume. If you expect some, ask an \
                 administrator for that right, for example with the ClusterRole " code { "view" } " in your namespace."
            }
        }
        (parts::problems(&problems))
        (activities(context))
        div.tiles {
            (volumes(context))
            @if viewer.sees_cluster { (nodes(context)) (space(context)) }
        }
        @if viewer.sees_cluster { section.card { h2 { "Load" } (plot::load(&state.loads, TOTAL)) } }
    };
    Page { title: verdict, section: "/", body }
}

fn verdict(context: &Context<'_>, problems: &[Problem]) -> (Severity, String) {
    let has = |status| context.volumes().any(|entry| context.state.status(&entry.volume) == status);
    let stops = Status::ALL.into_iter().any(|status| status.severity == Severity::Critical && has(status));
    let (severity, text) = match problems.first().map(|problem| problem.severity) {
        _ if context.is_in_doubt => (Severity::Notice, "State unknown"),
        Some(Severity::Critical) if stops => (Severity::Critical, "Act now: not all volumes work"),
        Some(Severity::Critical) => (Severity::Critical, "Act now"),
        Some(Severity::Warning) => (Severity::Warning, "All volumes work, but something needs attention"),
        _ if context.viewer.sees_cluster => (Severity::Good, "All is well"),
        _ if context.viewer.volumes.is_empty() => (Severity::Notice, "There is nothing that you may see"),
        _ => (Severity::Good, "All is well with your volumes"),
    };
    (severity, text.to_owned())
}

fn volumes(context: &Context<'_>) -> Markup {
    let statuses: Vec<Status> = context.volumes().map(|entry| context.state.status(&entry.volume)).collect();
    let counts = Status::ALL.map(|status| (status, statuses.iter().filter(|other| **other == status).count()));
    html! {
        section.card {
            h2 { a href="/volumes" { "Volumes" } }
            p.figure { (statuses.len()) }
            ul.plain {
                @for (status, number) in counts.into_iter().filter(|(_, number)| *number > 0) {
                    li {
                        a href=(Query::default().with("state", status.word).address("/volumes")) {
                            (badge(status.severity, &format!("{number} {}", status.word.replace("no ", "without "))))
                        }
                    }
                }
            }
        }
    }
}

fn nodes(context: &Context<'_>) -> Markup {
    let members = context.state.nodes.iter().filter(|node| node.state != NodeState::Removed);
    let (all, connected) = (members.clone().count(), members.filter(|node| node.connected).count());
    html! {
        section.card {
            h2 { a href="/nodes" { "Storage nodes" } }
            p.figure { (all) }
            ul.plain {
                @if connected > 0 { li { (badge(Severity::Good, &format!("{connected} connected"))) } }
                @if connected < all { li { (badge(Severity::Warning, &format!("{} down", all - connected))) } }
            }
        }
    }
}

fn space(context: &Context<'_>) -> Markup {
    let nodes = context.state.nodes.iter().filter(|node| node.connected);
    let total: u64 = nodes.clone().map(|node| node.sum(|disk| disk.capacity_bytes)).sum();
    let free: u64 = nodes.clone().map(|node| node.sum(|disk| disk.free_bytes)).sum();
    let placed: u64 = nodes.clone().map(|node| node.sum(|disk| disk.placed_bytes)).sum();
    let disks = nodes.flat_map(|node| node.disks_in_use().map(move |disk| (node, disk)));
    let trends = disks.filter_map(|(node, disk)| Some((node, context.state.space.get(&disk.disk)?)));
    let trends: Vec<_> = trends.filter(|(_, trend)| trend.span() >= FORECAST_SPAN_MIN).collect();
    let ends = trends.iter().filter_map(|(node, trend)| Some((trend.time_left()?, trend.span(), &node.name)));
    let is_full = context.state.reasons.iter().any(|(reason, _)| reason.code == Reason::DiskFull.code());
    html! {
        section.card {
            h2 { "Space" }
            p.figure { (format_size(free)) span.muted { " free" } }
            (usage(total.saturating_sub(free), total))
            p.muted {
                "If all volumes are filled, their replicas take " (format_size(placed)) ". "
                @match ends.filter(|(left, ..)| *left < FORECAST_MAX).min() {
                    _ if is_full => "A disk is full.",
                    Some((left, span, node)) => {
                        "At the rate of the last " (duration(span)) ", a disk of " a href=(node_path(node)) { (node) }
                        " is full in " strong { (duration(left)) } "."
                    }
                    None if trends.is_empty() => "A forecast needs two minutes of measurements.",
                    None => "No disk is filling up.",
                }
            }
        }
    }
}

fn activities(context: &Context<'_>) -> Markup {
    let mut activities = activity::all(context.state, context.inventory);
    activities.retain(|activity| activity.is_visible(context.viewer));
    // What has succeeded shows in the state.
    let jobs: Vec<_> =
        context.jobs().rev().take(ACTIVITIES_MAX).filter(|job| !matches!(job.result, Some(Ok(_)))).collect();
    html! {
        @if !activities.is_empty() || !jobs.is_empty() {
            section.card {
                h2 { "Going on" }
                ul.activities {
                    @for job in jobs { li { span { (job.title) } span.muted { (outcome(job).1) } } }
                    @for activity in activities.iter().take(ACTIVITIES_MAX) { li { (progress(context, activity)) } }
                    @if activities.len() > ACTIVITIES_MAX { li.muted { (count(activities.len() - ACTIVITIES_MAX, "further task")) } }
                }
            }
        }
    }
}

fn progress(context: &Context<'_>, activity: &Activity) -> Markup {
    let trend = context.state.progress.get(&activity.key);
    let total = activity.total.or(trend.map(|trend| trend.largest)).unwrap_or(0).max(activity.left);
    let done = total - activity.left;
    html! {
        @match &activity.link {
            Some(link) => a href=(link) { (activity.title) },
            None => span { (activity.title) },
        }
        @if total > 0 { span.usage {
            (parts::bar((u128::from(done) * 100).checked_div(total.into()).unwrap_or(0) as u64))
            span.muted {
                @match activity.unit {
                    Some(unit) => { (done) " of " (total) " " (unit) }
                    None => { (format_size(done)) " of " (format_size(total)) }
                }
                @if let Some(left) = trend.and_then(|trend| trend.time_left()) { ", about " (duration(left)) " left" }
            }
        } }
    }
}
