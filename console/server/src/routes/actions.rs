//! The steps of an action: its form, its review, and its start.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::Path;
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Redirect, Response};
use tokio::time::timeout;

use super::views::{READING_WITHIN, not_found};
use super::{Visit, read_form};
use crate::action::{Action, Kind, Refusal};
use crate::console::{Detail, PLATFORM_WITHIN};
use crate::forms::{self, Form, Subject};
use crate::html::layout;
use crate::query::Query;

/// An action that has not ended by then is shown as running. The command line searches a leader for ten seconds.
const RESULT_WITHIN: Duration = Duration::from_secs(15);
/// The same for actions that copy data.
const COPY_RESULT_WITHIN: Duration = Duration::from_secs(2);

/// An action that the viewer may request.
struct Request {
    visit: Visit,
    kind: Kind,
    subject: Subject,
    detail: Option<Arc<Detail>>,
    values: Query,
}

pub async fn open(visit: Visit, Path(kind): Path<String>) -> Result<Response, Response> {
    let request = Request::new(visit, &kind, Query::default()).await?;
    if request.with_form(|form| form.fields().is_empty()) {
        let (action, command) = request.review().await?;
        return Ok(request.review_page(&action, &command, None));
    }
    Ok(request.form_page(None))
}

pub async fn submit(visit: Visit, Path(kind): Path<String>, body: Body) -> Result<Response, Response> {
    let request = Request::new(visit, &kind, read_form(body).await?).await?;
    if request.values.get("step") == "edit" {
        return Ok(request.form_page(None));
    }
    let (action, command) = request.review().await?;
    if request.values.get("step") != "run" {
        return Ok(request.review_page(&action, &command, None));
    }
    let (confirmation, title) = request.with_form(|form| (form.confirmation(&action), form.title()));
    if confirmation.is_some_and(|name| name != request.values.get("confirm")) {
        let refusal = Refusal::of_field("confirm", "this is not the name, so nothing was changed");
        return Err(request.review_page(&action, &command, Some(&refusal)));
    }
    request.run(action, title).await
}

impl Request {
    async fn new(visit: Visit, slug: &str, values: Query) -> Result<Request, Response> {
        visit.begin_viewing(READING_WITHIN).await;
        let Visit { console, viewer, query, .. } = &visit;
        let found = Kind::all().find(|kind| kind.slug() == slug).and_then(|kind| {
            Some((kind, Subject::find(kind, query, &console.state.borrow(), &console.inventory.borrow(), viewer)?))
        });
        let (kind, subject) = found.ok_or_else(|| visit.respond(StatusCode::NOT_FOUND, &not_found("object")))?;
        if !visit.permits(kind, &subject).await {
            let text = match subject.offers(kind, console.platform.is_kubernetes()) {
                true => {
                    "you lack the right to this action; the guide of the console names the right that each one needs"
                }
                false => "this action is not possible for this volume",
            };
            return Err(visit.respond(StatusCode::FORBIDDEN, &layout::message("Not allowed", text)));
        }
        let detail = match &subject {
            Subject::Volume { volume, claim } => Some(console.detail(viewer, &volume.id, claim.as_ref()).await),
            _ => None,
        };
        Ok(Request { visit, kind, subject, detail, values })
    }

    /// Returns the action with its command, or the form with what is wrong.
    async fn review(&self) -> Result<(Action, String), Response> {
        let reviewed = async {
            // The checks below, and the name in the command, rely on the state.
            if self.visit.is_in_doubt() {
                return Err(Refusal::new("the present state of the cluster is not known; the overview says why"));
            }
            let action = self.with_form(|form| form.action())?;
            let command =
                timeout(PLATFORM_WITHIN, self.visit.console.platform.review(&self.visit.viewer, &action)).await;
            Ok((action, command.map_err(|_| Refusal::new("the API did not answer within ten seconds"))??))
        };
        reviewed.await.map_err(|refusal| self.form_page(Some(&refusal)))
    }

    async fn run(&self, action: Action, title: String) -> Result<Response, Response> {
        let refused = |refusal: Refusal| self.form_page(Some(&refusal));
        let (number, result) = self.visit.console.start(self.visit.viewer.clone(), action, title).map_err(refused)?;
        let within = if matches!(self.kind, Kind::BackUp | Kind::Restore) { COPY_RESULT_WITHIN } else { RESULT_WITHIN };
        if let Ok(Ok(Err(refusal))) = timeout(within, result).await {
            // The viewer sees the refusal now, so the overview does not have to report it.
            self.visit.console.state.send_modify(|state| state.jobs.retain(|job| job.number != number));
            return Err(refused(refusal));
        }
        let path = match self.kind {
            Kind::Delete => "/volumes".to_owned(),
            _ => self.subject.address(),
        };
        Ok(Redirect::to(&Query::default().with("job", &number.to_string()).address(&path)).into_response())
    }

    fn form_page(&self, refusal: Option<&Refusal>) -> Response {
        self.visit.respond(status(refusal), &self.with_form(|form| forms::form(form, refusal)))
    }

    fn review_page(&self, action: &Action, command: &str, refusal: Option<&Refusal>) -> Response {
        self.visit.respond(status(refusal), &self.with_form(|form| forms::review(form, action, command, refusal)))
    }

    fn with_form<T>(&self, work: impl FnOnce(&Form<'_>) -> T) -> T {
        let Request { visit: Visit { console, viewer, query, .. }, kind, subject, detail, values } = self;
        let (state, inventory) = (&*console.state.borrow(), &*console.inventory.borrow());
        let (detail, is_kubernetes) = (detail.as_deref(), console.platform.is_kubernetes());
        work(&Form { kind: *kind, subject, detail, query, values, state, inventory, viewer, is_kubernetes })
    }
}

fn status(refusal: Option<&Refusal>) -> StatusCode {
    refusal.map_or(StatusCode::OK, |_| StatusCode::UNPROCESSABLE_ENTITY)
}
