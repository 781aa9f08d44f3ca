//! Finds the claims of a mirror, and creates those of a standby. I/O.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::FutureExt as _;
use holdfast_backup_mirror::{Claim, Failure, Member, Names};
use holdfast_backup_site::Candidate;
use holdfast_crds::names::{APART, CREATED_BY_MIRROR, CSI_DRIVER, GROUP};
use holdfast_crds::{MirrorRole, MirrorStanding, S3Store, Volume, VolumeMirror, quantity};
use holdfast_reasons::Reason;
use holdfast_service_names::{KEYSPACE_POOL, S3_POOL, SHARE_POOL};
use holdfast_wire_api::calls;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;
use kube::ResourceExt as _;
use kube::api::{Api, ListParams, Patch, PatchParams, PostParams};
use kube::core::{Selector, SelectorExt as _};
use kube::runtime::reflector::ObjectRef;
use serde_json::{Value, json};

use super::plan;
use crate::backup::source::{Sources, not_ready};
use crate::claims::{bound_disk, is_ending, is_ephemeral};
use crate::conditions::Obstacle;
use crate::context::{Context, cached};
use crate::persistent_volumes::{SELECTED_NODE, some_node};
use crate::s3;
use crate::service::owner::Stop;

/// For each member. A record of the journal has them once for each point.
const ANNOTATION_BYTES_MAX: usize = 1024;

pub struct Claims<'a> {
    pub sources: Sources<'a>,
    pub mirror: &'a VolumeMirror,
    pub selector: Selector,
}

/// Whether a new volume is for a claim that a standby selects. It then gets the data of the mirror before anything uses it.
/// `claim`: its namespace and its name.
pub async fn is_awaited(context: &Context, claim: Option<(String, String)>) -> Result<bool, Obstacle> {
    let Some((namespace, name)) = claim else { return Ok(false) };
    let mut mirrors = known_mirrors(context, &namespace).await.map_err(Obstacle::of(Reason::Standby))?;
    mirrors.retain(|mirror| {
        mirror.namespace().as_ref() == Some(&namespace) && mirror.metadata.deletion_timestamp.is_none()
    });
    if mirrors.is_empty() {
        return Ok(false);
    }
    let claims = Api::<PersistentVolumeClaim>::namespaced(context.client.clone(), &namespace);
    let Some(claim) = claims.get_opt(&name).await.map_err(Obstacle::of(Reason::Standby))? else { return Ok(false) };
    Ok(mirrors.iter().any(|mirror| {
        let role = mirror.status.as_ref().and_then(|status| status.role);
        let expects_data = mirror.spec.role == MirrorRole::Standby || mirror.spec.take_over_after.is_some();
        let is_standby = expects_data && role != Some(MirrorStanding::Primary)
            || role == Some(MirrorStanding::Standby)
            || claim.annotations().get(CREATED_BY_MIRROR) == Some(&mirror.name_any());
        is_standby
            && !is_ephemeral(&claim)
            && plan::selector(mirror).is_ok_and(|selector| selector.matches(claim.labels()))
    }))
}

/// Those of the cache. While that is not filled, those of the namespace from the API server.
async fn known_mirrors(context: &Context, namespace: &str) -> kube::Result<Vec<Arc<VolumeMirror>>> {
    if context.mirrors.get().is_none_or(|mirrors| matches!(mirrors.wait_until_ready().now_or_never(), Some(Ok(())))) {
        return Ok(cached(&context.mirrors));
    }
    match Api::<VolumeMirror>::namespaced(context.client.clone(), namespace).list(&ListParams::default()).await {
        // The definition of the kind, or the right to it, was not installed with an update.
        Err(kube::Error::Api(status)) if matches!(status.code, 403 | 404) => Ok(Vec::new()),
        listed => Ok(listed?.into_iter().map(Arc::new).collect()),
    }
}

impl Claims<'_> {
    pub fn api(&self) -> Api<PersistentVolumeClaim> {
        Api::namespaced(self.sources.context.client.clone(), self.sources.namespace)
    }

    pub async fn candidates(&self, names: &Names) -> Result<Vec<Result<Candidate, Failure>>, Obstacle> {
        let mut candidates = Vec::new();
        for claim in self.api().list(&ListParams::default()).await.map_err(not_ready)? {
            let name = claim.name_any();
            let is_selected = self.selector.matches(claim.labels()) && !is_ephemeral(&claim);
            let disk = bound_disk(&claim);
            // The provisioner names a volume before its claim is bound.
            let named = disk.clone().unwrap_or_else(|| format!("pvc-{}", claim.uid().unwrap_or_default()));
            let object = self.volume_object(&named);
            let has_traces = object.as_ref().is_some_and(|object| has_traces(names, object));
            // Kubernetes keeps a deleted claim for its pods, which go on writing.
            if !(is_selected || has_traces) || is_ending(&claim) && self.sources.pods(&name).await?.is_empty() {
                continue;
            }
            if object.as_ref().is_some_and(|object| object.spec.cluster_ref != self.sources.cluster) {
                let message = format!("the claim {name} belongs to another StorageCluster than the store");
                return Err(Obstacle::new(Reason::InvalidMirror, message));
            }
            let handle = if object.is_some() || disk.is_none() { Some(named) } else { self.handle(&named).await? };
            let Some(handle) = handle else { continue };
            match calls::volume(&self.sources.client, &handle).await.map_err(not_ready)? {
                Some(volume) => {
                    candidates.push(Ok(Candidate { name, volume, claim: Some(describe(claim)), is_selected }))
                }
                None if disk.is_some() => {
                    candidates.push(Err(not_ready(format!("the volume {handle} of the claim {name} is lost")).into()));
                }
                None => {}
            }
        }
        if self.mirror.metadata.deletion_timestamp.is_some() {
            self.add_retained_volumes(names, &mut candidates).await?;
        }
        Ok(candidates)
    }

    /// Creates or grows the claim of a member. It always fails, with what the claim waits for.
    pub async fn provide(&self, member: &Member, has_volume: bool) -> Obstacle {
        let (namespace, name) = (self.sources.namespace, &member.name);
        let verb = if has_volume { "grown" } else { "created" };
        let message = format!(
            "the claim {name} is being {verb}; if it stays, run: kubectl holdfast explain pvc {namespace}/{name}"
        );
        self.request(member, has_volume).await.err().unwrap_or(Obstacle::new(Reason::ClaimPending, message))
    }

    pub fn volume_object(&self, name: &str) -> Option<Arc<Volume>> {
        self.sources.context.volumes.get()?.get(&ObjectRef::new(name))
    }

    /// Adds the volumes that have outlived their claims, so that the end of the mirror releases them too.
    async fn add_retained_volumes(
        &self,
        names: &Names,
        candidates: &mut Vec<Result<Candidate, Failure>>,
    ) -> Result<(), Obstacle> {
        for object in cached(&self.sources.context.volumes) {
            let name = object.name_any();
            if has_traces(names, &object) && candidates.iter().flatten().all(|other| other.volume.name != name) {
                let volume = calls::volume(&self.sources.client, &name).await.map_err(not_ready)?;
                candidates.extend(volume.map(|volume| Ok(Candidate { name, volume, claim: None, is_selected: false })));
            }
        }
        Ok(())
    }

    /// `None`: the PersistentVolume is not of Holdfast.
    async fn handle(&self, disk: &str) -> Result<Option<String>, Obstacle> {
        let disk =
            Api::<PersistentVolume>::all(self.sources.context.client.clone()).get_opt(disk).await.map_err(not_ready)?;
        Ok(disk
            .and_then(|disk| disk.spec?.csi)
            .filter(|source| source.driver == CSI_DRIVER)
            .map(|source| source.volume_handle))
    }

    async fn request(&self, member: &Member, has_volume: bool) -> Result<(), Obstacle> {
        let name = &member.name;
        let refused = |error: kube::Error| Obstacle::new(Reason::ClaimPending, format!("the claim {name}: {error}"));
        let patch =
            async |patch: Value| self.api().patch(name, &PatchParams::default(), &Patch::Merge(patch)).await.map(drop);
        let resources = json!({ "requests": { "storage": quantity::exact(member.size_bytes) } });
        if has_volume {
            return patch(json!({ "spec": { "resources": resources } })).await.map_err(refused);
        }
        let node = async || some_node(self.sources.context, name).await.map_err(refused)?;
        let Some(claim) = self.api().get_opt(name).await.map_err(refused)? else {
            if member.pool() == Some(S3_POOL) && self.request_part(member).await? {
                return Ok(());
            }
            let mut claim = self.object(member).await?;
            claim["metadata"]["annotations"][CREATED_BY_MIRROR] = json!(self.mirror.name_any());
            claim["metadata"]["annotations"][SELECTED_NODE] = json!(node().await?);
            claim["spec"]["resources"] = resources;
            let claim = serde_json::from_value(claim).expect("it is a claim");
            return self.api().create(&PostParams::default(), &claim).await.map(drop).map_err(refused);
        };
        let is_bound = claim.spec.as_ref().is_some_and(|spec| spec.volume_name.is_some());
        if claim.metadata.deletion_timestamp.is_some() {
            return Ok(());
        }
        if !self.selector.matches(claim.labels()) || is_bound && self.is_of_other_driver(&claim).await? {
            let message =
                format!("the claim {name} exists at this site, and is not selected or is no volume of Holdfast");
            return Err(Obstacle::new(Reason::NameTaken, message));
        }
        if is_bound || claim.annotations().contains_key(SELECTED_NODE) {
            return Ok(());
        }
        patch(json!({ "metadata": { "annotations": { SELECTED_NODE: node().await? } } })).await.map_err(refused)
    }

    /// An S3Store adds data volumes only while it is served, so the mirror creates those of a standby. Returns whether this
    /// site has the S3Store.
    async fn request_part(&self, member: &Member) -> Result<bool, Obstacle> {
        let (context, namespace) = (self.sources.context, self.sources.namespace);
        let part = s3::plan::part_of_claim(&member.name).filter(|_| namespace == self.sources.cluster.namespace);
        let Some((store, part)) = part else { return Ok(false) };
        let store = Api::<S3Store>::all(context.client.clone()).get_opt(store).await.map_err(not_ready)?;
        let Some(store) = store.filter(|store| store.metadata.deletion_timestamp.is_none()) else { return Ok(false) };
        // The S3Store creates its first claim itself, and takes a gap for a loss.
        let Some(previous) = part.checked_sub(1) else { return Ok(true) };
        let previous = self.api().get_opt(&s3::plan::claim_name(&store, previous)).await.map_err(not_ready)?;
        if previous.as_ref().and_then(bound_disk).is_none() {
            return Ok(true);
        }
        let mut claim = s3::plan::claim(&store, namespace, part, member.size_bytes, None);
        // It gets its data from the mirror, so it may replace one that was deleted.
        claim.had_volume = false;
        match claim.provide(context).await {
            Err(Stop::Kubernetes(error)) => {
                Err(Obstacle::new(Reason::ClaimPending, format!("the claim {}: {error}", member.name)))
            }
            Err(Stop::Obstacle(obstacle)) => Err(obstacle),
            Ok(_) => Ok(true),
        }
    }

    async fn is_of_other_driver(&self, claim: &PersistentVolumeClaim) -> Result<bool, Obstacle> {
        let disk = claim.spec.as_ref().and_then(|spec| spec.volume_name.as_deref());
        Ok(self.handle(disk.unwrap_or_default()).await?.is_none())
    }

    /// Without its size, and the annotations of this site.
    async fn object(&self, member: &Member) -> Result<Value, Obstacle> {
        let name = &member.name;
        let pool = member.pool();
        if let Some(pool @ (KEYSPACE_POOL | S3_POOL)) = pool {
            let kind = if pool == S3_POOL { "S3Store" } else { "Keyspace" };
            let message =
                format!("the claim {name} belongs to a {kind}; create that object at this site, as at the primary");
            return Err(Obstacle::new(Reason::ClaimPending, message));
        }
        // A primary without Kubernetes has no claims. What a user of a raw device has written must never be mounted.
        let claim = member.claim.clone().unwrap_or_else(|| {
            let (mode, volume_mode) =
                if pool == Some(SHARE_POOL) { ("ReadWriteMany", "Filesystem") } else { ("ReadWriteOnce", "Block") };
            let labels = self.mirror.spec.selector.as_ref().and_then(|selector| selector.match_labels.clone());
            let (access_modes, labels) = (vec![mode.to_owned()], labels.unwrap_or_default());
            Claim { access_modes, volume_mode: volume_mode.to_owned(), labels, ..Claim::default() }
        });
        let invalid = |message: String| Obstacle::new(Reason::InvalidMirror, message);
        if !self.selector.matches(&claim.labels) {
            return Err(invalid(format!(
                "spec.selector does not select the claim {name} of the primary; use its selector"
            )));
        }
        let class = self.mirror.spec.storage_class_name.clone().unwrap_or(claim.storage_class);
        let classes = Api::<StorageClass>::all(self.sources.context.client.clone());
        let found = if class.is_empty() { None } else { classes.get_opt(&class).await.map_err(not_ready)? };
        if found.is_none_or(|found| found.provisioner != CSI_DRIVER) {
            return Err(invalid(format!(
                "this site has no StorageClass {class:?} of Holdfast; set spec.storageClassName"
            )));
        }
        Ok(json!({
            "metadata": { "name": name, "labels": claim.labels, "annotations": portable(claim.annotations) },
            "spec": { "accessModes": claim.access_modes, "volumeMode": claim.volume_mode, "storageClassName": class },
        }))
    }
}

fn has_traces(names: &Names, object: &Volume) -> bool {
    object.status.as_ref().is_some_and(|status| {
        let holder = status.attachment.as_ref().map_or("", |attachment| &attachment.node);
        names.has_traces(holder, status.snapshots.iter().map(|snapshot| snapshot.name.as_str()))
    })
}

fn describe(claim: PersistentVolumeClaim) -> Claim {
    let spec = claim.spec.unwrap_or_default();
    Claim {
        storage_class: spec.storage_class_name.unwrap_or_default(),
        access_modes: spec.access_modes.unwrap_or_default(),
        volume_mode: spec.volume_mode.unwrap_or_else(|| "Filesystem".into()),
        labels: claim.metadata.labels.unwrap_or_default(),
        annotations: portable(claim.metadata.annotations.unwrap_or_default()),
    }
}

/// Those of programs such as Helm, which recognise their claims by them. The shortest are taken first.
fn portable(annotations: BTreeMap<String, String>) -> BTreeMap<String, String> {
    let is_of_site = |key: &str| {
        let domain = key.split_once('/').map_or("", |(domain, _)| domain);
        key != APART && ["kubernetes.io", "k8s.io", GROUP].iter().any(|own| domain.ends_with(own))
    };
    let mut portable: Vec<(String, String)> = annotations.into_iter().filter(|(key, _)| !is_of_site(key)).collect();
    portable.sort_by_key(|(key, value)| key.len() + value.len());
    let mut bytes = 0;
    portable.retain(|(key, value)| {
        bytes += key.len() + value.len();
        bytes <= ANNOTATION_BYTES_MAX
    });
    portable.into_iter().collect()
}
