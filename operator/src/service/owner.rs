//! [`Owner`]: an object for which the operator creates claims, Services or Secrets, and how its reconcile ends.

use std::time::Duration;

use holdfast_crds::names::condition;
use holdfast_reasons::{Place, Reason};
use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use k8s_openapi::jiff::SignedDuration;
use kube::api::{Api, DeleteParams, ListParams};
use kube::runtime::controller::Action;
use kube::{Resource, ResourceExt as _};
use serde_json::json;

use crate::apply;
use crate::conditions::{Conditions, Obstacle};
use crate::context::Context;
use crate::kind::Kind;
use crate::object::Object;
use crate::reconciler::{Outcome, RETRY_INTERVAL};

pub const CONCURRENT_RECONCILES_MAX: u16 = 16;
/// Short, because a client is waiting.
pub const REQUEUE_WHILE_CHANGING: Duration = Duration::from_millis(250);
const CHANGE_DURATION_MAX: SignedDuration = SignedDuration::from_secs(30);

/// Why a reconcile has ended early.
pub enum Stop {
    Obstacle(Obstacle),
    Kubernetes(kube::Error),
}

pub trait Owner: Kind {
    /// What is created for it has this label, with its name.
    const LABEL: &'static str;
    const PLACE: fn(&'static str) -> Place;

    fn remedy(reason: Reason) -> &'static str {
        reason.meaning_at(Self::PLACE(condition::STALLED)).action
    }

    /// `cause`, and the remedy of the reason.
    fn obstacle(reason: Reason, cause: impl std::fmt::Display) -> Obstacle {
        Obstacle::new(reason, format!("{cause}: {}", Self::remedy(reason)))
    }

    /// The metadata of an object that ends with this one.
    fn owned(&self, kind: &str, namespace: &str, name: &str) -> Object {
        let metadata = json!({
            "name": name,
            "namespace": namespace,
            "labels": { "app.kubernetes.io/managed-by": "holdfast-operator", Self::LABEL: self.name_any() },
            "ownerReferences": [reference_to(self)],
        });
        Object(json!({ "apiVersion": "v1", "kind": kind, "metadata": metadata }))
    }

    /// Checks that an object with a name that this one needs belongs to it.
    fn check_label<K: Resource<DynamicType = ()>>(&self, object: &K) -> Result<(), Obstacle> {
        if object.labels().get(Self::LABEL) == self.meta().name.as_ref() {
            return Ok(());
        }
        let (kind, name, own_kind) = (K::kind(&()), object.name_any(), Self::kind(&()));
        Err(Self::obstacle(Reason::NameTaken, format_args!("the {kind} {name} does not belong to this {own_kind}")))
    }

    /// Selects what was created for it.
    fn selection(&self) -> ListParams {
        ListParams::default().labels(&format!("{}={}", Self::LABEL, self.name_any()))
    }

    /// Makes `desired` the `listed` Secrets of its status, and deletes those that leave the list and belong to it.
    async fn replace_secrets(
        &self,
        secrets: &Api<Secret>,
        listed: &mut Vec<String>,
        desired: Vec<String>,
    ) -> Result<(), kube::Error> {
        for former in listed.iter().filter(|former| !desired.contains(former)) {
            if secrets.get_opt(former).await?.is_some_and(|secret| self.check_label(&secret).is_ok()) {
                apply::ignore_missing(secrets.delete(former, &DeleteParams::default()).await.map(drop))?;
            }
        }
        *listed = desired;
        Ok(())
    }

    /// The status after a reconcile with this result, and when the next one is due.
    fn conclude(
        &self,
        context: &Context,
        result: Result<(), Stop>,
        status: Self::Status,
        mut conditions: Conditions,
    ) -> Result<Outcome<Self>, kube::Error> {
        match result {
            Ok(()) => conditions.ready(Reason::Serving, "clients can use it"),
            Err(Stop::Obstacle(obstacle)) => conditions.hindered(Self::PLACE, obstacle),
            Err(Stop::Kubernetes(error)) => {
                conditions
                    .hindered(Self::PLACE, Self::obstacle(Reason::ObjectRefused, apply::refusal(&error).ok_or(error)?));
            }
        }
        let status = self.complete_status(status, &conditions, context.now());
        let delay = match condition::holding(Self::conditions(&status), condition::RECONCILING) {
            _ if conditions.holds(condition::READY) => context.settings.resync(),
            Some(since) if context.now().duration_since(since.last_transition_time.0) < CHANGE_DURATION_MAX => {
                REQUEUE_WHILE_CHANGING
            }
            _ => RETRY_INTERVAL,
        };
        Ok(Outcome::WriteStatus(status, Action::requeue(delay)))
    }

    /// The same for a deleted object that has a finalizer.
    fn conclude_deletion(&self, context: &Context, result: Result<(), Stop>) -> Result<Outcome<Self>, kube::Error> {
        let Obstacle { reason, message } = match result {
            Ok(()) => return Ok(Outcome::Release),
            Err(Stop::Kubernetes(error)) => return Err(error),
            Err(Stop::Obstacle(obstacle)) => obstacle,
        };
        let message = format!("{message}: {}", reason.meaning_at(Self::PLACE(condition::DELETION_BLOCKED)).action);
        let mut conditions = Conditions::default();
        conditions.set(condition::READY, false, reason, message.clone());
        conditions.set(condition::DELETION_BLOCKED, true, reason, message);
        let status = self.complete_status(self.last_status(), &conditions, context.now());
        Ok(Outcome::WriteStatus(status, Action::requeue(RETRY_INTERVAL)))
    }
}

pub fn reference_to(object: &impl Resource<DynamicType = ()>) -> OwnerReference {
    object.owner_ref(&()).expect("an object of the API server has a name and an identifier")
}

/// The names that resolve to a Service, the shortest first.
pub fn host_names(namespace: &str, service: &str, cluster_domain: &str) -> [String; 4] {
    let whole = format!("{service}.{namespace}.svc");
    [service.to_owned(), format!("{service}.{namespace}"), whole.clone(), format!("{whole}.{cluster_domain}")]
}

/// The domain of Services.
pub fn cluster_domain() -> String {
    domain_in(&std::fs::read_to_string("/etc/resolv.conf").unwrap_or_default()).to_owned()
}

/// From the search list that the kubelet gives a pod.
fn domain_in(resolv_conf: &str) -> &str {
    let domains = resolv_conf.lines().filter_map(|line| line.strip_prefix("search")).flat_map(str::split_whitespace);
    // A namespace may be named `svc` too, and its entry comes first.
    domains
        .filter_map(|domain| domain.strip_prefix("svc."))
        .next_back()
        .unwrap_or("cluster.local")
        .trim_end_matches('.')
}

impl From<Obstacle> for Stop {
    fn from(obstacle: Obstacle) -> Stop {
        Stop::Obstacle(obstacle)
    }
}

impl From<kube::Error> for Stop {
    fn from(error: kube::Error) -> Stop {
        Stop::Kubernetes(error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cluster_domain_is_that_of_the_search_list() {
        assert_eq!(domain_in("search a.svc.k8s.test svc.k8s.test k8s.test\nnameserver 10.0.0.10\n"), "k8s.test");
        assert_eq!(domain_in("search svc.svc.k8s.test svc.k8s.test. k8s.test\n"), "k8s.test");
        assert_eq!(domain_in(""), "cluster.local");
    }
}
