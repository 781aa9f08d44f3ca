//! The pages that show the state, and their exports.
//!
//! A browser that has a page asks for it again with its version in `Holdfast-Seen`. The answer waits until the page is
//! another one, or is empty after some seconds. So every update passes the check of rights, and silence means a lost server.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::time::{Duration, Instant};

use axum::extract::Path;
use axum::http::StatusCode;
use axum::http::header::{CONTENT_DISPOSITION, CONTENT_TYPE};
use axum::response::{Html, IntoResponse as _, Response};
use futures::future::join_all;
use maud::html;
use tokio::time::{sleep, timeout};

use super::Visit;
use crate::action::Kind;
use crate::console::{Detail, PLATFORM_WITHIN};
use crate::forms::Subject;
use crate::html::layout::{self, Doubt, Frame, Page};
use crate::pages::{self, Context};
use crate::pools::Pool;
use crate::state::Reading;

/// The script takes a server for lost after eight seconds.
const HOLD_FOR: Duration = Duration::from_secs(3);
const RENDER_INTERVAL_MIN: Duration = Duration::from_millis(100);
/// A state becomes old without any change.
const RENDER_INTERVAL_MAX: Duration = Duration::from_millis(500);
/// How long the first page after a quiet time waits for the present state.
const PAGE_READING_WITHIN: Duration = Duration::from_millis(400);
/// The same for actions and exports, which are refused without it.
pub const READING_WITHIN: Duration = Duration::from_secs(5);

pub enum View {
    Overview,
    Volumes,
    Volume(String),
    Nodes,
    Node(String),
    Services(&'static Pool),
    Backups,
    Mirrors,
    Unknown,
}

pub async fn show(visit: Visit, view: View) -> Response {
    let (mut state, mut inventory) = (visit.console.state.subscribe(), visit.console.inventory.clone());
    visit.begin_viewing(PAGE_READING_WITHIN).await;
    let until = Instant::now() + HOLD_FOR;
    loop {
        state.mark_unchanged();
        inventory.mark_unchanged();
        let (status, text) = visit.render(&view).await;
        let mut hasher = DefaultHasher::new();
        text.hash(&mut hasher);
        let version = format!("{:x}", hasher.finish());
        if visit.seen.as_ref() != Some(&version) {
            return (status, [("holdfast-version", version)], Html(text)).into_response();
        }
        if Instant::now() >= until {
            return StatusCode::NO_CONTENT.into_response();
        }
        sleep(RENDER_INTERVAL_MIN).await;
        tokio::select! {
            Ok(()) = state.changed() => {}
            Ok(()) = inventory.changed() => {}
            () = sleep(RENDER_INTERVAL_MAX) => {}
        }
    }
}

/// A file cannot say that it is out of date, so there is none then.
pub async fn export(visit: Visit, Path(file): Path<String>) -> Response {
    visit.begin_viewing(READING_WITHIN).await;
    let (table, doubt) = visit.with_context(&BTreeSet::new(), |context| context.table(file.strip_suffix(".csv")?));
    match (table, doubt) {
        (None, _) => visit.respond(StatusCode::NOT_FOUND, &not_found("table")),
        (_, Some(doubt)) => visit
            .respond(StatusCode::SERVICE_UNAVAILABLE, &layout::message("The present state is not known", &doubt.why)),
        (Some(table), None) => {
            let disposition = format!("attachment; filename=\"holdfast-{}.csv\"", table.name);
            ([(CONTENT_TYPE, "text/csv; charset=utf-8"), (CONTENT_DISPOSITION, &disposition)], table.csv())
                .into_response()
        }
    }
}

/// The same for what does not exist and for what the viewer may not see.
pub fn not_found(noun: &str) -> Page {
    layout::message("Not found", &format!("there is no such {noun} that you may see"))
}

impl Visit {
    pub async fn begin_viewing(&self, reading_within: Duration) {
        let now = Instant::now();
        if self.console.on_view() {
            let mut state = self.console.state.subscribe();
            // The nodes report changes of volumes also while no page is open.
            let is_new = |reading: &Reading| reading.answered.is_some_and(|(at, _)| at > now);
            let is_read = state.wait_for(|state| {
                is_new(&state.nodes_read) && is_new(&state.services_read) && state.volumes_read.answered.is_some()
            });
            drop(timeout(reading_within, is_read).await);
        }
    }

    pub fn is_in_doubt(&self) -> bool {
        self.with_context(&BTreeSet::new(), |context| context.is_in_doubt).0
    }

    pub async fn permits(&self, kind: Kind, subject: &Subject) -> bool {
        let (platform, namespace) = (&self.console.platform, subject.namespace());
        // The right to create depends on the namespace that is typed.
        let permits = async { kind == Kind::Create || platform.permits(&self.viewer, kind, namespace).await };
        subject.offers(kind, platform.is_kubernetes()) && timeout(PLATFORM_WITHIN, permits).await.unwrap_or(false)
    }

    async fn render(&self, view: &View) -> (StatusCode, String) {
        let subject = self.subject_of(view);
        let mut permitted = BTreeSet::new();
        let mut detail = None;
        if let Some(subject) = &subject {
            let checks = Kind::all().map(|kind| async move { self.permits(kind, subject).await.then_some(kind) });
            permitted.extend(join_all(checks).await.into_iter().flatten());
            if let Subject::Volume { volume, claim } = subject {
                detail = Some((volume.id.clone(), self.console.detail(&self.viewer, &volume.id, claim.as_ref()).await));
            }
        }
        let detail = detail.as_ref().map(|(id, detail)| (&**id, &**detail));
        let ((status, page), doubt) = self.with_context(&permitted, |context| {
            let (status, page) = page_of(context, view, detail);
            (status, Page { body: html! { (context.notice(&self.path)) (page.body) }, ..page })
        });
        (status, layout::render(&page, &Frame { viewer: Some(&self.viewer), is_live: true, doubt }))
    }

    /// What the actions of the page concern.
    fn subject_of(&self, view: &View) -> Option<Subject> {
        let (state, inventory) = (self.console.state.borrow(), self.console.inventory.borrow());
        let find = |kind, name, value: &str| {
            Subject::find(kind, &self.query.with(name, value), &state, &inventory, &self.viewer)
        };
        match view {
            View::Volumes => Some(Subject::Nothing),
            View::Volume(name) => find(Kind::Grow, "volume", &state.volume(name)?.volume.id),
            // The rights are the same for all nodes.
            View::Nodes | View::Node(_) => find(Kind::Drain, "node", &state.nodes.first()?.id),
            View::Overview | View::Services(_) | View::Backups | View::Mirrors | View::Unknown => None,
        }
    }

    fn with_context<T>(&self, permitted: &BTreeSet<Kind>, work: impl FnOnce(&Context<'_>) -> T) -> (T, Option<Doubt>) {
        let (state, inventory) = (&*self.console.state.borrow(), &*self.console.inventory.borrow());
        let of_cluster = state.doubt(Instant::now()).map(|why| {
            let readings = [&state.nodes_read, &state.volumes_read];
            let why =
                if self.viewer.sees_cluster { why } else { "the console gets no answer from the storage cluster" };
            Doubt {
                why: why.to_owned(),
                read_at: readings.iter().map(|it| it.answered.map(|(_, time)| time)).min().flatten(),
            }
        });
        let of_platform = inventory
            .failures
            .iter()
            .min_by_key(|(_, (since, _))| *since)
            .map(|(what, (since, why))| Doubt { why: format!("the {what} are not known: {why}"), read_at: *since });
        let doubt = of_cluster.or(of_platform);
        let (is_kubernetes, is_in_doubt) = (self.console.platform.is_kubernetes(), doubt.is_some());
        let (viewer, query) = (&self.viewer, &self.query);
        (work(&Context { state, inventory, viewer, query, permitted, is_kubernetes, is_in_doubt }), doubt)
    }
}

fn page_of(context: &Context<'_>, view: &View, detail: Option<(&str, &Detail)>) -> (StatusCode, Page) {
    let page = match view {
        View::Overview => Ok(pages::overview::page(context)),
        View::Volumes => Ok(pages::volumes::page(context)),
        View::Volume(_) => {
            let found = detail.and_then(|(id, detail)| Some((context.state.volumes.get(id)?, detail)));
            found.map(|(entry, detail)| pages::volume::page(context, entry, detail)).ok_or("volume")
        }
        View::Nodes | View::Node(_) if !context.viewer.sees_cluster => {
            let text = "you need the right to list StorageNodes in the namespace of the StorageCluster";
            return (StatusCode::FORBIDDEN, layout::message("Not allowed", text));
        }
        View::Nodes => Ok(pages::nodes::list(context)),
        View::Node(name) => context.state.node(name).map(|node| pages::nodes::page(context, node)).ok_or("node"),
        View::Services(pool) => Ok(pages::services::page(context, pool)),
        View::Backups => Ok(pages::backups::page(context)),
        View::Mirrors => Ok(pages::mirrors::page(context)),
        View::Unknown => Err("page"),
    };
    page.map_or_else(|noun| (StatusCode::NOT_FOUND, not_found(noun)), |page| (StatusCode::OK, page))
}
