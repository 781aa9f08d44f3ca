//! Converts the spec of a StorageCluster to validated values, or reports what is invalid and how to correct it.
//!
//! Pure. The API server has checked what its validation rules can express; this module checks the rest.

use std::borrow::Borrow;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use holdfast_crds::{
    DeletionPolicy, FormerMember, Members, RawDevice, Storage, StorageCluster, StorageClusterSpec, UpdateType,
};
use holdfast_reasons::Reason;
use holdfast_service_names::Kind;
use holdfast_types::device_rule::DeviceRule;
use holdfast_types::id::NodeId;
use holdfast_wire_api::v1;
use k8s_openapi::api::core::v1::{ResourceRequirements, Toleration};

use super::balance;
use super::layout::{Layout, MAIN_GROUP};
use holdfast_crds::quantity;

/// Smallest size of a disk.
const DISK_BYTES_MIN: u64 = 1 << 30;

/// Why the spec is invalid: reason and message of a condition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    pub reason: Reason,
    pub message: String,
}

/// A validated StorageCluster.
#[derive(Clone, Debug, PartialEq)]
pub struct ValidCluster {
    pub layout: Layout,
    pub uid: String,
    pub image: Option<String>,
    pub groups: Vec<Group>,
    pub default_replicas: i32,
    pub overcommit_percent: u32,
    /// Zero where the spec has no setting.
    pub balance: v1::BalanceSettings,
    pub certificate_days: u32,
    pub update: UpdateType,
    pub require_healthy_volumes: bool,
    pub manage_budget: bool,
    pub prefer_nbd: bool,
    pub no_huge_pages: bool,
    pub network: Option<holdfast_crds::Network>,
    pub encryption: holdfast_crds::Encryption,
    pub node_loss_timeout: Duration,
    pub deletion_policy: DeletionPolicy,
    pub pods: holdfast_crds::PodMetadata,
    pub csi: holdfast_crds::CsiPlacement,
    pub pools: BTreeMap<Kind, holdfast_crds::PoolServers>,
    pub s3_cache: holdfast_crds::S3Cache,
    /// By name: the identifier, and the PersistentVolume with the disk.
    pub former_members: BTreeMap<String, (NodeId, String)>,
}

/// A group of storage nodes, which becomes one StatefulSet.
#[derive(Clone, Debug, PartialEq)]
pub struct Group {
    pub name: String,
    pub replicas: i32,
    pub node_selector: BTreeMap<String, String>,
    pub tolerations: Vec<Toleration>,
    pub zone: Option<String>,
    pub resources: Option<ResourceRequirements>,
    pub disk: Disk,
    pub shards: Option<i32>,
    pub disk_class: Option<String>,
}

/// Where a storage node stores its data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Disk {
    /// A file on the volume of a PersistentVolumeClaim.
    Claim { storage_class: Option<String>, claim_bytes: u64, file_bytes: u64 },
    /// A file in a directory of the Kubernetes node, which only this cluster and group use.
    Directory { path: String, file_bytes: u64 },
    /// A device of the Kubernetes node.
    Device { path: String },
    /// The devices of the Kubernetes node that the storage node selects itself.
    Selected { rules: Vec<ClassedRule> },
}

/// A rule, with the class of the devices that it selects if that is not the group's.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClassedRule {
    pub rule: DeviceRule,
    pub class: Option<String>,
}

impl Disk {
    /// Whether the disk belongs to a Kubernetes node. Its pod then always runs on that node.
    pub fn is_local(&self) -> bool {
        !matches!(self, Disk::Claim { .. })
    }

    /// Whether the data is on block devices, without a file system.
    pub fn is_raw(&self) -> bool {
        matches!(self, Disk::Device { .. } | Disk::Selected { .. })
    }

    /// Size of the claim.
    pub fn claim_bytes(&self) -> u64 {
        match self {
            Disk::Claim { claim_bytes, .. } => *claim_bytes,
            Disk::Directory { file_bytes, .. } => *file_bytes,
            // Only the Kubernetes node knows the size of its device, so the claim has the smallest size.
            Disk::Device { .. } | Disk::Selected { .. } => DISK_BYTES_MIN,
        }
    }

    /// Size of the file that is created if it does not exist. A device has its own size.
    pub fn file_bytes(&self) -> u64 {
        match self {
            Disk::Claim { file_bytes, .. } | Disk::Directory { file_bytes, .. } => *file_bytes,
            Disk::Device { .. } | Disk::Selected { .. } => DISK_BYTES_MIN,
        }
    }

    /// The same disk with another size. A device has its own.
    pub fn with_claim_bytes(&self, claim_bytes: u64) -> Disk {
        match self.clone() {
            Disk::Claim { storage_class, .. } => {
                Disk::Claim { storage_class, claim_bytes, file_bytes: file_bytes_in(claim_bytes) }
            }
            Disk::Directory { path, .. } => Disk::Directory { path, file_bytes: claim_bytes },
            device @ (Disk::Device { .. } | Disk::Selected { .. }) => device,
        }
    }

    /// The volume mode of the claim.
    pub fn volume_mode(&self) -> &'static str {
        if self.is_raw() { "Block" } else { "Filesystem" }
    }
}

impl ValidCluster {
    /// Every storage node of the spec, group by group: name of the pod, and its group.
    pub fn members(&self) -> Vec<(String, &Group)> {
        let of = |group: &'_ Group| {
            (0..group.replicas).map(|ordinal| self.layout.pod(&group.name, ordinal)).collect::<Vec<_>>()
        };
        self.groups.iter().flat_map(|group| of(group).into_iter().map(move |pod| (pod, group))).collect()
    }

    pub fn member_count(&self) -> usize {
        self.groups.iter().map(|group| usize::try_from(group.replicas).unwrap_or(0)).sum()
    }
}

/// # Errors
/// All problems of the spec, not only the first.
pub fn validate(cluster: &StorageCluster) -> Result<ValidCluster, Vec<Problem>> {
    let mut problems = Vec::new();
    let metadata = &cluster.metadata;
    let (Some(namespace), Some(name), Some(uid)) = (&metadata.namespace, &metadata.name, &metadata.uid) else {
        unreachable!("the API server gives every object of this kind a namespace, a name and a UID");
    };
    let spec: &StorageClusterSpec = &cluster.spec;
    let mut groups = Vec::new();
    let layout = Layout { namespace: namespace.clone(), name: name.clone() };
    groups.extend(group(&layout, MAIN_GROUP, &spec.members, &spec.storage, &mut problems));
    let mut seen = BTreeSet::from([MAIN_GROUP]);
    for further in &spec.node_groups {
        if !seen.insert(&further.name) {
            let message = format!("two node groups are named {}: rename one", further.name);
            problems.push(Problem { reason: Reason::InvalidNodeGroups, message });
        }
        let storage = further.storage.as_ref().unwrap_or(&spec.storage);
        groups.extend(group(&layout, &further.name, &further.members, storage, &mut problems));
    }
    let former_members = former_members(&layout, &groups, spec).unwrap_or_else(|message| {
        problems.push(Problem { reason: Reason::InvalidStorage, message: format!("spec.formerMembers: {message}") });
        BTreeMap::new()
    });
    if let Some(network) = spec.network.as_ref().filter(|network| network.subnet.parse::<ipnet::IpNet>().is_err()) {
        let message =
            format!("spec.network.subnet {:?} must be written like 10.20.0.0/24 or fd00:20::/64", network.subnet);
        problems.push(Problem { reason: Reason::InvalidStorage, message });
    }
    if !problems.is_empty() {
        return Err(problems);
    }
    Ok(ValidCluster {
        layout,
        uid: uid.clone(),
        image: spec.image.clone().filter(|image| !image.is_empty()),
        groups,
        default_replicas: spec.defaults.replicas.clamp(1, 5),
        overcommit_percent: u32::try_from(spec.overcommit_percent).unwrap_or(0).clamp(100, 1000),
        balance: spec.balance.as_ref().map(balance::requested).unwrap_or_default(),
        certificate_days: u32::try_from(spec.security.certificate_days).unwrap_or(1).max(1),
        update: spec.update.kind,
        require_healthy_volumes: spec.update.require_healthy_volumes,
        manage_budget: spec.disruption.manage_budget,
        prefer_nbd: spec.prefer_nbd,
        no_huge_pages: spec.no_huge_pages,
        network: spec.network.clone(),
        encryption: spec.encryption.clone().unwrap_or_default(),
        node_loss_timeout: spec.disruption.node_loss_timeout.into(),
        deletion_policy: spec.deletion_policy,
        pods: spec.pods.clone().unwrap_or_default(),
        csi: spec.csi.clone().unwrap_or_default(),
        pools: Kind::ALL.map(|kind| (kind, holdfast_crds::Service::from(kind).servers(spec))).into(),
        s3_cache: spec.s3_cache.clone().unwrap_or_default(),
        former_members,
    })
}

/// The rest is for the metadata of the claim's file system, and for a few small files of the storage node.
fn file_bytes_in(claim_bytes: u64) -> u64 {
    (claim_bytes - claim_bytes / 16) & !((1 << 20) - 1)
}

fn former_members(
    layout: &Layout,
    groups: &[Group],
    spec: &StorageClusterSpec,
) -> Result<BTreeMap<String, (NodeId, String)>, String> {
    let mut members: BTreeMap<String, (NodeId, String)> = BTreeMap::new();
    for FormerMember { name, node_id, kubernetes_node } in &spec.former_members {
        let has_it =
            |group: &&Group| layout.ordinal(&group.name, &layout.claim_of(name)).is_some() && group.disk.is_local();
        let group = groups.iter().find(has_it).ok_or_else(|| {
            format!("{name} is in no group with devices or hostPath; use the former names of the StorageCluster and its groups")
        })?;
        let id = node_id.to_ascii_lowercase().parse().map_err(|_| format!("the nodeId of {name} is invalid"))?;
        let disk = layout.local_disk(&group.name, kubernetes_node);
        if members.iter().any(|(other, (other_id, other_disk))| other == name || *other_id == id || *other_disk == disk)
        {
            return Err(format!("the name, nodeId or kubernetesNode of {name} is listed twice"));
        }
        members.insert(name.clone(), (id, disk));
    }
    Ok(members)
}

/// Reports a device that an older StorageCluster uses, possibly on the same Kubernetes nodes.
pub fn device_conflict<C: Borrow<StorageCluster>>(cluster: &StorageCluster, others: &[C]) -> Option<Problem> {
    let age = |cluster: &StorageCluster| {
        (cluster.metadata.creation_timestamp.clone(), cluster.metadata.namespace.clone(), cluster.metadata.name.clone())
    };
    let own = devices(cluster);
    for other in others.iter().map(Borrow::borrow).filter(|other| age(other) < age(cluster)) {
        for (path, selector) in devices(other) {
            let meets = |(own_path, own_selector): &&(&str, &BTreeMap<String, String>)| {
                let apart = |(label, value)| own_selector.get(label).is_some_and(|own| own != value);
                *own_path == path && !selector.iter().any(apart)
            };
            if own.iter().any(|own| meets(&own)) {
                let (_, namespace, name) = age(other);
                let message = format!(
                    "the StorageCluster {}/{} uses {path} already, possibly on the same Kubernetes nodes: set another \
                     device, or a nodeSelector with another value of one of its labels",
                    namespace.unwrap_or_default(),
                    name.unwrap_or_default()
                );
                return Some(Problem { reason: Reason::DevicesTaken, message });
            }
        }
    }
    None
}

/// The devices of each group, with the selector of its Kubernetes nodes.
fn devices(cluster: &StorageCluster) -> Vec<(&str, &BTreeMap<String, String>)> {
    let spec = &cluster.spec;
    let groups = spec.node_groups.iter().map(|group| (&group.members, group.storage.as_ref().unwrap_or(&spec.storage)));
    [(&spec.members, &spec.storage)]
        .into_iter()
        .chain(groups)
        .flat_map(|(members, storage)| {
            storage
                .devices
                .iter()
                .flatten()
                .filter_map(move |device| Some((device.path.as_deref()?, &members.node_selector)))
        })
        .collect()
}

fn group(
    layout: &Layout,
    name: &str,
    members: &Members,
    storage: &Storage,
    problems: &mut Vec<Problem>,
) -> Option<Group> {
    let disk = match disk(layout, name, storage) {
        Ok(disk) => disk,
        Err(message) => {
            problems.push(Problem { reason: Reason::InvalidStorage, message: format!("group {name}: {message}") });
            return None;
        }
    };
    let class_of_only_device = match storage.devices.as_deref() {
        Some([RawDevice { path: Some(_), class, .. }]) => class.clone(),
        _ => None,
    };
    Some(Group {
        name: name.to_owned(),
        replicas: members.replicas.clamp(1, 64),
        node_selector: members.node_selector.clone(),
        tolerations: members.tolerations.clone(),
        zone: members.zone.clone().filter(|zone| !zone.is_empty()),
        resources: members.resources.clone(),
        disk,
        shards: storage.shards,
        disk_class: class_of_only_device.or_else(|| storage.class.clone()),
    })
}

fn disk(layout: &Layout, group: &str, storage: &Storage) -> Result<Disk, String> {
    match storage {
        Storage { volume_claim_template: Some(claim), devices: None, host_path: None, .. } => {
            let claim_bytes = quantity::bytes(&claim.size).map_err(|error| error.to_string())?;
            if claim_bytes < DISK_BYTES_MIN {
                return Err(format!("a claim of {} is too small: a storage node needs at least 1Gi", claim.size.0));
            }
            let file_bytes = file_bytes_in(claim_bytes);
            Ok(Disk::Claim { storage_class: claim.storage_class_name.clone(), claim_bytes, file_bytes })
        }
        Storage { volume_claim_template: None, devices: None, host_path: None, .. } => {
            Err("set one of volumeClaimTemplate, devices and hostPath".to_owned())
        }
        Storage { volume_claim_template: None, devices: None, host_path: Some(directory), .. } => {
            let bytes = quantity::bytes(&directory.size).map_err(|error| error.to_string())?;
            if bytes < DISK_BYTES_MIN {
                return Err(format!("a file of {} is too small: a storage node needs at least 1Gi", directory.size.0));
            }
            // The format of the disk needs a multiple of 1 MiB.
            let file_bytes = bytes & !((1 << 20) - 1);
            let base = directory.path.trim_end_matches('/');
            Ok(Disk::Directory { path: format!("{base}/{}", layout.local_class(group)), file_bytes })
        }
        Storage { volume_claim_template: None, devices: Some(devices), host_path: None, .. } => match &devices[..] {
            [] => Err("devices is empty: give a path or a rule".to_owned()),
            [RawDevice { path: Some(path), .. }] => Ok(Disk::Device { path: path.clone() }),
            _ => Ok(Disk::Selected { rules: devices.iter().map(rule).collect::<Result<_, _>>()? }),
        },
        _ => Err("set only one of volumeClaimTemplate, devices and hostPath".to_owned()),
    }
}

fn rule(device: &RawDevice) -> Result<ClassedRule, String> {
    let bytes = |size: &Option<_>| size.as_ref().map(quantity::bytes).transpose().map_err(|error| error.to_string());
    let rule = DeviceRule {
        path: device.path.clone().or_else(|| device.path_pattern.clone()),
        model: device.model.as_ref().map(|model| model.trim().to_owned()),
        rotational: device.rotational,
        min_bytes: bytes(&device.min_size)?,
        max_bytes: bytes(&device.max_size)?,
    };
    for pattern in rule.path.iter().chain(&rule.model) {
        let advice = "use * for any text, ? for a character, [a-c] for one of some";
        glob::Pattern::new(pattern)
            .map_err(|error| format!("{pattern:?} is not a valid pattern ({}): {advice}", error.msg))?;
    }
    if rule.min_bytes.zip(rule.max_bytes).is_some_and(|(min, max)| min > max) {
        return Err("minSize is above maxSize, so the rule selects nothing: correct one of them".to_owned());
    }
    Ok(ClassedRule { rule, class: device.class.clone() })
}

#[cfg(test)]
pub(crate) mod tests {
    use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

    use super::*;

    pub(crate) fn cluster(yaml: &str) -> StorageCluster {
        let text = format!(
            "apiVersion: holdfast.dev/v1alpha1\nkind: StorageCluster\nmetadata: {{name: main, namespace: storage, uid: \
             11111111-2222-3333-4444-555555555555, generation: 1}}\nspec:\n{yaml}"
        );
        serde_saphyr::from_str(&text).unwrap()
    }

    pub(crate) fn three() -> ValidCluster {
        validate(&cluster("  storage: {volumeClaimTemplate: {size: 20Gi, storageClassName: local-path}}\n")).unwrap()
    }

    #[test]
    fn three_members_are_the_default() {
        let valid = three();
        let names: Vec<String> = valid.members().into_iter().map(|(name, _)| name).collect();
        assert_eq!(names, ["main-main-0", "main-main-1", "main-main-2"]);
        let disk = &valid.groups[0].disk;
        assert_eq!((disk.claim_bytes(), disk.file_bytes()), (20 << 30, 19200 << 20));
    }

    #[test]
    fn each_cluster_and_group_has_its_own_directory() {
        let valid = validate(&cluster("  storage: {hostPath: {path: /data/, size: 2Gi}}\n")).unwrap();
        let path = "/data/storage.main.main".to_owned();
        assert_eq!(valid.groups[0].disk, Disk::Directory { path, file_bytes: 2 << 30 });
    }

    #[test]
    fn a_device_belongs_to_the_older_cluster_if_nodes_may_be_the_same() {
        let of = |name: &str, selector: &str, second: i64| {
            let members =
                format!("  members: {{nodeSelector: {selector}}}\n  storage: {{devices: [{{path: /dev/sdb}}]}}\n");
            let mut cluster = cluster(&members);
            cluster.metadata.name = Some(name.to_owned());
            cluster.metadata.creation_timestamp =
                Some(Time(k8s_openapi::jiff::Timestamp::from_second(second).unwrap()));
            cluster
        };
        let old = of("old", "{role: storage}", 10);
        assert_eq!(device_conflict(&old, &[old.clone(), of("new", "{role: storage}", 20)]), None, "it is older");
        let problem = device_conflict(&of("new", "{}", 20), std::slice::from_ref(&old)).unwrap();
        assert_eq!(problem.reason, Reason::DevicesTaken);
        assert!(problem.message.contains("/dev/sdb") && problem.message.contains("storage/old"), "{}", problem.message);
        assert_eq!(device_conflict(&of("new", "{role: other}", 20), &[old]), None);
    }

    #[test]
    fn a_rule_that_can_select_nothing_is_refused() {
        for (rule, words) in [
            ("pathPattern: '/dev/sd[b'", "not a valid pattern"),
            ("minSize: 2Ti, maxSize: 1T", "minSize is above maxSize"),
            ("minSize: 2 TB", "2 TB"),
        ] {
            let problems = validate(&cluster(&format!("  storage: {{devices: [{{{rule}}}]}}\n"))).unwrap_err();
            assert!(problems[0].message.contains(words), "{problems:?}");
        }
    }

    #[test]
    fn all_problems_of_a_spec_are_reported_together() {
        let wrong = cluster(
            "  storage: {volumeClaimTemplate: {size: 10Mi}}\n  nodeGroups:\n  - {name: a, storage: {}}\n  - {name: a, \
             replicas: 1, storage: {volumeClaimTemplate: {size: x}}}\n",
        );
        let problems = validate(&wrong).unwrap_err();
        let reasons: Vec<Reason> = problems.iter().map(|problem| problem.reason).collect();
        assert_eq!(
            reasons,
            [Reason::InvalidStorage, Reason::InvalidStorage, Reason::InvalidNodeGroups, Reason::InvalidStorage]
        );
        assert!(problems[0].message.contains("at least 1Gi"), "{}", problems[0].message);
    }
}
