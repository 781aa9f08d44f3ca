//! The pages that show the state. Each is a function of a [`Context`].

pub mod backups;
mod balance;
pub mod mirrors;
pub mod nodes;
pub mod overview;
pub mod services;
pub mod volume;
pub mod volumes;

use std::collections::BTreeSet;

use holdfast_views::Volume;
use maud::{Markup, html};

use crate::action::Kind;
use crate::html::parts::{self, action_link, icon, sentence};
use crate::html::table::{Cell, Table};
use crate::inventory::Inventory;
use crate::pools::POOLS;
use crate::problems;
use crate::query::{Query, volume_path};
use crate::severity::Severity;
use crate::state::{Entry, Job, State};
use crate::viewer::Viewer;

pub struct Context<'a> {
    pub state: &'a State,
    pub inventory: &'a Inventory,
    pub viewer: &'a Viewer,
    pub query: &'a Query,
    /// The actions that the page may offer.
    pub permitted: &'a BTreeSet<Kind>,
    pub is_kubernetes: bool,
    /// The state may not be that of the cluster now.
    pub is_in_doubt: bool,
}

impl<'a> Context<'a> {
    pub fn sees(&self, volume: &Volume) -> bool {
        self.viewer.volumes.includes(self.inventory.namespace_of(volume))
    }

    /// The volumes that the viewer may see.
    pub fn volumes(&self) -> impl Iterator<Item = &'a Entry> {
        self.state.volumes.values().filter(|entry| self.sees(&entry.volume))
    }

    /// The problems of those of them that a page is about.
    pub fn problems(&self, is_meant: impl Fn(&Volume) -> bool) -> Markup {
        let entries: Vec<&Entry> = self.volumes().filter(|entry| is_meant(&entry.volume)).collect();
        parts::problems(&problems::of_entries(self.state, self.inventory, &entries))
    }

    pub fn volume_link(&self, volume: &Volume) -> Cell {
        Cell::Link(self.inventory.title_of(volume), volume_path(&volume.name))
    }

    pub fn status_cell(&self, volume: &Volume) -> Cell {
        let status = self.state.status(volume);
        Cell::Badge(status.severity, status.word)
    }

    /// Nothing if the viewer lacks the right.
    pub fn action(&self, kind: Kind, subject: &[(&str, &str)], of: Option<&str>) -> Markup {
        html! { @if self.permitted.contains(&kind) { (action_link(kind, subject, of)) } }
    }

    /// The actions that the viewer has started.
    pub fn jobs(&self) -> impl DoubleEndedIterator<Item = &'a Job> {
        self.state.jobs.iter().filter(|job| job.user == self.viewer.user)
    }

    /// Reports the action that has led to this page.
    pub fn notice(&self, path: &str) -> Markup {
        let job = self.jobs().find(|job| self.query.get("job").parse() == Ok(job.number));
        html! {
            @if let Some(job) = job {
                @let (severity, text) = outcome(job);
                div class={ "banner " (severity.class()) } id="job" role="status" {
                    (icon(severity))
                    div { p { strong { (job.title) } } p { (text) } }
                    a href=(self.query.with("job", "").address(path)) { "Dismiss" }
                }
            }
        }
    }

    /// The table with this name, whole. `None`: there is none that the viewer may see.
    pub fn table(&self, name: &str) -> Option<Table> {
        Some(match name {
            "volumes" => volumes::table(self, &volumes::find(self)),
            "nodes" if self.viewer.sees_cluster => nodes::table(self),
            "disks" if self.viewer.sees_cluster => nodes::disks(self, None),
            "mirrors" => mirrors::table(self),
            "buckets" => services::buckets(self),
            "backups" => backups::table(self, &backups::visible(self)),
            "schedules" => backups::schedules(self),
            "backup-stores" => backups::stores(self),
            _ => services::table(self, POOLS.iter().find(|pool| pool.name == name)?),
        })
    }
}

pub fn outcome(job: &Job) -> (Severity, String) {
    match &job.result {
        None if job.progress.is_empty() => (Severity::Notice, "It is running.".to_owned()),
        None => (Severity::Notice, sentence(&job.progress)),
        Some(Ok(text)) => (Severity::Good, sentence(text)),
        Some(Err(text)) => (Severity::Critical, format!("It has failed. {}", sentence(text))),
    }
}
