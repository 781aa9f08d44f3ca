//! Deletion of a StorageCluster: what blocks it, and what is deleted with it.
//!
//! With `deletionPolicy: Retain`, claims, identifiers and the bootstrap record are kept, so that the same object has
//! its volumes again if it is created again. With `Delete` they are deleted, once no volumes exist. The object is
//! never removed while a volume of the cluster is attached, because that would stop the pods that use it.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_crds::names::{CSI_DRIVER, LABEL_CLUSTER, S3_CACHE, SHARES};
use holdfast_crds::{DeletionPolicy, Service, ServiceObject, StorageCluster, Volume};
use holdfast_reasons::Reason;
use holdfast_service_names::Kind;
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{ConfigMap, PersistentVolume, PersistentVolumeClaim, Pod, Secret};
use kube::ResourceExt as _;
use kube::api::{Api, DeleteParams, ListParams};
use kube::core::DynamicObject;

use super::build::LOCAL_DISK;
use super::error::ClusterError;
use super::layout::{GROUP_SNAPSHOT_API, Layout, MAIN_GROUP, SNAPSHOT_API, SNAPSHOT_CLASS};
use super::observed::RETAIN;
use super::safety::{self, NAMED_MAX};
use super::update::LEAVING_AGENT;
use super::{access, act, record, storage, workloads};
use crate::apply::{self, ignore_missing};
use crate::context::Context;
use crate::object::{Object, global_selector};

/// The finalizer of a deletion that is to leave the workloads running.
const ORPHAN: &str = "orphan";

/// What blocks the deletion, if anything: reason and message.
pub fn blocked(policy: DeletionPolicy, volumes: &[&Volume]) -> Option<(Reason, String)> {
    let list = |volumes: &[&Volume]| {
        let names: Vec<String> = volumes.iter().take(NAMED_MAX).map(|volume| volume.name_any()).collect();
        let more = volumes.len().saturating_sub(NAMED_MAX);
        if more > 0 { format!("{} and {more} more", names.join(", ")) } else { names.join(", ") }
    };
    let attached = |volume: &&&Volume| volume.status.as_ref().is_some_and(|status| status.attachment.is_some());
    let attached: Vec<&Volume> = volumes.iter().filter(attached).copied().collect();
    if !attached.is_empty() {
        let message = format!("pods use the volumes {}: delete these pods first", list(&attached));
        return Some((Reason::VolumesAttached, message));
    }
    if policy == DeletionPolicy::Delete && !volumes.is_empty() {
        let message = format!(
            "deletionPolicy is Delete, but volumes exist: {}; delete their claims and VolumeSnapshots first, or set \
             deletionPolicy to Retain",
            list(volumes)
        );
        return Some((Reason::VolumesExist, message));
    }
    None
}

/// Deletes what belongs to the StorageCluster, or returns what blocks the deletion.
///
/// # Errors
/// The API server refused a request.
pub async fn finish_deletion(
    context: &Context,
    cluster: &StorageCluster,
    layout: &Layout,
) -> Result<Option<(Reason, String)>, ClusterError> {
    // Read from the API server, not from a cache: a volume that the cache does not have yet would be lost.
    let without_record = |mut volume: Volume| {
        volume.metadata.managed_fields = None;
        volume
    };
    let volumes =
        apply::list_in_pages(&Api::all(context.client.clone()), &ListParams::default(), without_record).await?;
    let own = layout.cluster_ref();
    let ours: Vec<&Volume> = volumes.iter().filter(|volume| volume.spec.cluster_ref == own).collect();
    if let Some(blocked) = blocked(cluster.spec.deletion_policy, &ours) {
        return Ok(Some(blocked));
    }
    let services = services_on(context, &ours).await?;
    if !services.is_empty() {
        let named = services[..services.len().min(NAMED_MAX)].join(", ");
        let message =
            format!("clients may use {named}: delete these objects first; with deletionPolicy Retain their data stays");
        return Ok(Some((Reason::VolumesAttached, message)));
    }
    if cluster.spec.deletion_policy == DeletionPolicy::Delete
        && let Some(blocked) = without_objects(context, cluster, layout).await?
    {
        return Ok(Some(blocked));
    }
    let mut global = vec![
        ("rbac.authorization.k8s.io/v1", "ClusterRoleBinding", layout.global("csi-controller")),
        ("storage.k8s.io/v1", "CSIDriver", CSI_DRIVER.to_owned()),
        (SNAPSHOT_API, "VolumeSnapshotClass", SNAPSHOT_CLASS.to_owned()),
        (GROUP_SNAPSHOT_API, "VolumeGroupSnapshotClass", SNAPSHOT_CLASS.to_owned()),
    ];
    let groups = cluster.spec.node_groups.iter().map(|group| group.name.as_str());
    // The class stays with its PersistentVolumes, because the chart's policy keeps other claims from them only while it exists.
    let groups = groups.chain([MAIN_GROUP]).filter(|_| cluster.spec.deletion_policy == DeletionPolicy::Delete);
    global.extend(groups.map(|group| ("storage.k8s.io/v1", "StorageClass", layout.local_class(group))));
    for (api, kind, name) in global {
        let object = Object::global(layout, api, kind, &name, "");
        if apply::is_ours(context, &object, layout).await? {
            apply::delete(context, &object).await?;
        }
    }
    if !apply::has_finalizer(cluster, ORPHAN) {
        delete_workloads(context, layout).await?;
    }
    if cluster.spec.deletion_policy == DeletionPolicy::Delete {
        erase(context, layout).await?;
    }
    context.shared().running.remove(&own);
    Ok(None)
}

/// The Keyspaces and stores that have these volumes. Their volumes never count as attached.
async fn services_on(context: &Context, volumes: &[&Volume]) -> Result<Vec<String>, kube::Error> {
    let names: BTreeSet<String> =
        volumes.iter().filter(|it| it.spec.service.is_some()).map(|it| it.name_any()).collect();
    if names.is_empty() {
        return Ok(Vec::new());
    }
    let mut services = Vec::new();
    // Only kinds with volumes are listed: the right to a newer kind may not have been installed with an update.
    let has_volume = |service: &Service| volumes.iter().any(|volume| volume.spec.service == Some(*service));
    let kinds: Vec<_> =
        Kind::ALL.map(Service::from).into_iter().filter(has_volume).filter_map(Service::object).collect();
    for ServiceObject { resource, .. } in kinds {
        let title = |object: DynamicObject| {
            let status = &object.data["status"];
            names.get(status["volume"].as_str().or(status["volumes"][0].as_str())?)?;
            let namespace = object.namespace().map(|namespace| namespace + "/").unwrap_or_default();
            Some(format!("the {} {namespace}{}", resource.kind, object.name_any()))
        };
        let api = Api::all_with(context.client.clone(), &resource);
        let listed = apply::list_in_pages(&api, &ListParams::default(), title).await;
        // The definition of the kind may have been deleted first.
        ignore_missing(listed.map(|listed| services.extend(listed.into_iter().flatten())))?;
    }
    Ok(services)
}

/// Deletes the pods of the cluster, and what they need. Movers belong to their BackupStores.
async fn delete_workloads(context: &Context, layout: &Layout) -> Result<(), kube::Error> {
    let object = |api, kind, name: &str| Object::namespaced(layout, None, api, kind, name, "");
    let sets: Api<StatefulSet> = Api::namespaced(context.client.clone(), &layout.namespace);
    let sets = sets.list_metadata(&ours(layout)).await?;
    let mut objects: Vec<_> = sets.iter().map(|set| object("apps/v1", "StatefulSet", &set.name_any())).collect();
    let pods: Api<Pod> = Api::namespaced(context.client.clone(), &layout.namespace);
    let detached = format!("{LABEL_CLUSTER}={},app.kubernetes.io/component={LEAVING_AGENT}", layout.name);
    let detached = pods.list_metadata(&ListParams::default().labels(&detached)).await?;
    objects.extend(detached.iter().map(|pod| object("v1", "Pod", &pod.name_any())));
    objects.extend(
        ["keeper", "agent", "csi-node", S3_CACHE].map(|part| object("apps/v1", "DaemonSet", &layout.part(part))),
    );
    objects.push(object("apps/v1", "Deployment", &layout.part("csi-controller")));
    for pool in Kind::ALL.map(Kind::pool) {
        objects.extend([
            object("apps/v1", "Deployment", &layout.part(pool)),
            object("v1", "ServiceAccount", &layout.part(pool)),
            object("v1", "Secret", &layout.pool_tls(pool)),
            object("policy/v1", "PodDisruptionBudget", &layout.part(pool)),
        ]);
    }
    objects.extend(
        ["nodes", "agent", "csi-node", "csi-controller"].map(|part| object("v1", "ServiceAccount", &layout.part(part))),
    );
    objects.extend([
        object("rbac.authorization.k8s.io/v1", "RoleBinding", &layout.part("csi-controller")),
        object("policy/v1", "PodDisruptionBudget", &layout.nodes_service()),
        object("v1", "Service", &layout.nodes_service()),
        object("v1", "Service", &layout.part(SHARES)),
        object("v1", "ConfigMap", &layout.trust()),
        object("v1", "Secret", &layout.csi_controller_tls()),
        object("v1", "ResourceQuota", &layout.part("critical-pods")),
    ]);
    for object in objects {
        if apply::is_ours(context, &object, layout).await? {
            apply::delete(context, &object).await?;
        }
    }
    Ok(())
}

/// Whether volumes without a Volume object block the deletion.
async fn without_objects(
    context: &Context,
    cluster: &StorageCluster,
    layout: &Layout,
) -> Result<Option<(Reason, String)>, ClusterError> {
    let claims: Api<PersistentVolumeClaim> = Api::namespaced(context.client.clone(), &layout.namespace);
    let claims = claims.list(&ours(layout)).await?.items;
    // The deletion of the claims has begun, so the storage cluster does not answer any more.
    let begun = !claims.is_empty() && claims.iter().all(|claim| claim.metadata.deletion_timestamp.is_some());
    if begun || record::read(context, layout).await?.is_none() {
        return Ok(None);
    }
    let client = match context.running(&layout.cluster_ref()) {
        Some(running) => running.client,
        None => {
            let days = u32::try_from(cluster.spec.security.certificate_days).unwrap_or(1).max(1);
            access::open(context, layout, vec![layout.api_of_all()], days).await?.client
        }
    };
    Ok(safety::may_erase(&storage::catalogue(&client).await).err())
}

fn ours(layout: &Layout) -> ListParams {
    ListParams::default().labels(&format!("{LABEL_CLUSTER}={}", layout.name))
}

/// Deletes the claims before the Secret with the identifiers, because a disk may be in use for as long as its
/// identifier exists.
async fn erase(context: &Context, layout: &Layout) -> Result<(), kube::Error> {
    let namespace = &layout.namespace;
    let marked = workloads::persistent_volumes(context, layout, &BTreeMap::new()).await?;
    for (name, disk) in workloads::disks(layout, &marked) {
        if let Some(kept) = disk.kept.filter(|kept| kept.policy != RETAIN) {
            act::return_disk(context, &name, &kept.policy).await?;
        }
    }
    let claims: Api<PersistentVolumeClaim> = Api::namespaced(context.client.clone(), namespace);
    claims.delete_collection(&DeleteParams::default(), &ours(layout)).await?;
    // Only the PersistentVolumes are deleted. The data on disks of Kubernetes nodes is left to their administrator.
    let disks = format!("{},app.kubernetes.io/component={LOCAL_DISK}", global_selector(layout));
    let disks = ListParams::default().labels(&disks);
    let volumes: Api<PersistentVolume> = Api::all(context.client.clone());
    volumes.delete_collection(&DeleteParams::default(), &disks).await?;
    for name in [layout.nodes_tls(), layout.authority()] {
        let secrets: Api<Secret> = Api::namespaced(context.client.clone(), namespace);
        ignore_missing(secrets.delete(&name, &DeleteParams::default()).await.map(|_| ()))?;
    }
    let configs: Api<ConfigMap> = Api::namespaced(context.client.clone(), namespace);
    ignore_missing(configs.delete(&layout.bootstrap_record(), &DeleteParams::default()).await.map(|_| ()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::build::tests::settings;
    use crate::cluster::subscription;
    use crate::volume::plan::tests::object;

    #[test]
    fn attached_volumes_block_deletion_and_data_blocks_erasure() {
        let idle = object("");
        let used = object("status: {attachment: {node: worker-1, epoch: 1}}");
        assert_eq!(blocked(DeletionPolicy::Retain, &[&idle]), None);
        assert_eq!(blocked(DeletionPolicy::Delete, &[]), None);
        assert_eq!(blocked(DeletionPolicy::Retain, &[&idle, &used]).unwrap().0, Reason::VolumesAttached);
        let (reason, message) = blocked(DeletionPolicy::Delete, &[&idle; 7]).unwrap();
        assert_eq!(reason, Reason::VolumesExist);
        assert!(message.contains("and 2 more"), "{message}");
    }

    #[tokio::test]
    async fn the_volume_of_a_keyspace_is_in_use_until_its_object_is_deleted() {
        let api = holdfast_testkit_kubernetes::api_server::ApiServer::default();
        let context = Context::new(api.client(), settings(), subscription::channel().0);
        let mut volume = object("");
        volume.spec.service = Some(Service::Keyspace);
        let keyspace = serde_json::json!({ "spec": { "size": "1Mi" }, "status": { "volume": volume.name_any() } });
        api.apply("keyspaces", "shop/config", keyspace);
        assert_eq!(services_on(&context, &[&volume]).await.unwrap(), ["the Keyspace shop/config"]);
        api.delete("keyspaces", "shop/config");
        assert!(services_on(&context, &[&volume]).await.unwrap().is_empty());
    }
}
