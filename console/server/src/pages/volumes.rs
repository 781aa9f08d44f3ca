//! The list of volumes: searched, sorted and divided into pages by the server, so that a browser never has thousands of rows.

use std::cmp::Reverse;

use holdfast_service_names::pool_of;
use holdfast_views::Volume;
use maud::{Markup, html};

use super::Context;
use crate::action::Kind;
use crate::html::layout::Page;
use crate::html::parts::count;
use crate::html::table::{Cell, Table, major, minor};
use crate::query::Query;
use crate::services::load_key;
use crate::state::Status;

pub const ROWS_MAX: usize = 100;
const WORDS_MAX: usize = 16;
/// The columns by which the list can be sorted, with the values of `sort`.
const ORDERS: [(&str, &str); 4] = [("Name", "name"), ("State", ""), ("Size", "size"), ("Requests/s", "requests")];

pub fn page(context: &Context<'_>) -> Page {
    let (query, found) = (&context.query.with("job", ""), find(context));
    let (shown, pager) = paged(&found, query, "/volumes");
    let head = |title: &'static str| match ORDERS.iter().find(|(column, _)| *column == title) {
        Some((_, order)) if *order == query.get("sort") => {
            html! { (title) span aria-hidden="true" { " ↓" } span.unseen { ", sorted" } }
        }
        Some((_, order)) => {
            html! { a href=(query.with("sort", order).with("page", "").address("/volumes")) { (title) } }
        }
        None => html! { (title) },
    };
    let body = html! {
        header.title { h1 { "Volumes" } div.actions { (context.action(Kind::Create, &[], None)) } }
        (context.problems(|_| true))
        form.search id="search" action="/volumes" role="search" {
            label {
                span.label { "Search" }
                input type="search" name="q" value=(query.get("q")) placeholder="name, claim, namespace, pod, node or label"
                    autocomplete="off" spellcheck="false";
            }
            label {
                span.label { "State" }
                select name="state" {
                    option value="" { "any" }
                    @for status in Status::ALL { option selected[status.word == query.get("state")] { (status.word) } }
                }
            }
            @if !query.get("sort").is_empty() { input type="hidden" name="sort" value=(query.get("sort")); }
            noscript { button { "Search" } }
        }
        section.card {
            header {
                h2 aria-live="polite" { (count(found.len(), "volume")) }
                a href=(query.with("page", "").address("/export/volumes.csv")) { "CSV" }
            }
            @if !shown.is_empty() { (table(context, shown).html_with(head)) (pager) }
            @else if context.volumes().next().is_some() { p.muted { "No volume matches the search." } }
            @else { p.muted { "There are no volumes that you may see." } }
        }
    };
    Page { title: "Volumes".to_owned(), section: "/volumes", body }
}

/// The rows of the page that the query names, and the links to the others.
pub fn paged<'a, T>(rows: &'a [T], query: &Query, path: &str) -> (&'a [T], Markup) {
    let pages = rows.len().div_ceil(ROWS_MAX).max(1);
    let page = query.get("page").parse().unwrap_or(1).clamp(1, pages);
    let link = |page: usize| query.with("job", "").with("page", &page.to_string()).address(path);
    let pager = html! {
        @if pages > 1 {
            nav.pager aria-label="Parts of the table" {
                @if page > 1 { a.button href=(link(page - 1)) rel="prev" { "Previous" } }
                span { "Page " (page) " of " (pages) }
                @if page < pages { a.button href=(link(page + 1)) rel="next" { "Next" } }
            }
        }
    };
    (rows.chunks(ROWS_MAX).nth(page - 1).unwrap_or_default(), pager)
}

/// The volumes that match the query, in its order. By default those with problems are first.
pub fn find<'a>(context: &Context<'a>) -> Vec<&'a Volume> {
    let Context { state, inventory, query, .. } = context;
    let (search, requested) = (query.get("q").to_lowercase(), query.get("state"));
    let words: Vec<&str> = search.split_whitespace().take(WORDS_MAX).collect();
    let matches = |volume: &&Volume| {
        let has_state = requested.is_empty() || state.status(volume).word.eq_ignore_ascii_case(requested);
        let has_words = || {
            let text = searched_text(context, volume);
            words.iter().all(|word| text.contains(word) || volume.id == *word)
        };
        has_state && (words.is_empty() || has_words())
    };
    let mut found: Vec<&Volume> = context.volumes().map(|entry| &entry.volume).filter(matches).collect();
    found.sort_by_cached_key(|volume| {
        let rank = match query.get("sort") {
            "name" => 0,
            "size" => volume.size_bytes,
            "requests" => requests(context, volume),
            _ => state.status(volume).severity as u64,
        };
        (Reverse(rank), inventory.title_of(volume))
    });
    found
}

fn searched_text(context: &Context<'_>, volume: &Volume) -> String {
    let Context { state, inventory, .. } = context;
    let mut parts =
        vec![inventory.title_of(volume), volume.name.clone(), state.status(volume).word.into(), labels(volume)];
    parts.extend(inventory.pods_of(volume).iter().cloned());
    parts.extend(volume.attachments.iter().map(|attachment| attachment.holder.clone()));
    for replica in &volume.replicas {
        parts.extend([&replica.node].into_iter().chain(inventory.hosts.get(&replica.node)).cloned());
    }
    parts.join(" ").to_lowercase()
}

fn labels(volume: &Volume) -> String {
    volume.labels.iter().map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>().join(" ")
}

fn requests(context: &Context<'_>, volume: &Volume) -> u64 {
    context.state.loads.current(load_key(volume)).map_or(0, |rates| rates.requests.round() as u64)
}

/// The pods, or else the service or the holders.
fn users(context: &Context<'_>, volume: &Volume) -> String {
    match (context.inventory.pods_of(volume), pool_of(&volume.labels)) {
        ([], Some(pool)) => format!("a server of {pool}"),
        ([], None) => volume.attachments.iter().map(|attachment| &*attachment.holder).collect::<Vec<_>>().join(", "),
        (pods, _) => pods.join(", "),
    }
}

pub fn current_replicas(volume: &Volume) -> String {
    format!("{} of {}", volume.replicas.iter().filter(|replica| replica.healthy).count(), volume.replicas_wanted)
}

pub fn table(context: &Context<'_>, volumes: &[&Volume]) -> Table {
    let row = |volume: &&Volume| {
        vec![
            context.volume_link(volume),
            context.status_cell(volume),
            Cell::Size(volume.size_bytes),
            Cell::Text(current_replicas(volume)),
            Cell::text(volume.replicas.iter().map(|replica| &*replica.node).collect::<Vec<_>>().join(", ")),
            Cell::text(users(context, volume)),
            Cell::Number(requests(context, volume)),
        ]
    };
    let columns = [
        ["Name", "State", "Size", "Replicas"].map(major).into(),
        Vec::from(["Nodes", "Used by", "Requests/s"].map(minor)),
    ];
    Table { name: "volumes", columns: columns.into_iter().flatten().collect(), rows: volumes.iter().map(row).collect() }
}
