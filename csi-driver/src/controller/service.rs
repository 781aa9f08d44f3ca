//! Which claims are those of keyspaces and of S3 stores.

use std::collections::BTreeMap;

use holdfast_crds::Service;
use holdfast_service_names::Kind;

use super::spec::DesiredVolume;

/// The annotation with which a Volume is a part of its service.
type PartAnnotation = (String, String);

impl DesiredVolume {
    /// `namespace` and `labels` are those of its claim.
    pub fn assign_service(&mut self, namespace: &str, labels: &BTreeMap<String, String>) {
        if let Some((service, part)) = service_of(labels, namespace == self.spec.cluster_ref.namespace) {
            self.spec.service = Some(service);
            self.annotations.extend(part);
        }
    }
}

fn service_of(labels: &BTreeMap<String, String>, is_beside_cluster: bool) -> Option<(Service, Option<PartAnnotation>)> {
    Kind::ALL.map(Service::from).into_iter().find_map(|service| {
        let object = service.object()?;
        let name = labels.get(object.label)?;
        let Some(part_label) = object.part_label else { return Some((service, None)) };
        // A service writes the data of all namespaces to every volume that is named as its part. So only the namespace of the
        // StorageCluster may name one.
        let number: u8 = labels.get(part_label).filter(|_| is_beside_cluster)?.parse().ok()?;
        Some((service, Some((part_label.to_owned(), format!("{name}/{number}")))))
    })
}

#[cfg(test)]
mod tests {
    use holdfast_crds::names::{LABEL_S3_STORE, S3_PART};

    use super::*;

    #[test]
    fn only_a_claim_in_the_namespace_of_the_cluster_becomes_a_part_of_a_store() {
        let labels =
            [(LABEL_S3_STORE, "default"), (S3_PART, "4")].map(|(key, value)| (key.into(), value.into())).into();
        assert_eq!(service_of(&labels, true), Some((Service::S3, Some((S3_PART.into(), "default/4".into())))));
        assert_eq!(service_of(&labels, false), None);
    }
}
