//! Creates objects for volumes that have none. An object can be lost, and the catalogue has all that is needed to
//! create it again.

use std::collections::BTreeSet;

use holdfast_crds::names::{ADOPTED, VOLUME_FINALIZER};
use holdfast_crds::{ClusterRef, Placement, Volume, VolumeSource, VolumeSpec};
use holdfast_wire_api::cluster_client::Client;
use holdfast_wire_api::v1;
use kube::api::{Api, PostParams};

use super::{plan, status};
use crate::apply;
use crate::cluster::storage;
use crate::context::Context;
use holdfast_crds::quantity;

/// Volumes that are created completely and whose object is not among `objects`.
pub fn missing<'a>(objects: &BTreeSet<String>, volumes: &'a [v1::Volume]) -> Vec<&'a v1::Volume> {
    volumes
        .iter()
        .filter(|volume| volume.state() == v1::VolumeState::Ready && !objects.contains(&volume.name))
        .collect()
}

/// The `suspects` that are still in the catalogue while their object is not among `objects`, which were read between
/// the two reads of the catalogue. An object exists before its volume is created and until after it is deleted, so the
/// remaining volumes really have no object. A volume that is created or deleted during these reads appears in only
/// some of them, and is left out.
fn lasting<'a>(suspects: &[&v1::Volume], objects: &BTreeSet<String>, volumes: &'a [v1::Volume]) -> Vec<&'a v1::Volume> {
    let suspected = |volume: &&v1::Volume| suspects.iter().any(|suspect| suspect.volume_id == volume.volume_id);
    missing(objects, volumes).into_iter().filter(suspected).collect()
}

/// The object of a volume, with a spec that matches the volume's current state.
fn object(cluster: &ClusterRef, volume: &v1::Volume) -> Volume {
    let spec = VolumeSpec {
        cluster_ref: cluster.clone(),
        size: quantity::exact(volume.size_bytes),
        replicas: i32::try_from(volume.replicas_wanted).ok(),
        logical_block_size: i32::try_from(volume.logical_block_bytes).ok(),
        placement: Placement::default(),
        qos: volume.limits.map(status::qos),
        source: Some(&volume.origin_snapshot_id)
            .filter(|id| !id.is_empty())
            .map(|id| VolumeSource { snapshot: Some(id.clone()), ..VolumeSource::default() }),
        encryption: volume.wrapped_key.parse().ok().as_ref().map(crate::keys::provider_of),
        service: plan::service_of(volume),
    };
    let mut object = Volume::new(&volume.name, spec);
    let mut annotations = std::collections::BTreeMap::from([(ADOPTED.to_owned(), volume.volume_id.clone())]);
    let kept = volume.labels.iter().filter(|(key, _)| key.starts_with("holdfast.dev/pv"));
    annotations.extend(kept.map(|(key, value)| (key.clone(), value.clone())));
    object.metadata.annotations = Some(annotations);
    // Set from the beginning, so that deleting the object deletes the volume.
    object.metadata.finalizers = Some(vec![VOLUME_FINALIZER.to_owned()]);
    object
}

/// Creates the missing objects. `suspects`: volumes in the catalogue for which an earlier read found no object.
///
/// # Errors
/// The API server refused a request.
pub async fn adopt(
    context: &Context,
    cluster: &ClusterRef,
    client: &Client,
    suspects: &[&v1::Volume],
) -> Result<(), kube::Error> {
    if suspects.is_empty() {
        return Ok(());
    }
    let api: Api<Volume> = Api::all(context.client.clone());
    let mut objects = BTreeSet::new();
    for suspect in suspects {
        objects.extend(api.get_metadata_opt(&suspect.name).await?.map(|_| suspect.name.clone()));
    }
    let now = match storage::catalogue(client).await {
        Ok(catalogue) => catalogue.volumes,
        Err(error) => {
            tracing::info!(%error, "cannot list volumes, creating missing objects with the next reconcile");
            return Ok(());
        }
    };
    for volume in lasting(suspects, &objects, &now) {
        match api.create(&PostParams::default(), &object(cluster, volume)).await {
            Ok(_) => tracing::info!(volume = volume.name, "created the missing object of a volume"),
            Err(error) if apply::is_conflict(&error) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::slice;

    use super::super::plan::tests::ready_volume;
    use super::*;

    #[test]
    fn only_complete_volumes_without_an_object_get_one() {
        let mut leaving = ready_volume("b");
        leaving.name = "leaving".into();
        leaving.state = v1::VolumeState::Deleting.into();
        let volumes = [ready_volume("a"), leaving];
        assert_eq!(missing(&BTreeSet::new(), &volumes), [&volumes[0]]);
        assert!(missing(&BTreeSet::from(["pvc-1".to_owned()]), &volumes).is_empty());
    }

    #[test]
    fn a_volume_created_or_deleted_during_the_check_gets_no_object() {
        let volume = &ready_volume("a");
        let none = BTreeSet::new();
        let named = BTreeSet::from([volume.name.clone()]);
        assert!(lasting(&[volume], &none, &[]).is_empty(), "it was deleted meanwhile");
        assert!(lasting(&[volume], &named, slice::from_ref(volume)).is_empty(), "it is new");
        assert!(lasting(&[volume], &none, &[ready_volume("b")]).is_empty(), "another one has its name now");
        assert_eq!(lasting(&[volume], &none, slice::from_ref(volume)), [volume]);
    }

    #[test]
    fn the_object_requests_the_current_state_and_names_its_volume() {
        let cluster = ClusterRef { namespace: "storage".into(), name: "main".into() };
        let object = object(&cluster, &ready_volume("a"));
        let desired = super::super::plan::desired(&object, 3).unwrap();
        assert_eq!((desired.size_bytes, desired.known_id.as_deref(), desired.adopted), (1 << 30, Some("a"), true));
    }
}
