use super::*;
use crate::cluster::validate::tests::{cluster, three};
use crate::cluster::validate::validate;

pub(crate) fn settings() -> Settings {
    use clap::Parser as _;
    Settings::parse_from([
        "holdfast-operator",
        "--image=holdfast:1",
        "--provisioner-image=provisioner:6",
        "--attacher-image=attacher:4",
        "--resizer-image=resizer:2",
        "--snapshotter-image=snapshotter:8",
        "--namespace=holdfast-system",
        "--pod-name=operator-0",
    ])
}

fn kube_nodes() -> Vec<KubeNode> {
    let kube_node = |name: &str, role: &str| KubeNode {
        name: name.to_owned(),
        labels: BTreeMap::from([
            ("kubernetes.io/hostname".to_owned(), name.to_owned()),
            ("role".to_owned(), role.to_owned()),
        ]),
        ..KubeNode::default()
    };
    vec![kube_node("worker-1", "storage"), kube_node("worker-2", "storage"), kube_node("worker-3", "web")]
}

fn built(cluster: &ValidCluster, with_csi: bool) -> Vec<Object> {
    built_with(cluster, with_csi, Snapshots::Unknown, [Demand::None; 3])
}

fn built_with<const KINDS: usize>(
    cluster: &ValidCluster,
    with_csi: bool,
    snapshots: Snapshots,
    demands: [Demand; KINDS],
) -> Vec<Object> {
    let settings = settings();
    let replicas = BTreeMap::new();
    build(&Inputs {
        cluster,
        settings: &settings,
        replicas: &replicas,
        kube_nodes: &kube_nodes(),
        server_hosts: &[],
        template_bytes: &BTreeMap::new(),
        local_paths: &BTreeMap::new(),
        with_csi,
        snapshots,
        demands: Kind::ALL.into_iter().zip(demands).collect(),
        has_s3_caches: demands[2] == Demand::NoneAnyMore,
        trust_pem: "PEM\n",
        hosts: "10.0.0.1 main-main-0\n",
        may_drain: true,
    })
}

/// Compares with the expected objects, so that reviewers see a diff of what is installed. To write them anew, run
/// `REWRITE=1 cargo test -p holdfast-operator`.
fn golden(name: &str, objects: &[Object]) {
    let text: String = objects
        .iter()
        .map(|object| format!("---\n{}", serde_saphyr::to_string(&object.0).unwrap()))
        .collect::<Vec<_>>()
        .join("");
    let path = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata").join(name);
    if std::env::var_os("REWRITE").is_some() {
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(&path, &text).unwrap();
    }
    let expected = std::fs::read_to_string(&path).unwrap_or_default();
    assert!(expected == text, "{} differs; write it anew with REWRITE=1 and review the difference", path.display());
}

#[test]
fn a_small_cluster_with_csi() {
    golden("three.yaml", &built(&three(), true));
}

#[test]
fn snapshots_if_kubernetes_supports_them() {
    let before = built(&three(), true);
    let objects = built_with(&three(), true, Snapshots::OfVolumesAndGroups, [Demand::None; 3]);
    let added: Vec<Object> = objects.into_iter().filter(|object| !before.contains(object)).collect();
    golden("snapshots.yaml", &added);
}

#[test]
fn gateways_of_s3_run_on_every_node_only_while_they_are_asked_for() {
    let mut cluster = three();
    cluster.s3_cache.per_node = true;
    let added = |s3| {
        let mut objects = built_with(&cluster, true, Snapshots::Unknown, [Demand::None, Demand::None, s3]);
        objects.retain(|object| !built(&three(), true).contains(object));
        objects
    };
    golden("s3.yaml", &added(Demand::Some));
    assert_eq!(added(Demand::None), []);
    let ending = added(Demand::NoneAnyMore).pop().unwrap();
    assert_eq!(ending.0["spec"]["template"]["spec"]["nodeSelector"]["holdfast.dev/no-node"], "true");
}

#[test]
fn the_servers_of_a_pool_run_only_while_it_has_a_volume() {
    let added = |demands| {
        let mut objects = built_with(&three(), true, Snapshots::Unknown, demands);
        objects.retain(|object| !built(&three(), true).contains(object));
        objects
    };
    golden("shares.yaml", &added([Demand::Some, Demand::None, Demand::None]));
    golden("keyspaces.yaml", &added([Demand::None, Demand::Some, Demand::None]));
    assert_eq!(added([Demand::NoneAnyMore, Demand::None, Demand::None]).last().unwrap().0["spec"]["replicas"], 0);
}

#[test]
fn the_servers_of_tables_run_only_while_there_is_a_store() {
    let deployment = |demand| {
        let objects =
            built_with(&three(), true, Snapshots::Unknown, [Demand::None, Demand::None, Demand::None, demand]);
        objects.into_iter().find(|object| object.0["kind"] == "Deployment" && object.name().ends_with("-tables"))
    };
    assert_eq!(deployment(Demand::None), None);
    assert_eq!(deployment(Demand::Some).unwrap().0["spec"]["replicas"], 3);
    assert_eq!(deployment(Demand::NoneAnyMore).unwrap().0["spec"]["replicas"], 0);
}

fn with_groups() -> ValidCluster {
    let requested = cluster(
        "  image: holdfast:2\n  members: {replicas: 1, nodeSelector: {disk: ssd}, zone: a}\n  storage: \
         {volumeClaimTemplate: {size: 1Gi}}\n  disruption: {manageBudget: false}\n  nodeGroups:\n  - name: big\n    \
         replicas: 2\n    resources: {requests: {cpu: 500m, memory: 1Gi}}\n    tolerations: [{key: storage, operator: \
         Exists}]\n    storage: {volumeClaimTemplate: {size: 1Ti, storageClassName: local}}\n",
    );
    validate(&requested).unwrap()
}

#[test]
fn groups_settings_and_no_csi() {
    golden("groups.yaml", &built(&with_groups(), false));
}

fn on_kube_nodes() -> ValidCluster {
    let requested = cluster(
        "  members: {replicas: 2, nodeSelector: {role: storage}}\n  storage: {devices: [{path: /dev/disk/by-id/x}]}\n  \
         nodeGroups:\n  - {name: files, replicas: 1, storage: {hostPath: {path: /data, size: 2Gi}}}\n",
    );
    validate(&requested).unwrap()
}

#[test]
fn disks_of_kubernetes_nodes() {
    golden("kube-nodes.yaml", &built(&on_kube_nodes(), false));
}

/// Fields that Kubernetes does not let anybody change. An update that changes one fails, and a renamed object leaves the
/// former one behind.
fn immutable_fields(kind: &str) -> &'static [&'static str] {
    match kind {
        "StatefulSet" => {
            &["spec.podManagementPolicy", "spec.selector", "spec.serviceName", "spec.volumeClaimTemplates"]
        }
        "DaemonSet" | "Deployment" => &["spec.selector"],
        "Service" => &["spec.clusterIP"],
        "StorageClass" => &["parameters", "provisioner", "reclaimPolicy", "volumeBindingMode"],
        "PersistentVolume" => &["spec.hostPath", "spec.local", "spec.nodeAffinity", "spec.volumeMode"],
        "CSIDriver" => &["spec.attachRequired", "spec.volumeLifecycleModes"],
        "ClusterRoleBinding" | "RoleBinding" => &["roleRef"],
        _ => &[],
    }
}

#[test]
fn objects_of_released_versions_can_be_updated_in_place() {
    let mut names = holdfast_testkit_released::Names::default();
    let clusters = [
        ("three", built(&three(), true)),
        ("snapshots", built_with(&three(), true, Snapshots::OfVolumesAndGroups, [Demand::None; 3])),
        ("groups", built(&with_groups(), false)),
        ("kube-nodes", built(&on_kube_nodes(), false)),
    ];
    for (cluster, objects) in clusters {
        for object in objects {
            let name = format!("{cluster} {} {}", object.kind(), object.name());
            for field in immutable_fields(object.kind()) {
                let value = field.split('.').fold(&object.0, |value, part| &value[part]);
                names.add(format!("{name} {field}"), value.to_string());
            }
            names.add(name, "");
        }
    }
    holdfast_testkit_released::assert_kept("immutable", &names);
}

/// Converts each object to the type of the API and back: the API server would silently drop a field that it does not
/// know.
#[test]
fn the_api_knows_every_field() {
    use k8s_openapi::api::{
        apps::v1 as apps, core::v1 as core, policy::v1 as policy, rbac::v1 as rbac, storage::v1 as storage,
    };
    fn through<T: serde::de::DeserializeOwned + serde::Serialize>(value: &Value) -> Value {
        serde_json::to_value(serde_json::from_value::<T>(value.clone()).unwrap()).unwrap()
    }
    for object in [built(&three(), true), built(&on_kube_nodes(), false)].concat() {
        let value = &object.0;
        let back = match object.kind() {
            "ServiceAccount" => through::<core::ServiceAccount>(value),
            "ConfigMap" => through::<core::ConfigMap>(value),
            "ResourceQuota" => through::<core::ResourceQuota>(value),
            "Service" => through::<core::Service>(value),
            "PodDisruptionBudget" => through::<policy::PodDisruptionBudget>(value),
            "StatefulSet" => through::<apps::StatefulSet>(value),
            "DaemonSet" => through::<apps::DaemonSet>(value),
            "Deployment" => through::<apps::Deployment>(value),
            "PersistentVolume" => through::<core::PersistentVolume>(value),
            "StorageClass" => through::<storage::StorageClass>(value),
            "CSIDriver" => through::<storage::CSIDriver>(value),
            "ClusterRoleBinding" => through::<rbac::ClusterRoleBinding>(value),
            "RoleBinding" => through::<rbac::RoleBinding>(value),
            other => panic!("{other} is built but not checked"),
        };
        assert_same(&format!("{}/{}", object.kind(), object.name()), value, &back);
    }
}

/// The types represent empty lists and maps in their own way; all other fields must be equal.
fn assert_same(at: &str, ours: &Value, theirs: &Value) {
    match (ours, theirs) {
        (Value::Object(ours), Value::Object(theirs)) => {
            for (key, value) in ours {
                assert_same(&format!("{at}.{key}"), value, theirs.get(key).unwrap_or(&Value::Null));
            }
        }
        (Value::Array(ours), Value::Array(theirs)) => {
            assert_eq!(ours.len(), theirs.len(), "{at}");
            ours.iter().zip(theirs).enumerate().for_each(|(i, (a, b))| assert_same(&format!("{at}[{i}]"), a, b));
        }
        (Value::Object(ours), Value::Null) if ours.is_empty() => {}
        (Value::Array(ours), Value::Null) if ours.is_empty() => {}
        _ => assert_eq!(ours, theirs, "{at}"),
    }
}

#[test]
fn two_members_of_any_group_never_share_a_node() {
    for object in built(&three(), true).iter().filter(|object| object.kind() == "StatefulSet") {
        let spec = &object.0["spec"]["template"]["spec"];
        let terms = &spec["affinity"]["podAntiAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"];
        assert_eq!(terms[0]["topologyKey"], "kubernetes.io/hostname");
        assert!(
            terms[0]["labelSelector"]["matchLabels"].get("holdfast.dev/group").is_none(),
            "it applies to all groups"
        );
    }
}

#[test]
fn a_restart_requested_by_a_person_changes_the_template() {
    let objects = built(&three(), true);
    let before = templates(&objects, &BTreeMap::new());
    let after = templates(&objects, &BTreeMap::from([("agent".to_owned(), "noon".to_owned())]));
    let changed: Vec<&String> = before.keys().filter(|key| before[*key] != after[*key]).collect();
    assert_eq!(changed, ["agent"]);
    assert_eq!(after["agent"], made_from(&before["agent"], Some("noon")));
}

/// libselinux reports SELinux as enabled only if both are there and the file system is writable.
#[test]
fn the_node_plugin_can_mount_volumes_with_selinux_labels() {
    let objects = built(&three(), true);
    let plugin =
        objects.iter().find(|object| object.name() == "main-csi-node" && object.kind() == "DaemonSet").unwrap();
    let pod = &plugin.0["spec"]["template"]["spec"];
    let mounts = pod["containers"][0]["volumeMounts"].as_array().unwrap();
    let volume = |path: &str| {
        let mount = mounts.iter().find(|mount| mount["mountPath"] == path).unwrap();
        let volumes = pod["volumes"].as_array().unwrap();
        (mount.clone(), volumes.iter().find(|volume| volume["name"] == mount["name"]).unwrap().clone())
    };
    let (mount, sys) = volume("/sys");
    assert_eq!((&mount["readOnly"], &sys["hostPath"]["path"]), (&Value::Null, &json!("/sys")));
    let (_, etc) = volume("/etc/selinux");
    assert_eq!(etc["downwardAPI"]["items"][0]["path"], "config");
    assert_eq!(etc["hostPath"], Value::Null, "a host without SELinux does not have the directory");
}

#[test]
fn huge_pages_are_turned_off_only_on_request() {
    for is_off in [false, true] {
        let cluster = cluster(&format!("  storage: {{devices: [{{path: /dev/sdb}}]}}\n  noHugePages: {is_off}\n"));
        let objects = built(&validate(&cluster).unwrap(), false);
        let set = objects.iter().find(|object| object.kind() == "StatefulSet").unwrap();
        let arguments = set.0["spec"]["template"]["spec"]["containers"][0]["args"].as_array().unwrap();
        assert_eq!(arguments.contains(&"--no-huge-pages".into()), is_off);
    }
}

#[test]
fn a_pod_has_a_number_of_shards_only_if_one_is_given() {
    for (field, expected) in [("", None), (", shards: 4", Some("4"))] {
        let cluster = cluster(&format!("  storage: {{devices: [{{path: /dev/sdb}}]{field}}}\n"));
        let objects = built(&validate(&cluster).unwrap(), false);
        let set = objects.iter().find(|object| object.kind() == "StatefulSet").unwrap();
        let mut arguments = set.0["spec"]["template"]["spec"]["containers"][0]["args"].as_array().unwrap().iter();
        assert_eq!(arguments.find_map(|argument| argument.as_str()?.strip_prefix("--shards=")), expected);
    }
}

#[test]
fn only_pods_that_select_their_devices_have_those_of_the_host() {
    let stateful_set = |devices: &str| {
        let objects = built(&validate(&cluster(&format!("  storage: {{devices: {devices}}}\n"))).unwrap(), false);
        objects.into_iter().find(|object| object.kind() == "StatefulSet").unwrap().0["spec"].clone()
    };
    let one = stateful_set("[{path: /dev/sdb}]");
    let several = stateful_set("[{path: /dev/sdb}, {model: '$(ZONE)', minSize: 1Ki}, {allEmpty: true}]");
    assert_eq!(one["volumeClaimTemplates"], several["volumeClaimTemplates"], "the field is immutable");
    let [one, several] = [&one, &several].map(|spec| &spec["template"]["spec"]["containers"][0]);
    assert!(one["securityContext"]["privileged"].is_null() && one["volumeDevices"].is_array());
    assert!(several["securityContext"]["privileged"] == true && several["volumeDevices"].is_null());
    let arguments = several["args"].as_array().unwrap().iter();
    let rules: Vec<&str> = arguments.filter_map(|argument| argument.as_str()?.strip_prefix("--device-rule=")).collect();
    assert_eq!(rules, [r#"{"path":"/dev/sdb"}"#, r#"{"model":"$$(ZONE)","minBytes":1024}"#, "{}"]);
    assert!(several["args"].to_string().contains("--reserved-devices=/etc/holdfast/reserved.$(NODE_NAME)"));
    let objects = built(&validate(&cluster("  storage: {devices: [{allEmpty: true}]}\n")).unwrap(), false);
    assert!(objects.iter().any(|object| object.0["data"]["reserved.worker-1"] == ""));
}

#[test]
fn the_class_of_a_device_goes_before_that_of_its_group() {
    let class_arguments = |devices: &str| -> Vec<String> {
        let cluster = cluster(&format!("  storage: {{class: slow, devices: {devices}}}\n"));
        let objects = built(&validate(&cluster).unwrap(), false);
        let stateful_set = objects.iter().find(|object| object.kind() == "StatefulSet").unwrap();
        let arguments = stateful_set.0["spec"]["template"]["spec"]["containers"][0]["args"].as_array().unwrap();
        arguments.iter().filter_map(Value::as_str).filter(|it| it.contains("-class=")).map(str::to_owned).collect()
    };
    assert_eq!(class_arguments("[{path: /dev/sdb, class: fast}]"), ["--disk-class=fast"]);
    assert_eq!(
        class_arguments("[{path: /dev/sdb, class: fast}, {allEmpty: true}]"),
        [r#"--device-class=fast={"path":"/dev/sdb"}"#, "--disk-class=slow"]
    );
}

/// The templates of all pods of a cluster with these further fields, by the name of their workload.
fn pod_templates(fields: &str) -> BTreeMap<String, Value> {
    let requested = cluster(&format!("  storage: {{volumeClaimTemplate: {{size: 1Gi}}}}\n{fields}"));
    let objects = built(&validate(&requested).unwrap(), true);
    let workloads = objects.iter().filter(|object| object.0["spec"]["template"].is_object());
    workloads.map(|object| (object.name().to_owned(), object.0["spec"]["template"].clone())).collect()
}

#[test]
fn every_pod_has_the_labels_and_annotations_of_the_spec() {
    let templates = pod_templates("  pods: {labels: {team: storage}, annotations: {mesh: disabled}}\n");
    assert_eq!(templates.len(), 5);
    for (name, template) in templates {
        let metadata = &template["metadata"];
        assert!(metadata["labels"]["team"] == "storage" && metadata["annotations"]["mesh"] == "disabled", "{name}");
    }
}

#[test]
fn the_processes_that_attach_volumes_run_where_the_spec_says() {
    let templates = pod_templates(
        "  csi: {nodeSelector: {pool: work}, controllerNodeSelector: {pool: system}, controllerTolerations: [{key: \
         system, operator: Exists}], controllerResources: {requests: {cpu: 7m}}}\n",
    );
    for name in ["main-agent", "main-keeper", "main-csi-node"] {
        assert_eq!(templates[name]["spec"]["nodeSelector"], json!({"pool": "work", "kubernetes.io/os": "linux"}));
    }
    let controller = &templates["main-csi-controller"]["spec"];
    assert_eq!(controller["nodeSelector"]["pool"], "system");
    assert!(controller["tolerations"].as_array().unwrap().iter().any(|toleration| toleration["key"] == "system"));
    for container in controller["containers"].as_array().unwrap() {
        assert_eq!(container["resources"]["requests"]["cpu"], "7m");
    }
}

#[test]
fn the_node_plugin_gets_the_socket_that_wraps_before_those_of_former_plugins() {
    let templates = pod_templates("  encryption: {kmsSocket: /run/new/a.sock, formerKmsSockets: [/run/old/b.sock]}\n");
    let arguments = templates["main-csi-node"]["spec"]["containers"][0]["args"].as_array().unwrap().iter();
    let sockets: Vec<&str> =
        arguments.filter_map(|argument| argument.as_str()?.strip_prefix("--kms-socket=")).collect();
    assert_eq!(sockets, ["/kms/a.sock", "/kms-1/b.sock"]);
}
