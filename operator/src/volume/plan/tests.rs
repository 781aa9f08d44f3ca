//! Examples of the plan; `scripts` has whole lives of volumes.

use std::assert_matches;

use super::*;

mod scripts;

pub(crate) fn object(extra: &str) -> Volume {
    serde_saphyr::from_str(&format!(
        "apiVersion: holdfast.dev/v1alpha1\nkind: Volume\nmetadata: {{name: pvc-1, uid: u, generation: 2}}\nspec: \
         {{clusterRef: {{namespace: storage, name: main}}, size: 1Gi}}\n{extra}"
    ))
    .unwrap()
}

pub(crate) fn ready_volume(id: &str) -> v1::Volume {
    v1::Volume {
        volume_id: id.into(),
        name: "pvc-1".into(),
        size_bytes: 1 << 30,
        logical_block_bytes: 4096,
        replicas_wanted: 3,
        state: v1::VolumeState::Ready.into(),
        ..v1::Volume::default()
    }
}

fn step(extra: &str, deleting: bool, volume: Option<&v1::Volume>) -> Step {
    next(&desired(&object(extra), 3).unwrap(), (deleting, None), volume)
}

/// The object is not being deleted.
const KEPT: (bool, Option<&str>) = (false, None);
const KNOWN: &str = "status: {volumeId: a}";

#[test]
fn a_new_volume_is_created_and_a_known_one_never_again() {
    assert_eq!(step("", false, None), Step::Create);
    assert_eq!(step("", false, Some(&ready_volume("a"))), Step::Idle, "created, but not in the status yet");
    assert_matches!(step(KNOWN, false, None), Step::Stuck { reason: Reason::VolumeLost, .. });
    assert_matches!(step(KNOWN, false, Some(&ready_volume("b"))), Step::Stuck { reason: Reason::AnotherVolume, .. });
}

#[test]
fn an_object_changes_to_the_complete_copy_of_its_volume_when_that_is_attached_nowhere() {
    let step = |labels: &[(&str, &str)], hosts: &[&str]| {
        let labels = labels.iter().map(|&(key, value)| (key.to_owned(), value.to_owned())).collect();
        let observed = Observed {
            cluster: Cluster::Ready { default_replicas: 3 },
            volume: Ok(Some(v1::Volume { labels, ..ready_volume("b") })),
            needed_by: None,
            former_hosts: hosts.iter().map(|&host| host.to_owned()).collect(),
        };
        plan(&object(KNOWN), &observed)
    };
    assert_eq!(step(&[(REPLACES_LABEL, "a")], &[]), Step::Idle);
    let while_attached = step(&[(REPLACES_LABEL, "a")], &["worker-1"]);
    assert_eq!(while_attached, Step::DropReplaced { volume_id: "a".into(), hosts: vec!["worker-1".into()] });
    assert!(is_anothers(&while_attached));
    assert!(is_anothers(&step(&[(REPLACES_LABEL, "c")], &[])));
    assert!(is_anothers(&step(&[(REPLACES_LABEL, "a"), (RESTORE_LABEL, "any")], &[])));
}

#[test]
fn an_adopted_volume_is_never_created() {
    let mut adopted = object("");
    adopted.metadata.annotations = Some([(ADOPTED.to_owned(), "a".to_owned())].into());
    let desired = desired(&adopted, 3).unwrap();
    assert_matches!(next(&desired, KEPT, None), Step::Stuck { reason: Reason::VolumeLost, .. });
    let mut odd = ready_volume("a");
    odd.logical_block_bytes = 512;
    odd.replicas_wanted = 1;
    assert_eq!(next(&desired, KEPT, Some(&odd)), Step::Idle);
}

#[test]
fn a_volume_grows_and_an_impossible_change_is_reported() {
    let mut small = ready_volume("a");
    small.size_bytes = 1 << 29;
    assert_eq!(step(KNOWN, false, Some(&small)), Step::Grow { volume_id: "a".into(), size_bytes: 1 << 30 });
    let mut large = ready_volume("a");
    large.size_bytes = 1 << 31;
    assert_eq!(step(KNOWN, false, Some(&large)), Step::Idle);
    let mut other = ready_volume("a");
    other.replicas_wanted = 2;
    assert_eq!(step("", false, Some(&other)), Step::Idle, "the default may have changed since");
    other.logical_block_bytes = 512;
    assert_matches!(step("", false, Some(&other)), Step::Stuck { reason: Reason::AlreadyExists, .. });
}

#[test]
fn replicas_are_changed_only_of_the_objects_own_volume() {
    let requested = |replicas: i32, status: &str| {
        let mut requested = object(status);
        requested.spec.replicas = Some(replicas);
        next(&desired(&requested, 1).unwrap(), KEPT, Some(&ready_volume("a")))
    };
    assert_eq!(requested(2, KNOWN), Step::SetReplicas { volume_id: "a".into(), replicas: 2 });
    assert_eq!(requested(3, KNOWN), Step::Idle);
    assert_matches!(requested(2, ""), Step::Stuck { reason: Reason::AlreadyExists, .. });
}

#[test]
fn limits_are_changed_only_if_the_object_sets_some() {
    let mut limited = object(KNOWN);
    let next = |object: &Volume, volume: &v1::Volume| next(&desired(object, 3).unwrap(), KEPT, Some(volume));
    let mut volume = ready_volume("a");
    volume.limits = Some(v1::VolumeLimits { read_iops: 100, ..Default::default() });
    assert_eq!(next(&limited, &volume), Step::Idle, "the object sets none");
    limited.spec.qos = Some(Qos { max_write_bps: Some(Quantity("1Mi".into())), ..Qos::default() });
    let limits = v1::VolumeLimits { write_bytes: 1 << 20, ..Default::default() };
    assert_eq!(next(&limited, &volume), Step::SetLimits { volume_id: "a".into(), limits });
    volume.limits = Some(limits);
    assert_eq!(next(&limited, &volume), Step::Idle);
    limited.spec.qos = Some(Qos::default());
    assert_matches!(next(&limited, &volume), Step::SetLimits { .. }, "all limits are removed");
    volume.limits = None;
    assert_eq!(next(&limited, &volume), Step::Idle);
    limited.spec.qos = Some(Qos { max_read_bps: Some(Quantity("fast".into())), ..Qos::default() });
    assert!(desired(&limited, 3).unwrap_err().contains("spec.qos"));
}

#[test]
fn data_is_deleted_by_identifier_and_never_while_attached() {
    assert_eq!(step(KNOWN, true, Some(&ready_volume("a"))), Step::Delete { volume: "a".into() });
    assert_eq!(step("", true, Some(&ready_volume("a"))), Step::Delete { volume: "a".into() });
    assert_eq!(step(KNOWN, true, None), Step::Release);
    assert_eq!(
        step(KNOWN, true, Some(&ready_volume("b"))),
        Step::Release,
        "another volume of that name does not belong to the object"
    );
    let mut attached = ready_volume("a");
    attached.attached_to = "worker-1".into();
    let blocked = step(KNOWN, true, Some(&attached));
    assert_matches!(&blocked, Step::Blocked { message, .. } if message.contains("worker-1"));
    attached.state = v1::VolumeState::Deleting.into();
    assert_eq!(step(KNOWN, true, Some(&attached)), Step::Delete { volume: "a".into() });
}

#[test]
fn a_volume_is_needed_until_its_claim_has_released_it() {
    let mut disk: PersistentVolume = serde_saphyr::from_str(
        "{metadata: {name: pv-1}, spec: {csi: {driver: csi.holdfast.dev, volumeHandle: pvc-1}, claimRef: {namespace: shop, \
         name: data}}}",
    )
    .unwrap();
    let needed = |disk: &PersistentVolume| needed_by(std::slice::from_ref(disk), "pvc-1");
    assert_eq!(needed(&disk).unwrap(), "the PersistentVolume pv-1 of the claim shop/data");
    for (phase, expected) in [("Pending", true), ("Available", true), ("Bound", true), ("Released", false)] {
        disk.status.get_or_insert_default().phase = Some(phase.to_owned());
        assert_eq!(needed(&disk).is_some(), expected, "{phase}");
    }
    disk.status = None;
    assert_eq!(needed_by(std::slice::from_ref(&disk), "pvc-2"), None);
    disk.spec.as_mut().unwrap().csi.as_mut().unwrap().driver = "another.example".into();
    assert_eq!(needed(&disk), None);
}

#[test]
fn a_volume_that_is_needed_outlives_its_object() {
    let desired = desired(&object(KNOWN), 3).unwrap();
    let needed = |volume: Option<&v1::Volume>| next(&desired, (true, Some("a claim")), volume);
    let mut attached = ready_volume("a");
    for holder in ["worker-1", ""] {
        attached.attached_to = holder.into();
        let step = needed(Some(&attached));
        assert_eq!(step, Step::Keep { volume_id: "a".into(), owner: "a claim".into() }, "{holder}");
    }
    assert_eq!(needed(None), Step::Release, "it is deleted already");
    assert_eq!(needed(Some(&ready_volume("b"))), Step::Release, "another volume does not belong to the object");
}

#[test]
fn the_successor_of_an_object_has_the_same_volume_and_spec() {
    let mut object = object(KNOWN);
    object.metadata.annotations = Some([("holdfast.dev/pvc".to_owned(), "data".to_owned())].into());
    object.metadata.finalizers = Some(vec![VOLUME_FINALIZER.to_owned(), "somebody.else/s".to_owned()]);
    let next = successor(&object, "a");
    assert_eq!((&next.metadata.name, &next.spec), (&object.metadata.name, &object.spec));
    assert_eq!(next.metadata.finalizers.as_deref(), Some(&[VOLUME_FINALIZER.to_owned()][..]));
    assert_eq!(next.metadata.uid, None);
    assert_eq!(next.metadata.annotations.as_ref().unwrap()["holdfast.dev/pvc"], "data");
    assert_eq!(desired(&next, 3).unwrap().known_id.as_deref(), Some("a"));
}

#[test]
fn an_object_that_never_had_a_volume_deletes_none() {
    let mut others = ready_volume("a");
    others.logical_block_bytes = 512;
    assert!(is_anothers(&step("", false, Some(&others))));
    assert_eq!(step("", true, Some(&others)), Step::Release);
}

#[test]
fn a_new_object_does_not_adopt_a_volume_that_is_being_deleted() {
    let mut leaving = ready_volume("a");
    let new = |extra| desired(&object(extra), 3).unwrap();
    assert!(!is_anothers_end(&new(""), &leaving));
    leaving.state = v1::VolumeState::Deleting.into();
    assert!(is_anothers_end(&new(""), &leaving));
    assert!(!is_anothers_end(&new(KNOWN), &leaving));
    assert_matches!(step(KNOWN, false, Some(&leaving)), Step::Stuck { reason: Reason::Deleted, .. });
}

#[test]
fn a_volume_is_deleted_only_if_it_is_known_to_have_no_snapshots() {
    let mut kept = ready_volume("a");
    kept.snapshots = vec![v1::Snapshot::default()];
    assert_matches!(step(KNOWN, true, Some(&kept)), Step::Blocked { reason: Reason::HasSnapshots, .. });
    kept.state = v1::VolumeState::Deleting.into();
    assert_eq!(step(KNOWN, true, Some(&kept)), Step::Delete { volume: "a".into() }, "it is being deleted already");

    let mut silent = ready_volume("a");
    let with_condition =
        |condition: v1::ReplicaCondition| v1::ReplicaStatus { condition: condition.into(), ..Default::default() };
    silent.replicas =
        vec![with_condition(v1::ReplicaCondition::Lost), with_condition(v1::ReplicaCondition::Unreachable)];
    assert_matches!(step(KNOWN, true, Some(&silent)), Step::Blocked { reason: Reason::NoLeader, .. });
    silent.replicas = vec![with_condition(v1::ReplicaCondition::Lost)];
    assert_eq!(step(KNOWN, true, Some(&silent)), Step::Delete { volume: "a".into() }, "all replicas are lost");
    silent.replicas = vec![with_condition(v1::ReplicaCondition::Creating)];
    silent.state = v1::VolumeState::Creating.into();
    assert_eq!(step(KNOWN, true, Some(&silent)), Step::Delete { volume: "a".into() }, "it never contained data");
}

#[test]
fn a_clone_keeps_the_block_size_of_its_source_and_is_awaited() {
    let mut clone = object(KNOWN);
    clone.spec.source = Some(VolumeSource { volume: Some("data".into()), ..VolumeSource::default() });
    let desired = desired(&clone, 3).unwrap();
    let mut made = ready_volume("a");
    made.logical_block_bytes = 512;
    assert_eq!(next(&desired, KEPT, Some(&made)), Step::Idle);
    made.state = v1::VolumeState::Creating.into();
    assert_eq!(next(&desired, KEPT, Some(&made)), Step::Create);
}

#[test]
fn sizes_are_rounded_up_to_a_valid_volume_size() {
    let mut odd = object("");
    for (size, expected) in [("1", 1 << 20), ("1048577", (1 << 20) + 4096), ("1Gi", 1 << 30)] {
        odd.spec.size.0 = size.into();
        assert_eq!(desired(&odd, 3).unwrap().size_bytes, expected, "{size}");
    }
    odd.spec.size.0 = "much".into();
    assert!(desired(&odd, 3).is_err());
}

#[test]
fn a_restore_does_not_delay_the_deletion_of_its_volume() {
    let restoring = v1::Volume { attached_to: "mover/s3".into(), epoch: 1, ..ready_volume("a") };
    assert_eq!(step(KNOWN, true, Some(&restoring)), Step::Detach { volume_id: "a".into(), epoch: 1 });
}

#[test]
fn a_volume_without_a_key_never_passes_as_the_encrypted_one() {
    let mut encrypted = object("");
    encrypted.spec.encryption = Some(holdfast_crds::KeyProvider::Secret);
    let step = |volume| next(&desired(&encrypted, 3).unwrap(), KEPT, Some(&volume));
    assert_matches!(step(ready_volume("a")), Step::Stuck { reason: Reason::AlreadyExists, .. });
    assert_eq!(step(v1::Volume { wrapped_key: "k".into(), ..ready_volume("a") }), Step::Idle);
}

#[test]
fn a_share_without_a_server_is_deleted_only_if_no_node_had_it() {
    let share = v1::Volume { unserved: Some(v1::Reason::default()), leader_node_id: "n".into(), ..ready_volume("a") };
    assert_eq!(step(KNOWN, true, Some(&share)), Step::Delete { volume: "a".into() });
    let attached = "status: {volumeId: a, attachment: {node: worker, epoch: 1}}";
    assert_matches!(step(attached, true, Some(&share)), Step::Blocked { reason: Reason::Attached, .. });
}
