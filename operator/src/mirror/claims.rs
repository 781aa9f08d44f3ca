//! Finds the claims of a mirror. It only reads.

use std::collections::BTreeMap;
use std::sync::Arc;

use holdfast_backup_mirror::{Claim, Names};
use holdfast_backup_site::Candidate;
use holdfast_crds::names::{APART, CREATED_BY_MIRROR, CSI_DRIVER, GROUP, LABEL_TABLE_STORE};
use holdfast_crds::{MirrorRole, MirrorStanding, Volume, VolumeMirror};
use holdfast_reasons::{Obstacle, Reason};
use holdfast_wire_api::calls;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use kube::ResourceExt as _;
use kube::api::{Api, ListParams};
use kube::core::{Selector, SelectorExt as _};
use kube::runtime::reflector::ObjectRef;

use super::plan;
use crate::backup::source::{Sources, not_ready};
use crate::claims::{bound_disk, is_ending, is_ephemeral, select};
use crate::context::{Context, cached, is_filled};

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
    let siblings = siblings(&claims, &claim).await.map_err(Obstacle::of(Reason::Standby))?;
    Ok(mirrors.iter().any(|mirror| {
        let role = mirror.status.as_ref().and_then(|status| status.role);
        let expects_data = mirror.spec.role == MirrorRole::Standby || mirror.spec.take_over_after.is_some();
        let is_standby = expects_data && role != Some(MirrorStanding::Primary)
            || role == Some(MirrorStanding::Standby)
            || claim.annotations().get(CREATED_BY_MIRROR) == Some(&mirror.name_any());
        // An invalid selection may have meant this claim.
        let is_selected = plan::selector(mirror).ok().is_none_or(|selector| selects(&selector, &claim, &siblings));
        is_standby && is_selected && !is_ephemeral(&claim)
    }))
}

/// Those of the cache. While that is not filled, those of the namespace from the API server.
async fn known_mirrors(context: &Context, namespace: &str) -> kube::Result<Vec<Arc<VolumeMirror>>> {
    if context.mirrors.get().is_none_or(is_filled) {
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

    pub async fn candidates(&self, names: &Names) -> Result<Vec<Result<Candidate, Obstacle>>, Obstacle> {
        let mut candidates = Vec::new();
        let claims = self.api().list(&ListParams::default()).await.map_err(not_ready)?.items;
        for claim in &claims {
            let name = claim.name_any();
            let is_selected = selects(&self.selector, claim, &claims) && !is_ephemeral(claim);
            let disk = bound_disk(claim);
            // The provisioner names a volume before its claim is bound.
            let named = disk.clone().unwrap_or_else(|| format!("pvc-{}", claim.uid().unwrap_or_default()));
            let object = self.volume_object(&named);
            let has_traces = object.as_ref().is_some_and(|object| has_traces(names, object));
            // Kubernetes keeps a deleted claim for its pods, which go on writing.
            if !(is_selected || has_traces) || is_ending(claim) && self.sources.pods(&name).await?.is_empty() {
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
                    candidates.push(Ok(Candidate { name, volume, claim: Some(describe(claim.clone())), is_selected }))
                }
                None if disk.is_some() => {
                    candidates.push(Err(not_ready(format!("the volume {handle} of the claim {name} is lost"))));
                }
                None => {}
            }
        }
        if self.mirror.metadata.deletion_timestamp.is_some() {
            self.add_retained_volumes(names, &mut candidates).await?;
        }
        Ok(candidates)
    }

    pub fn volume_object(&self, name: &str) -> Option<Arc<Volume>> {
        self.sources.context.volumes.get()?.get(&ObjectRef::new(name))
    }

    /// Adds the volumes that have outlived their claims, so that the end of the mirror releases them too.
    async fn add_retained_volumes(
        &self,
        names: &Names,
        candidates: &mut Vec<Result<Candidate, Obstacle>>,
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
    pub async fn handle(&self, disk: &str) -> Result<Option<String>, Obstacle> {
        let disk =
            Api::<PersistentVolume>::all(self.sources.context.client.clone()).get_opt(disk).await.map_err(not_ready)?;
        Ok(disk
            .and_then(|disk| disk.spec?.csi)
            .filter(|source| source.driver == CSI_DRIVER)
            .map(|source| source.volume_handle))
    }
}

/// A TableStore gets further claims without the labels of its users, so one of its claims selects all. `claims`: those of the
/// namespace.
pub fn selects(selector: &Selector, claim: &PersistentVolumeClaim, claims: &[PersistentVolumeClaim]) -> bool {
    selector.matches(claim.labels())
        || claim.labels().contains_key(LABEL_TABLE_STORE)
            && select(claims, selector).iter().any(|other| other.metadata.name == claim.metadata.name)
}

/// What [`selects`] needs of the namespace for this claim.
pub async fn siblings(
    api: &Api<PersistentVolumeClaim>,
    claim: &PersistentVolumeClaim,
) -> kube::Result<Vec<PersistentVolumeClaim>> {
    let Some(store) = claim.labels().get(LABEL_TABLE_STORE) else { return Ok(Vec::new()) };
    Ok(api.list(&ListParams::default().labels(&format!("{LABEL_TABLE_STORE}={store}"))).await?.items)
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
pub fn portable(annotations: BTreeMap<String, String>) -> BTreeMap<String, String> {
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
