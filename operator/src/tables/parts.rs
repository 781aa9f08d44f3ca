//! [`Parts`]: the claims of a TableStore, and what each needs next. Pure.

use std::collections::BTreeMap;

use holdfast_crds::TableStore;
use holdfast_reasons::{Obstacle, Reason};
use holdfast_service_names::Kind;
use k8s_openapi::api::core::v1::PersistentVolume;
use kube::ResourceExt as _;

use super::observe::Observed;
use super::{objects, sizes};
use crate::claims::{is_ending, requested_bytes};
use crate::persistent_volumes::capacity_bytes;
use crate::service::owner::Owner as _;
use crate::service::parts::without_gaps;
use crate::service::plan::Plan;
use crate::service::sources::Source;
use crate::service::volume::ServiceVolume;

pub struct Parts<'a> {
    /// What the claims request.
    pub sizes: Vec<u64>,
    /// Up to the first claim that cannot be used.
    pub volumes: Vec<&'a ServiceVolume>,
    /// Why that one cannot.
    pub rest: Result<(), Obstacle>,
}

impl<'a> Parts<'a> {
    pub fn plan(
        plan: &mut Plan<'_, TableStore>,
        observed: &'a Observed,
        sources: &[Source],
    ) -> Result<Parts<'a>, Obstacle> {
        let store = plan.owner;
        for (part, disk) in &observed.former_disks {
            if !sources.is_empty() || !is_reserved(disk, store, *part) {
                return Err(objects::left_volume(&disk.name_any()));
            }
        }
        let servers =
            observed.servers.ok_or_else(|| Obstacle::new(Reason::ClusterNotReady, "no StorageCluster is ready yet"))?;
        let present_sizes = present_sizes(store, observed, sources)?;
        // A store that is being restored must first have all volumes of its source.
        let served = observed.served.as_ref().ok().filter(|_| sources.is_empty());
        let sizes = sizes::claim_sizes(&store.spec, servers, &present_sizes, served)?;
        let mut volumes = Vec::new();
        let mut rest = Ok(());
        for (part, bytes) in sizes.iter().enumerate() {
            let mut claim = objects::claim(store, part, *bytes, sources.get(part));
            claim.former_disk = observed.former_disks.get(&part).map(|disk| disk.name_any());
            let bound_claim = claim.plan(plan, observed.claims.get(&part)).inspect(|claim| claim.note_deletion(plan));
            match bound_claim.and_then(|claim| claim.volume.as_ref().map_err(Obstacle::clone)) {
                Ok(volume) => volumes.extend(rest.is_ok().then_some(volume)),
                Err(obstacle) if obstacle.reason == Reason::ClaimPending => rest = rest.and(Err(obstacle)),
                Err(obstacle) => return Ok(Parts { sizes, volumes, rest: Err(obstacle) }),
            }
        }
        Ok(Parts { sizes, volumes, rest })
    }
}

/// Whether an administrator has given it to the next claim of this part, as a restore from the trash does.
fn is_reserved(disk: &PersistentVolume, store: &TableStore, part: usize) -> bool {
    disk.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref()).is_some_and(|claim| {
        claim.uid.is_none()
            && claim.namespace == store.namespace()
            && claim.name == Some(objects::claim_name(store, part))
    })
}

/// Of its claims, or else of what they will begin with.
fn present_sizes(store: &TableStore, observed: &Observed, sources: &[Source]) -> Result<Vec<u64>, Obstacle> {
    let mut sizes: BTreeMap<_, _> = sources.iter().map(|source| source.bytes).enumerate().collect();
    sizes.extend(observed.former_disks.iter().filter_map(|(part, disk)| Some((*part, capacity_bytes(disk)?))));
    for (part, claim) in &observed.claims {
        if store.check_label(&claim.object).is_err() {
            continue;
        }
        if is_ending(&claim.object) && objects::known_parts(store) == 0 {
            let message = format!("the claim {} of a former store is being deleted", claim.object.name_any());
            return Err(Obstacle::new(Reason::ClaimPending, message));
        }
        sizes.extend(requested_bytes(&claim.object).map(|bytes| (*part, bytes)));
    }
    without_gaps(store, Kind::TableStore, &sizes, objects::known_parts(store))
}
