//! The page of mirrors.

use maud::html;

use super::Context;
use crate::html::layout::Page;
use crate::html::parts::{self, count};
use crate::html::table::{Cell, Table, major, minor};
use crate::problems;
use crate::severity::Severity;

pub fn page(context: &Context<'_>) -> Page {
    let none = match context.is_kubernetes {
        true => "There are none that you may see. A VolumeMirror keeps a copy of claims in a second cluster.",
        false => "There are none. Keep a copy of volumes in a second cluster with: holdfast mirror create",
    };
    let mirrors = table(context);
    let body = html! {
        h1 { "Mirrors" }
        (parts::problems(&problems::of_mirrors(context.inventory, context.viewer)))
        (mirrors.section(&count(mirrors.rows.len(), "mirror"), none))
    };
    Page { title: "Mirrors".to_owned(), section: "/mirrors", body }
}

pub fn table(context: &Context<'_>) -> Table {
    let rows = context.inventory.mirrors_in(&context.viewer.mirrors).map(|(name, mirror)| {
        vec![
            Cell::text(name),
            match mirror.problem {
                Some(_) => Cell::Badge(Severity::Warning, "needs attention"),
                None if mirror.point_time.is_none() => Cell::Badge(Severity::Notice, "no point yet"),
                None => Cell::Badge(Severity::Good, "mirrored"),
            },
            Cell::text(mirror.role),
            mirror.point_time.map_or(Cell::Empty, Cell::Time),
            mirror.term.map_or(Cell::Empty, Cell::Number),
            Cell::text(mirror.members.join(", ")),
        ]
    });
    let mut columns: Vec<_> = ["Name", "State", "This site", "Last point"].map(major).into();
    columns.extend(["Term", "Members"].map(minor));
    Table { name: "mirrors", columns, rows: rows.collect() }
}
