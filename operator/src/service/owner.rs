//! [`Owner`]: an object for which the operator creates claims, Services or Secrets.

use holdfast_crds::names::condition;
use holdfast_reasons::{Obstacle, Place, Reason};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kube::api::ListParams;
use kube::{Resource, ResourceExt as _};
use serde_json::json;

use crate::kind::Kind;
use crate::object::Object;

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

    fn is_deleted(&self) -> bool {
        self.meta().deletion_timestamp.is_some()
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
