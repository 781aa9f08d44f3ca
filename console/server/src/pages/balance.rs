//! The plan of the balancer. Only for viewers who see the cluster.

use holdfast_views::{BalancePlan, Move};
use maud::{Markup, html};

use super::Context;
use crate::html::parts::sentence;
use crate::html::table::{Cell, Table, major, minor};
use crate::query::node_path;
use crate::severity::Severity;

pub fn section(context: &Context<'_>, plan: &BalancePlan) -> Markup {
    let mut columns: Vec<_> = ["Replica of", "State", "Copied"].map(major).into();
    columns.extend(["From", "To", "Why it moves"].map(minor));
    let table = Table { name: "moves", columns, rows: plan.moves.iter().map(|it| row(context, it)).collect() };
    html! {
        section.card {
            h2 { "Balance" }
            p { (sentence(&plan.settings.to_string())) }
            @if plan.moves.is_empty() {
                p { "No replica has to move." }
            } @else {
                (table.html_with(|title| html! { (title) }))
            }
            @if plan.truncated { p { "More moves follow these." } }
            @for note in &plan.notes { p { (sentence(note)) } }
        }
    }
}

fn row(context: &Context<'_>, listed: &Move) -> Vec<Cell> {
    let known = context.volumes().find(|entry| Some(&entry.volume.name) == listed.volume.as_ref());
    let unlinked = if listed.volume.is_some() { "a volume" } else { "the catalogue" };
    vec![
        known.map_or(Cell::text(unlinked), |entry| context.volume_link(&entry.volume)),
        Cell::Badge(Severity::Notice, listed.state.word()),
        Cell::Progress(listed.copied_bytes, listed.bytes),
        Cell::Link(listed.from_node.clone(), node_path(&listed.from_node)),
        Cell::Link(listed.to_node.clone(), node_path(&listed.to_node)),
        Cell::text(&listed.purpose),
    ]
}
