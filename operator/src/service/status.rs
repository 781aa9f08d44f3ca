//! The status of a service after a reconcile, and when the next one is due. Pure.

use std::time::Duration;

use holdfast_crds::names::condition;
use holdfast_reasons::{Obstacle, Reason};
use k8s_openapi::jiff::Timestamp;
use kube::runtime::controller::Action;

use super::change::StepError;
use super::plan::{Plan, Reconciled};
use crate::apply;
use crate::reconciler::{Outcome, RETRY_INTERVAL};

/// Servers report no changes, so they are asked again after a tenth of the time that was waited, and at least this.
const REQUEUE_MIN: Duration = Duration::from_millis(250);

pub fn again_soon<K: Reconciled>() -> Outcome<K> {
    Outcome::KeepStatus(Action::requeue(REQUEUE_MIN))
}

/// `resync`: the delay of an object that is ready.
pub fn outcome<K: Reconciled>(
    plan: Plan<'_, K>,
    result: Result<(), StepError>,
    now: Timestamp,
    resync: Duration,
) -> Result<Outcome<K>, kube::Error> {
    let Plan { owner, status, mut conditions, awaits_watch, .. } = plan;
    match result {
        Err(error) if error.is_outdated() => return Ok(again_soon()),
        Ok(()) if owner.is_deleted() => return Ok(Outcome::Release),
        Ok(()) => conditions.ready(Reason::Serving, "clients can use it"),
        Err(StepError::Obstacle(Obstacle { reason, message })) if owner.is_deleted() => {
            let message = format!("{message}: {}", reason.meaning_at(K::PLACE(condition::DELETION_BLOCKED)).action);
            conditions.set(condition::READY, false, reason, message.clone());
            conditions.set(condition::DELETION_BLOCKED, true, reason, message);
        }
        Err(StepError::Obstacle(obstacle)) => conditions.hindered(K::PLACE, obstacle),
        Err(StepError::Kubernetes(error)) => match apply::refusal(&error) {
            Some(refusal) if !owner.is_deleted() => {
                conditions.hindered(K::PLACE, K::obstacle(Reason::ObjectRefused, refusal))
            }
            _ => return Err(error),
        },
    }
    let status = owner.complete_status(status, &conditions, now);
    let delay = match condition::holding(K::conditions(&status), condition::RECONCILING) {
        _ if conditions.holds(condition::READY) => resync,
        Some(since) if !awaits_watch => {
            (now.duration_since(since.last_transition_time.0).unsigned_abs() / 10).clamp(REQUEUE_MIN, RETRY_INTERVAL)
        }
        _ => RETRY_INTERVAL,
    };
    Ok(Outcome::WriteStatus(status, Action::requeue(delay)))
}
