//! Requests and classes, and the objects that they give.

use super::*;
use crate::csi::volume_capability::access_mode::Mode;
use crate::csi::volume_capability::{AccessMode, AccessType, MountVolume};
use crate::csi::{Topology, VolumeCapability};

const GIB: i64 = 1 << 30;

fn ours() -> ClusterRef {
    ClusterRef { namespace: "holdfast".into(), name: "main".into() }
}

fn map(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
    pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
}

fn request() -> CreateVolumeRequest {
    CreateVolumeRequest {
        name: "pvc-1".into(),
        capacity_range: Some(CapacityRange { required_bytes: GIB, limit_bytes: 0 }),
        volume_capabilities: vec![VolumeCapability {
            access_mode: Some(AccessMode { mode: Mode::SingleNodeWriter.into() }),
            access_type: Some(AccessType::Mount(MountVolume::default())),
        }],
        ..CreateVolumeRequest::default()
    }
}

fn present(spec: VolumeSpec) -> Volume {
    Volume::new("pvc-1", spec)
}

#[test]
fn a_class_is_converted_to_a_spec() {
    let mut request = request();
    request.parameters = map(&[
        (REPLICAS, "2"),
        (BLOCK, "512"),
        (SPREAD, "zone"),
        (CLUSTER, "holdfast/main"),
        (MKFS_OPTIONS, "-m 1"),
        (FILE_SYSTEM, "xfs"),
        ("csi.storage.k8s.io/pvc/name", "data"),
        ("example.com/other", "x"),
    ]);
    let topology = |node: &str| Topology { segments: map(&[(TOPOLOGY_NODE, node)]) };
    let preferred = vec![topology("b"), topology("a")];
    request.accessibility_requirements = Some(TopologyRequirement { requisite: vec![topology("c")], preferred });
    let desired = DesiredVolume::of(&request, &ours()).unwrap();
    assert_eq!((desired.object.as_str(), desired.spec.size.0.as_str()), ("pvc-1", "1Gi"));
    assert_eq!((desired.spec.replicas, desired.spec.logical_block_size), (Some(2), Some(512)));
    assert_eq!(desired.spec.placement.spread, Spread::Zone);
    assert_eq!(desired.spec.placement.preferred_nodes, ["b"]);
    assert_eq!(desired.volume_context, map(&[("fsType", "xfs"), ("mkfsOptions", "-m 1")]));
    assert_eq!(desired.annotations, map(&[("holdfast.dev/pvc", "data")]));
    assert_eq!(desired.unknown, ["example.com/other"], "the claim gets an event about it");
}

#[test]
fn values_are_parsed_regardless_of_case_and_spaces() {
    let class = [(REPLICAS, " 2 "), (FILE_SYSTEM, "XFS"), (SPREAD, "Zone"), (BLOCK, "512 "), (MAX_READ_IOPS, "None")];
    let class = Class::of(&map(&class), &ours()).unwrap();
    assert_eq!((class.replicas, class.logical_block_size, class.spread), (Some(2), Some(512), Spread::Zone));
    assert_eq!(class.volume_context, map(&[("fsType", "xfs")]));
    let class = Class::of(&map(&[(WHEN_FULL, "fail"), (TRIM_EVERY, " 48H")]), &ours()).unwrap();
    assert_eq!(class.volume_context, map(&[("whenFull", "fail"), ("trimEvery", "2d")]));
}

#[test]
fn parameters_of_other_drivers_are_refused_with_a_replacement() {
    for (key, ours_is) in [
        ("fsType", FILE_SYSTEM),
        ("numberOfReplicas", REPLICAS),
        ("replicas", REPLICAS),
        ("mkfsParams", MKFS_OPTIONS),
        ("encrypted", "holdfast.dev/encryption"),
    ] {
        let error = Class::of(&map(&[(key, "2")]), &ours()).expect_err(key).to_string();
        assert!(error.contains(key) && error.contains(ours_is), "{error}");
    }
}

#[test]
fn errors_name_the_invalid_class_parameter() {
    for (key, value) in [
        ("holdfast.dev/replica", "3"),
        (REPLICAS, "6"),
        (REPLICAS, "three"),
        (BLOCK, "1024"),
        (SPREAD, "host"),
        (CLUSTER, "other/main"),
        (FILE_SYSTEM, "btrfs"),
        (WHEN_FULL, "stop"),
        (TRIM_EVERY, "24"),
    ] {
        let error = Class::of(&map(&[(key, value)]), &ours()).expect_err(key).to_string();
        assert!(error.contains(value) || error.contains(key), "{error}");
    }
}

#[test]
fn sizes_are_rounded_within_the_range() {
    let of = |required_bytes, limit_bytes| {
        Sizes::of(Some(&CapacityRange { required_bytes, limit_bytes }), SIZE_BYTES_MIN).map(|sizes| sizes.bytes).ok()
    };
    assert_eq!(Sizes::of(None, SIZE_BYTES_MIN).unwrap().bytes, SIZE_BYTES_DEFAULT);
    assert_eq!(of(0, 0), Some(SIZE_BYTES_DEFAULT));
    assert_eq!(of(1, 0), Some(SIZE_BYTES_MIN));
    assert_eq!(of(GIB + 1, 0), Some(GIB as u64 + STEP_BYTES));
    assert_eq!(of(GIB + 1, GIB + 1), None, "the range contains no whole MiB");
    assert_eq!(of(0, GIB / 2 + 5), Some(GIB as u64 / 2));
    assert_eq!(of(GIB, GIB - 1), None);
    assert_eq!(of(-1, 0), None);
    assert_eq!(of(1 << 60, 0), None);
    assert_eq!(of(0, 4096), None);
}

#[test]
fn a_volume_is_large_enough_for_its_file_system() {
    let sized = |fs_type: &str, class: &[(&str, &str)], limit_bytes| {
        let mut request = request();
        request.capacity_range = Some(CapacityRange { required_bytes: 4096, limit_bytes });
        let mount = MountVolume { fs_type: fs_type.into(), ..MountVolume::default() };
        request.volume_capabilities[0].access_type = Some(AccessType::Mount(mount));
        request.parameters = map(class);
        DesiredVolume::of(&request, &ours()).map(|desired| desired.spec.size.0).map_err(|error| error.to_string())
    };
    assert_eq!(sized("", &[], 0).unwrap(), "1Mi");
    assert_eq!(sized("xfs", &[], 0).unwrap(), "300Mi");
    assert_eq!(sized("", &[(FILE_SYSTEM, "xfs")], 0).unwrap(), "300Mi");
    assert_eq!(sized("ext4", &[(FILE_SYSTEM, "xfs")], 0).unwrap(), "1Mi");
    assert!(sized("xfs", &[], 1 << 28).unwrap_err().contains("from 314572800 "));
}

#[test]
fn an_existing_volume_is_reused_only_if_it_fits_the_request() {
    let desired = DesiredVolume::of(&request(), &ours()).unwrap();
    assert_eq!(desired.differs(&present(desired.spec.clone())), None);
    let larger = VolumeSpec { size: quantity::exact(2 << 30), ..desired.spec.clone() };
    assert_eq!(desired.differs(&present(larger.clone())), None, "no limit was given");
    let mut adopted = present(VolumeSpec { replicas: Some(5), ..desired.spec.clone() });
    assert!(desired.differs(&adopted).is_some());
    adopted.metadata.annotations = Some(map(&[(ADOPTED, "id")]));
    assert_eq!(desired.differs(&adopted), None, "its object was created from the existing volume");
    let mut bounded = request();
    bounded.capacity_range = Some(CapacityRange { required_bytes: GIB, limit_bytes: GIB });
    assert!(DesiredVolume::of(&bounded, &ours()).unwrap().differs(&present(larger)).is_some());
    let smaller = VolumeSpec { size: quantity::exact(1 << 29), ..desired.spec.clone() };
    assert!(desired.differs(&present(smaller)).is_some());
    let fewer = VolumeSpec { replicas: Some(1), ..desired.spec.clone() };
    assert!(desired.differs(&present(fewer)).is_some());
    let elsewhere = VolumeSpec { cluster_ref: ClusterRef::default(), ..desired.spec.clone() };
    assert!(desired.differs(&present(elsewhere)).is_some());
}

#[test]
fn unsupported_requests_are_refused() {
    let refused = |change: &dyn Fn(&mut CreateVolumeRequest)| {
        let mut request = request();
        change(&mut request);
        DesiredVolume::of(&request, &ours()).is_err()
    };
    assert!(refused(&|request| request.name.clear()));
    assert!(refused(&|request| request.volume_capabilities.clear()));
    assert!(refused(&|request| request.volume_content_source = Some(Default::default())));
    for (key, value) in [("a", "b"), (REPLICAS, "0"), (REPLICAS, "6"), (SPREAD, "zone")] {
        assert!(refused(&|request| request.mutable_parameters = map(&[(key, value)])), "{key}: {value}");
    }
}

#[test]
fn limits_of_both_classes_are_combined() {
    let mut request = request();
    request.parameters = map(&[(MAX_READ_IOPS, "500"), (MAX_WRITE_BPS, "10Mi")]);
    request.mutable_parameters = map(&[(MAX_READ_IOPS, "none"), (MAX_WRITE_IOPS, "100")]);
    let qos = Qos { max_write_iops: Some(100), max_write_bps: Some(Quantity("10Mi".into())), ..Qos::default() };
    assert_eq!(DesiredVolume::of(&request, &ours()).unwrap().spec.qos, Some(qos));
    request.mutable_parameters.clear();
    request.parameters.clear();
    assert_eq!(DesiredVolume::of(&request, &ours()).unwrap().spec.qos, None);
    for (key, value) in [(MAX_READ_IOPS, "0"), (MAX_WRITE_IOPS, "1Ki"), (MAX_READ_BPS, "0"), (MAX_WRITE_BPS, "fast")] {
        let error = Mutable::of(&map(&[(key, value)])).expect_err(key).to_string();
        assert!(error.contains(key) && error.contains("none are allowed"), "{error}");
    }
}

#[test]
fn an_attributes_class_overrides_the_storage_class() {
    let mut request = request();
    request.parameters = map(&[(REPLICAS, "3")]);
    request.mutable_parameters = map(&[(REPLICAS, "2"), ("csi.storage.k8s.io/pvc/name", "data")]);
    assert_eq!(DesiredVolume::of(&request, &ours()).unwrap().spec.replicas, Some(2));
}

#[test]
fn a_volume_is_large_enough_for_its_source() {
    let from = |snapshot: &str| {
        let from = SnapshotSource { snapshot_id: snapshot.into() };
        Some(VolumeContentSource { r#type: Some(Type::Snapshot(from)) })
    };
    let sized = |required_bytes, limit_bytes, source_bytes: i64| {
        let mut request = request();
        request.volume_content_source = from("a@b");
        request.capacity_range = Some(CapacityRange { required_bytes, limit_bytes });
        let mut desired = DesiredVolume::of(&request, &ours()).unwrap();
        assert_eq!(content_source(&desired.spec), request.volume_content_source);
        desired.fit_source(source_bytes as u64).ok().map(|()| quantity::bytes(&desired.spec.size).unwrap() as i64)
    };
    assert_eq!(sized(GIB, 0, GIB), Some(GIB));
    assert_eq!(sized(2 * GIB, 0, GIB), Some(2 * GIB));
    assert_eq!(sized(GIB, 0, 2 * GIB), None);
    assert_eq!(sized(0, 0, 2 * GIB + 4096), Some(2 * GIB + 4096), "without a requested size, that of the source");
    assert_eq!(sized(0, GIB, 2 * GIB), None);

    let mut request = request();
    request.volume_content_source = from("a@b");
    let desired = DesiredVolume::of(&request, &ours()).unwrap();
    assert_eq!(desired.differs(&present(desired.spec.clone())), None);
    request.volume_content_source = from("a@c");
    assert!(DesiredVolume::of(&request, &ours()).unwrap().differs(&present(desired.spec)).is_some());
}

#[test]
fn a_file_system_for_several_nodes_is_a_share_with_ext4() {
    let mut request = request();
    let single = DesiredVolume::of(&request, &ours()).unwrap();
    request.volume_capabilities[0].access_mode = Some(AccessMode { mode: Mode::MultiNodeMultiWriter.into() });
    request.capacity_range = Some(CapacityRange { required_bytes: 1, limit_bytes: 0 });
    let shared = DesiredVolume::of(&request, &ours()).unwrap();
    assert_eq!((shared.spec.service, &shared.spec.size), (Some(Service::Share), &quantity::exact(SHARE_BYTES_MIN)));
    assert!(shared.differs(&present(single.spec)).is_some());
    request.parameters = map(&[(SHARE_BYTES_PER_INODE, " 4Ki")]);
    assert_eq!(DesiredVolume::of(&request, &ours()).unwrap().annotations, map(&[(BYTES_PER_INODE_LABEL, "4096")]));
    request.parameters = map(&[(SHARE_BYTES_PER_INODE, "100")]);
    assert!(DesiredVolume::of(&request, &ours()).unwrap_err().to_string().contains(BYTES_PER_INODE_EXPECTED));
    request.parameters = map(&[(FILE_SYSTEM, "xfs")]);
    assert!(DesiredVolume::of(&request, &ours()).unwrap_err().to_string().contains("not xfs"));
}

#[test]
fn both_kinds_of_classes_set_the_policy_in_any_spelling() {
    let parameters = map(&[(DISK_CLASS, " SSD"), (LOCALITY, "Follow")]);
    let expected = Policy { disk_class: Some("ssd".into()), locality: Some(Locality::Follow) };
    assert_eq!(Class::of(&parameters, &ours()).unwrap().policy, expected);
    assert_eq!(Mutable::of(&parameters).unwrap().policy, expected);
    for (key, value) in [(DISK_CLASS, "ssd,fast"), (DISK_CLASS, ""), (LOCALITY, "best-effort")] {
        assert!(Mutable::of(&map(&[(key, value)])).unwrap_err().to_string().contains("are allowed"));
    }
}
