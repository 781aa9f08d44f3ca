//! Which claims are those of keyspaces and of stores.

use std::collections::BTreeMap;

use holdfast_crds::Service;
use holdfast_service_names::Kind;

use super::spec::DesiredVolume;

/// The annotation with which a Volume is a part of its service.
type PartAnnotation = (String, String);

impl DesiredVolume {
    /// `namespace` and `labels` are those of its claim.
    pub fn assign_service(&mut self, namespace: &str, labels: &BTreeMap<String, String>) {
        if let Some((service, part)) = service_of(labels, namespace, &self.spec.cluster_ref.namespace) {
            self.spec.service = Some(service);
            self.annotations.extend(part);
        }
    }
}

fn service_of(
    labels: &BTreeMap<String, String>,
    namespace: &str,
    cluster_namespace: &str,
) -> Option<(Service, Option<PartAnnotation>)> {
    Kind::ALL.map(Service::from).into_iter().find_map(|service| {
        let object = service.object()?;
        let name = labels.get(object.label)?;
        let Some(part_label) = object.part_label else { return Some((service, None)) };
        // A service writes its data to every volume that is named as its part. So only the namespace of its claims may name one.
        let may_name_part = object.is_namespaced || namespace == cluster_namespace;
        let number: u8 = labels.get(part_label).filter(|_| may_name_part)?.parse().ok()?;
        Some((service, Some((part_label.to_owned(), format!("{}/{number}", object.service_name(namespace, name))))))
    })
}

#[cfg(test)]
mod tests {
    use holdfast_crds::names::{LABEL_S3_STORE, LABEL_TABLE_STORE, S3_PART, TABLE_PART};

    use super::*;

    #[test]
    fn only_a_claim_in_the_namespace_of_the_cluster_becomes_a_part_of_a_store() {
        let labels =
            [(LABEL_S3_STORE, "default"), (S3_PART, "4")].map(|(key, value)| (key.into(), value.into())).into();
        assert_eq!(
            service_of(&labels, "storage", "storage"),
            Some((Service::S3, Some((S3_PART.into(), "default/4".into()))))
        );
        assert_eq!(service_of(&labels, "shop", "storage"), None);
    }

    #[test]
    fn a_claim_becomes_a_part_only_of_a_table_store_of_its_own_namespace() {
        let part_of = |store: &str, namespace| {
            let labels = [(LABEL_TABLE_STORE.into(), store.into()), (TABLE_PART.into(), "1".into())].into();
            let (_, annotation) = service_of(&labels, namespace, "storage")?;
            annotation.map(|(_, part)| part)
        };
        assert_eq!(part_of("app", "shop").unwrap(), "app.shop/1");
        assert_eq!(part_of("app.shop", "other").unwrap(), "app.shop.other/1");
    }
}
