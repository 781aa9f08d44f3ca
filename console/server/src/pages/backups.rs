//! The page of backups, their schedules and their stores.

use std::cmp::Reverse;
use std::time::{Duration, Instant};

use maud::html;

use super::{Context, volumes};
use crate::action::Kind;
use crate::html::layout::Page;
use crate::html::parts::{self, action_link, count};
use crate::html::table::{ACTIONS, Cell, Table, major, minor};
use crate::inventory::{Backup, BackupState, RestoreTest, Schedule};
use crate::problems;
use crate::query::volume_path;
use crate::severity::Severity;

/// Longer than the pause between two lists of a store while a page is open.
const LIST_AGE_MAX: Duration = Duration::from_secs(90);

pub fn page(context: &Context<'_>) -> Page {
    let all = visible(context);
    let (shown, pager) = volumes::paged(&all, context.query, "/backups");
    let (no_store, no_schedule) = match context.is_kubernetes {
        true => (
            "There is no BackupStore, so nothing can be backed up.",
            "There is no VolumeBackupSchedule that you may see, so no claim of yours is backed up regularly.",
        ),
        false => (
            "The console has no backup store. Start it with --store and --key-file, as for holdfast backup.",
            "Schedules and restore tests need Kubernetes. Without it, run holdfast backup create from cron.",
        ),
    };
    let body = html! {
        h1 { "Backups" }
        (parts::problems(&problems::of_backups(context.inventory, context.viewer)))
        (schedules(context).section("Schedules", no_schedule))
        @if context.viewer.sees_cluster { (stores(context).section("Stores", no_store)) }
        (table(context, shown).section(&count(all.len(), "backup"), "There are no backups that you may see."))
        (pager)
    };
    Page { title: "Backups".to_owned(), section: "/backups", body }
}

/// With their keys, the newest first.
pub fn visible<'a>(context: &Context<'a>) -> Vec<(&'a String, &'a Backup)> {
    let backups = context.inventory.backups.iter();
    let mut backups: Vec<_> =
        backups.filter(|(_, it)| context.viewer.backups.includes(it.namespace.as_deref())).collect();
    backups.sort_by_key(|(_, backup)| (backup.taken.is_some(), Reverse(backup.taken)));
    backups
}

pub fn table(context: &Context<'_>, backups: &[(&String, &Backup)]) -> Table {
    let row = |(key, backup): &(&String, &Backup)| {
        let source = backup.namespace.as_ref().map_or(backup.source.clone(), |it| format!("{it}/{}", backup.source));
        let volume = context.state.volumes.get(&backup.volume_id).filter(|entry| context.sees(&entry.volume));
        let (state, note) = match &backup.state {
            BackupState::Complete => (Cell::Badge(Severity::Good, "complete"), ""),
            BackupState::Unfinished { .. } => (Cell::Badge(Severity::Notice, "unfinished"), ""),
            BackupState::Failed(why) => (Cell::Badge(Severity::Warning, "failed"), &**why),
        };
        // The right depends on the namespace of each row, and the form checks it.
        let restore = action_link(Kind::Restore, &[("backup", key)], Some(&backup.name));
        vec![
            volume.map_or(Cell::text(&source), |entry| Cell::Link(source, volume_path(&entry.volume.name))),
            state,
            backup.taken.map_or(Cell::Empty, Cell::Time),
            Cell::Size(backup.size_bytes),
            Cell::text(&backup.name),
            Cell::text(&backup.store),
            Cell::text(note),
            Cell::Actions(html! { @if backup.state == BackupState::Complete { (restore) } }),
        ]
    };
    let mut columns: Vec<_> = ["Volume", "State", "Taken"].map(major).into();
    columns.extend(["Size", "Backup", "Store", "Problem"].map(minor));
    columns.push(major(ACTIONS));
    Table { name: "backups", columns, rows: backups.iter().map(row).collect() }
}

/// One row for each schedule, with the claim that is worst off.
pub fn schedules(context: &Context<'_>) -> Table {
    let row = |schedule: &Schedule| {
        let tests = schedule.claims.iter().map(|claim| claim.restore_test);
        let has = |result| tests.clone().flatten().any(|(_, other)| other == result);
        let tested = tests.clone().map(|test| test.map(|(time, _)| time)).min().flatten();
        let oldest = schedule.claims.iter().map(|claim| claim.last_backup).min().flatten();
        vec![
            Cell::text(format!("{}/{}", schedule.namespace, schedule.name)),
            match () {
                () if schedule.claims.iter().any(|claim| claim.is_overdue) => Cell::Badge(Severity::Warning, "overdue"),
                () if !schedule.issues.is_empty() => Cell::Badge(Severity::Warning, "needs attention"),
                () if schedule.is_suspended => Cell::Badge(Severity::Notice, "suspended"),
                () if oldest.is_none() => Cell::Badge(Severity::Notice, "first backup due"),
                () => Cell::Badge(Severity::Good, "protected"),
            },
            oldest.map_or(Cell::Empty, Cell::Time),
            match tested {
                _ if has(RestoreTest::Failed) => Cell::Badge(Severity::Warning, "failed"),
                None => Cell::Badge(Severity::Notice, "not tested"),
                _ if has(RestoreTest::OnlyRead) => Cell::Badge(Severity::Notice, "only read"),
                Some(_) => Cell::Badge(Severity::Good, "passed"),
            },
            tested.map_or(Cell::Empty, Cell::Time),
            Cell::Number(schedule.claims.len() as u64),
            Cell::text(&schedule.cron),
            schedule.next.map_or(Cell::Empty, Cell::Time),
            Cell::text(&schedule.store),
        ]
    };
    let mut columns: Vec<_> = ["Schedule", "State", "Last success", "Restore test", "Last tested"].map(major).into();
    columns.extend(["Claims", "When", "Next", "Store"].map(minor));
    let schedules =
        context.inventory.schedules.values().filter(|it| context.viewer.backups.includes(Some(&it.namespace)));
    Table { name: "schedules", columns, rows: schedules.map(row).collect() }
}

pub fn stores(context: &Context<'_>) -> Table {
    let is_current = context.state.inventory_read.is_recent(Instant::now(), LIST_AGE_MAX);
    let stores = context.inventory.stores.iter().filter(|_| context.viewer.sees_cluster);
    let rows = stores.map(|(name, store)| {
        vec![
            Cell::text(name),
            match store.issue {
                None if store.is_ready && is_current => Cell::Badge(Severity::Good, "ready"),
                None => Cell::Badge(Severity::Notice, "being checked"),
                Some(_) => Cell::Badge(Severity::Warning, "needs attention"),
            },
            store.stored_bytes.map_or(Cell::Empty, Cell::Size),
            store.backups.map_or(Cell::Empty, Cell::Number),
            store.checked.map_or(Cell::Empty, Cell::Time),
            Cell::text(&store.location),
        ]
    });
    let columns =
        vec![major("Name"), major("State"), major("Space"), major("Backups"), minor("Last check"), minor("Location")];
    Table { name: "backup-stores", columns, rows: rows.collect() }
}
