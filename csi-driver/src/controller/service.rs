//! Which claims are those of keyspaces and of S3 stores.

use std::collections::BTreeMap;

use holdfast_crds::Service;
use holdfast_crds::names::{LABEL_KEYSPACE, LABEL_S3_STORE, S3_PART};

use super::spec::DesiredVolume;

impl DesiredVolume {
    /// `namespace` and `labels` are those of its claim.
    pub fn assign_service(&mut self, namespace: &str, labels: &BTreeMap<String, String>) {
        if labels.contains_key(LABEL_KEYSPACE) {
            self.spec.service = Some(Service::Keyspace);
        } else if let Some(part) = s3_part(labels, namespace, &self.spec.cluster_ref.namespace) {
            self.spec.service = Some(Service::S3);
            self.annotations.insert(S3_PART.to_owned(), part);
        }
    }
}

/// A store writes the objects of all namespaces to every volume that is named as its part. So no other namespace may name one.
fn s3_part(labels: &BTreeMap<String, String>, namespace: &str, cluster_namespace: &str) -> Option<String> {
    let (store, part) = (labels.get(LABEL_S3_STORE)?, labels.get(S3_PART)?.parse::<u8>().ok()?);
    (namespace == cluster_namespace).then(|| format!("{store}/{part}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_claim_in_the_namespace_of_the_cluster_becomes_a_part_of_a_store() {
        let labels =
            [(LABEL_S3_STORE, "default"), (S3_PART, "4")].map(|(key, value)| (key.into(), value.into())).into();
        assert_eq!(s3_part(&labels, "storage", "storage").as_deref(), Some("default/4"));
        assert_eq!(s3_part(&labels, "shop", "storage"), None);
    }
}
