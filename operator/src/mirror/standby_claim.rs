//! Creates or grows the claim of a member at a standby: observe, a pure plan, act.

use holdfast_backup_mirror::{Claim, Member};
use holdfast_crds::names::{CREATED_BY_MIRROR, CSI_DRIVER};
use holdfast_crds::{S3Store, Service, TableStore, VolumeMirror, quantity};
use holdfast_reasons::{Obstacle, Reason};
use holdfast_service_names::Kind;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, PersistentVolumeClaimSpec, VolumeResourceRequirements};
use k8s_openapi::api::storage::v1::StorageClass;
use kube::ResourceExt as _;
use kube::api::{Api, ObjectMeta};
use kube::core::{Selector, SelectorExt as _};
use serde_json::json;

use super::claims::{Claims, portable, selects, siblings};
use crate::backup::source::Sources;
use crate::claims::{bound_disk, requested_bytes};
use crate::object::Object;
use crate::persistent_volumes::SELECTED_NODE;
use crate::s3::store::objects as s3;
use crate::service::change::{Change, StepError};
use crate::service::owner::Owner as _;
use crate::service::parts::{claim_name, part_of_claim};
use crate::tables::objects as tables;

enum Observed {
    Present {
        claim: Box<PersistentVolumeClaim>,
        is_of_other_driver: bool,
        is_selected: bool,
    },
    /// The member is a part of a store of this site, and `is_next` if the part before it is bound.
    MissingPart {
        creation: Change,
        is_next: bool,
    },
    Missing {
        has_class: bool,
    },
}

struct Request<'a> {
    mirror: &'a VolumeMirror,
    selector: &'a Selector,
    member: &'a Member,
    has_volume: bool,
}

/// Takes the next step. Kubernetes provides the volume later.
pub async fn request(claims: &Claims<'_>, member: &Member, has_volume: bool) -> Result<(), StepError> {
    let request = Request { mirror: claims.mirror, selector: &claims.selector, member, has_volume };
    match request.plan(&observe(claims, &request).await?)? {
        Some(change) => change.carry_out(claims.sources.context).await,
        None => Ok(()),
    }
}

async fn observe(claims: &Claims<'_>, request: &Request<'_>) -> Result<Observed, StepError> {
    let client = || claims.sources.context.client.clone();
    let name = &request.member.name;
    if let Some(claim) = claims.api().get_opt(name).await? {
        let is_of_other_driver = match claim.spec.as_ref().and_then(|spec| spec.volume_name.as_ref()) {
            Some(disk) => claims.handle(disk).await?.is_none(),
            None => false,
        };
        let is_selected = selects(request.selector, &claim, &siblings(&claims.api(), &claim).await?);
        return Ok(Observed::Present { claim: Box::new(claim), is_of_other_driver, is_selected });
    }
    if let Some(kind) = request.kind()
        && let Some((store, part)) = part_of_claim(kind, name)
        && let Some(creation) = part_creation(claims, kind, store, part, request.member.size_bytes).await?
    {
        let is_next = part > 0
            && claims.api().get_opt(&claim_name(kind, store, part - 1)).await?.as_ref().and_then(bound_disk).is_some();
        return Ok(Observed::MissingPart { creation, is_next });
    }
    let class = match &*request.claim().storage_class {
        "" => None,
        name => Api::<StorageClass>::all(client()).get_opt(name).await?,
    };
    Ok(Observed::Missing { has_class: class.is_some_and(|class| class.provisioner == CSI_DRIVER) })
}

/// The claim gets its data from the mirror, so it may replace one that was deleted. `None`: this site lacks the store.
async fn part_creation(
    claims: &Claims<'_>,
    kind: Kind,
    store: &str,
    part: usize,
    bytes: u64,
) -> Result<Option<Change>, kube::Error> {
    let Sources { context, namespace, cluster, .. } = &claims.sources;
    Ok(match kind {
        Kind::S3Store if *namespace == cluster.namespace => {
            let store = Api::<S3Store>::all(context.client.clone()).get_opt(store).await?;
            store
                .filter(|store| !store.is_deleted())
                .map(|store| s3::claim(&store, namespace, part, bytes).replacement())
        }
        Kind::TableStore => {
            let store = context.get::<TableStore>(namespace, store).await?;
            store
                .filter(|store| !store.is_deleted())
                .map(|store| tables::claim(&store, part, bytes, None).replacement())
        }
        Kind::S3Store | Kind::Share | Kind::Keyspace => None,
    })
}

impl Request<'_> {
    fn plan(&self, observed: &Observed) -> Result<Option<Change>, Obstacle> {
        match observed {
            Observed::Present { claim, .. } if self.has_volume => {
                let growth = Change::merge(&**claim, json!({ "spec": { "resources": self.resources() } }));
                Ok((requested_bytes(claim) < Some(self.member.size_bytes)).then_some(growth))
            }
            Observed::Present { claim, .. } if claim.metadata.deletion_timestamp.is_some() => Ok(None),
            Observed::Present { claim, is_of_other_driver, is_selected } => {
                if *is_of_other_driver || !is_selected {
                    let message = format!(
                        "the claim {} exists at this site, and is not selected or is no volume of Holdfast",
                        self.member.name
                    );
                    return Err(Obstacle::new(Reason::NameTaken, message));
                }
                let is_bound = claim.spec.as_ref().is_some_and(|spec| spec.volume_name.is_some());
                Ok((!is_bound && !claim.annotations().contains_key(SELECTED_NODE))
                    .then(|| Change::select_node(&**claim)))
            }
            // A store creates its first claim itself, and takes a gap for a loss. It adds others only while it is served.
            Observed::MissingPart { creation, is_next } => Ok(is_next.then(|| creation.clone())),
            Observed::Missing { has_class } => self.creation(*has_class).map(Some),
        }
    }

    fn creation(&self, has_class: bool) -> Result<Change, Obstacle> {
        let name = &self.member.name;
        if let Some(object) = self.kind().and_then(|kind| Service::from(kind).object()) {
            let message = format!(
                "the claim {name} belongs to a {}; create that object at this site, as at the primary",
                object.resource.kind
            );
            return Err(Obstacle::new(Reason::ClaimPending, message));
        }
        let Claim { storage_class, access_modes, volume_mode, labels, annotations } = self.claim();
        if !self.selector.matches(&labels) {
            let message = format!("spec.selector does not select the claim {name} of the primary; use its selector");
            return Err(Obstacle::new(Reason::InvalidMirror, message));
        }
        if !has_class {
            let message =
                format!("this site has no StorageClass {storage_class:?} of Holdfast; set spec.storageClassName");
            return Err(Obstacle::new(Reason::InvalidMirror, message));
        }
        let mut annotations = portable(annotations);
        annotations.insert(CREATED_BY_MIRROR.into(), self.mirror.name_any());
        let metadata = ObjectMeta {
            name: Some(name.clone()),
            namespace: self.mirror.namespace(),
            labels: Some(labels),
            annotations: Some(annotations),
            ..Default::default()
        };
        let spec = PersistentVolumeClaimSpec {
            access_modes: Some(access_modes),
            volume_mode: Some(volume_mode),
            storage_class_name: Some(storage_class),
            resources: Some(self.resources()),
            ..Default::default()
        };
        Ok(Change::CreateClaim(Object(json!(PersistentVolumeClaim { metadata, spec: Some(spec), status: None }))))
    }

    /// As this site is to have it.
    fn claim(&self) -> Claim {
        // A primary without Kubernetes has no claims. What a user of a raw device has written must never be mounted.
        let claim = self.member.claim.clone().unwrap_or_else(|| {
            let is_share = self.kind() == Some(Kind::Share);
            Claim {
                access_modes: vec![if is_share { "ReadWriteMany" } else { "ReadWriteOnce" }.into()],
                volume_mode: if is_share { "Filesystem" } else { "Block" }.into(),
                labels: self
                    .mirror
                    .spec
                    .selector
                    .as_ref()
                    .and_then(|selector| selector.match_labels.clone())
                    .unwrap_or_default(),
                ..Claim::default()
            }
        });
        Claim { storage_class: self.mirror.spec.storage_class_name.clone().unwrap_or(claim.storage_class), ..claim }
    }

    fn kind(&self) -> Option<Kind> {
        self.member.pool().and_then(Kind::of_pool)
    }

    fn resources(&self) -> VolumeResourceRequirements {
        VolumeResourceRequirements {
            requests: Some([("storage".into(), quantity::exact(self.member.size_bytes))].into()),
            limits: None,
        }
    }
}
