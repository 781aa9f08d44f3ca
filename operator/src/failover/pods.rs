//! What a pod on a silent Kubernetes node needs before it may be deleted. Pure: from the objects of the API to the
//! terms of the [plan](super::plan).

use std::collections::BTreeMap;

use holdfast_crds::names::{CSI_DRIVER, FAILOVER};
use holdfast_crds::pods::{claim_of, has_ended};
use k8s_openapi::api::core::v1::{ObjectReference, PersistentVolume, Pod, PodSpec, Volume};
use kube::{Resource as _, ResourceExt as _};

/// Sources of volumes whose writes stay on the Kubernetes node.
const LOCAL: [&str; 8] =
    ["configMap", "downwardAPI", "emptyDir", "gitRepo", "hostPath", "image", "projected", "secret"];
/// Sources of volumes that several Kubernetes nodes can use at the same time.
const NETWORK: [&str; 6] = ["azureFile", "cephfs", "csi", "glusterfs", "nfs", "quobyte"];
/// Access modes with which several Kubernetes nodes can use a volume.
const SHARED: [&str; 2] = ["ReadWriteMany", "ReadOnlyMany"];
/// Annotation of a static pod's copy in the API.
const STATIC: &str = "kubernetes.io/config.mirror";
/// The default of Kubernetes.
const GRACE_SECONDS: u32 = 30;

/// The PersistentVolumes of claims, by namespace and name of the claim.
pub type Claims = BTreeMap<(String, String), PersistentVolume>;

/// A pod on the silent node.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct PodOnNode {
    pub reference: ObjectReference,
    /// Its Holdfast volumes, by the handle of their PersistentVolumes.
    pub volumes: Vec<String>,
    /// Why the pod must stay.
    pub obstacle: Option<String>,
    /// The time that its containers get to end.
    pub grace_seconds: u32,
}

impl PodOnNode {
    pub fn name(&self) -> String {
        let part = |text: &Option<String>| text.clone().unwrap_or_default();
        format!("{}/{}", part(&self.reference.namespace), part(&self.reference.name))
    }
}

/// `None`: the pod has ended.
pub fn on_node(pod: &Pod, claims: &Claims) -> Option<PodOnNode> {
    let spec = pod.spec.as_ref().filter(|_| !has_ended(pod))?;
    let (mut volumes, mut foreign) = (Vec::new(), None);
    for volume in spec.volumes.iter().flatten() {
        let claim = claim_of(pod, volume);
        let disk = claim.clone().and_then(|claim| claims.get(&(pod.namespace().unwrap_or_default(), claim)));
        let other = match (claim, disk) {
            (Some(_), Some(disk)) if ours(disk).is_some() => {
                volumes.extend(ours(disk));
                None
            }
            (Some(claim), Some(disk)) => (!is_shared(disk) || is_written(spec, volume))
                .then(|| format!("the claim {claim} of {}", provider(disk))),
            // A claim without a PersistentVolume is not in use.
            (Some(_), None) => None,
            (None, _) => source(volume)
                .filter(|kind| !NETWORK.contains(&kind.as_str()) || is_written(spec, volume))
                .map(|kind| format!("the volume {} of the kind {kind}", volume.name)),
        };
        foreign = foreign.or(other);
    }
    let grace_seconds = spec.termination_grace_period_seconds.and_then(|seconds| seconds.try_into().ok());
    let grace_seconds = grace_seconds.unwrap_or(GRACE_SECONDS);
    Some(PodOnNode { reference: pod.object_ref(&()), volumes, obstacle: obstacle(pod, foreign), grace_seconds })
}

/// `foreign`: a volume of the pod that Holdfast cannot fence.
fn obstacle(pod: &Pod, foreign: Option<String>) -> Option<String> {
    let of_daemon = pod.owner_references().iter().any(|owner| owner.kind == "DaemonSet");
    if of_daemon || pod.annotations().contains_key(STATIC) {
        return Some("it belongs to this node, and cannot start on another one".to_owned());
    }
    match pod.annotations().get(FAILOVER).map(|value| value.trim().to_lowercase()).as_deref() {
        Some("allow") => None,
        Some("forbid") => Some(format!("its annotation {FAILOVER} forbids it")),
        Some(other) => Some(format!("its annotation {FAILOVER} is {other:?}, which is neither allow nor forbid")),
        None => foreign.map(|volume| {
            format!(
                "it also uses {volume}, which Holdfast cannot fence (the annotation {FAILOVER}: allow accepts a second \
                 writer there)"
            )
        }),
    }
}

/// Whether a container can write to the volume.
fn is_written(spec: &PodSpec, volume: &Volume) -> bool {
    let fields = serde_json::to_value(volume).unwrap_or_default();
    if fields.as_object().is_some_and(|sources| sources.values().any(|source| source["readOnly"] == true)) {
        return false;
    }
    spec.containers.iter().chain(spec.init_containers.iter().flatten()).any(|container| {
        let mut mounts = container.volume_mounts.iter().flatten();
        mounts.any(|mount| mount.name == volume.name && mount.read_only != Some(true))
            || container.volume_devices.iter().flatten().any(|device| device.name == volume.name)
    })
}

/// The handle of the PersistentVolume, if it is a Holdfast volume.
pub fn ours(disk: &PersistentVolume) -> Option<String> {
    let source = disk.spec.as_ref()?.csi.as_ref()?;
    (source.driver == CSI_DRIVER).then(|| source.volume_handle.clone())
}

/// Whether several Kubernetes nodes can use the volume at the same time.
fn is_shared(disk: &PersistentVolume) -> bool {
    let mut modes = disk.spec.iter().flat_map(|spec| spec.access_modes.iter().flatten());
    modes.any(|mode| SHARED.contains(&mode.as_str()))
}

fn provider(disk: &PersistentVolume) -> String {
    let csi = disk.spec.as_ref().and_then(|spec| spec.csi.as_ref());
    csi.map_or_else(|| "another storage system".to_owned(), |csi| format!("the driver {}", csi.driver))
}

/// The kind of the volume, if its data is outside of the Kubernetes node.
fn source(volume: &Volume) -> Option<String> {
    let fields = serde_json::to_value(volume).ok()?;
    let mut kinds = fields.as_object()?.keys().filter(|key| *key != "name");
    kinds.find(|kind| !LOCAL.contains(&kind.as_str())).cloned()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn disk(driver: &str, mode: &str) -> PersistentVolume {
        let spec = json!({"accessModes": [mode], "csi": {"driver": driver, "volumeHandle": "pvc-1"}});
        serde_json::from_value(json!({"metadata": {"name": "pv"}, "spec": spec})).unwrap()
    }

    fn claims() -> Claims {
        let claim = |name: &str| ("work".to_owned(), name.to_owned());
        let local = json!({"spec": {"accessModes": ["ReadWriteOnce"], "local": {"path": "/disk"}}});
        [
            (claim("data"), disk(CSI_DRIVER, "ReadWriteOnce")),
            (claim("db-0-scratch"), disk(CSI_DRIVER, "ReadWriteOncePod")),
            (claim("other"), disk("disks.example", "ReadWriteOnce")),
            (claim("shared"), disk("files.example", "ReadWriteMany")),
            (claim("local"), serde_json::from_value(local).unwrap()),
        ]
        .into()
    }

    fn volumes_and_obstacle(more: Value, volumes: Value) -> Option<(Vec<String>, Option<String>)> {
        let mut pod =
            json!({"metadata": {"name": "db-0", "namespace": "work", "uid": "7"}, "status": {"phase": "Running"}});
        let mount =
            |volume: &Value| json!({"name": volume["name"], "mountPath": "/", "readOnly": volume["name"] == "read"});
        let mounts: Vec<Value> = volumes.as_array().unwrap().iter().map(mount).collect();
        pod["spec"] = json!({"containers": [{"name": "main", "volumeMounts": mounts}], "volumes": volumes});
        for (key, value) in more.as_object().unwrap() {
            pod["metadata"][key] = value.clone();
        }
        let pod_on_node = on_node(&serde_json::from_value(pod).unwrap(), &claims())?;
        assert_eq!((pod_on_node.name().as_str(), pod_on_node.reference.uid.as_deref()), ("work/db-0", Some("7")));
        Some((pod_on_node.volumes, pod_on_node.obstacle))
    }

    fn claim(name: &str) -> Value {
        json!({"name": name, "persistentVolumeClaim": {"claimName": name}})
    }

    #[test]
    fn volumes_that_the_node_could_still_write_are_obstacles() {
        let ours = || vec!["pvc-1".to_owned()];
        let of = |volume: Value| volumes_and_obstacle(json!({}), json!([claim("data"), volume])).unwrap();
        for harmless in [
            json!({"name": "read", "persistentVolumeClaim": {"claimName": "shared"}}),
            json!({"name": "files", "nfs": {"server": "files", "path": "/", "readOnly": true}}),
            claim("unbound"),
            json!({"name": "tmp", "emptyDir": {}}),
            json!({"name": "token", "projected": {"sources": []}}),
        ] {
            assert_eq!(of(harmless.clone()), (ours(), None), "{harmless}");
        }
        let iscsi = json!({"name": "lun", "iscsi": {"targetPortal": "10.0.0.1", "iqn": "iqn", "lun": 0}});
        for (volume, named) in [
            (claim("other"), "the claim other of the driver disks.example"),
            (claim("shared"), "the claim shared of the driver files.example"),
            (claim("local"), "the claim local of another storage system"),
            (iscsi, "the volume lun of the kind iscsi"),
            (json!({"name": "files", "nfs": {"server": "files", "path": "/"}}), "the volume files of the kind nfs"),
        ] {
            let (volumes, obstacle) = of(volume);
            assert_eq!(volumes, ours());
            assert!(obstacle.as_ref().is_some_and(|obstacle| obstacle.contains(named)), "{named}: {obstacle:?}");
        }
    }

    #[test]
    fn the_owner_of_a_pod_can_allow_or_forbid_the_move() {
        let stays = |value: &str, volume: &str| {
            let annotated = json!({"annotations": {FAILOVER: value}});
            volumes_and_obstacle(annotated, json!([claim(volume)])).unwrap().1.is_some()
        };
        assert!(!stays("Allow", "shared"));
        assert!(stays("forbid", "data") && stays("false", "data"));
    }

    #[test]
    fn the_claim_of_an_ephemeral_volume_is_found_by_its_name() {
        let scratch = json!([{"name": "scratch", "ephemeral": {}}]);
        assert_eq!(volumes_and_obstacle(json!({}), scratch).unwrap().0, ["pvc-1"]);
    }

    #[test]
    fn pods_that_belong_to_the_node_keep_their_volumes() {
        let owner =
            json!({"ownerReferences": [{"apiVersion": "apps/v1", "kind": "DaemonSet", "name": "d", "uid": "1"}]});
        for metadata in [owner, json!({"annotations": {STATIC: "x"}})] {
            let (volumes, obstacle) = volumes_and_obstacle(metadata, json!([claim("data")])).unwrap();
            assert!(volumes == ["pvc-1"] && obstacle.is_some());
        }
    }
}
