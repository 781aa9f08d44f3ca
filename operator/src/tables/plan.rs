//! Decides what a TableStore needs next, and what its status is. Pure.

use holdfast_crds::names::TABLE_STORE_FINALIZER;
use holdfast_crds::{DataPolicy, TableStore, quantity};
use holdfast_reasons::{Obstacle, Reason};
use holdfast_service_names::tables::size_of_store;
use holdfast_types::units::format_size;
use holdfast_wire_api::v1;
use kube::ResourceExt as _;

use super::call::Call;
use super::keys;
use super::objects::{self, ENDPOINT};
use super::observe::Observed;
use super::parts::Parts;
use crate::service::certificate::Certificate;
use crate::service::change::Change;
use crate::service::owner::Owner as _;
use crate::service::plan::{Plan, Planned};
use crate::service::volume::ServiceVolume;

pub fn serve(plan: &mut Plan<'_, TableStore>, observed: &Observed) -> Planned<TableStore> {
    if let (Ok(stored_keys), Ok(secrets)) = (&observed.keys, &observed.secrets)
        && objects::known_parts(plan.owner) > 0
    {
        keys::rotate(plan, stored_keys, secrets);
    }
    let sources = observed.sources.as_ref()?;
    let parts = Parts::plan(plan, observed, sources);
    // No problem of a claim delays the end of a key.
    if objects::known_parts(plan.owner) > 0
        && let Ok(stored_keys) = &observed.keys
    {
        keys::revoke(plan, stored_keys)?;
    }
    let Parts { sizes, volumes, rest } = parts?;
    // A restore waits for all its volumes, since the sources are forgotten once the first is recorded.
    if volumes.len() < plan.status.volumes.len().max(sources.len()).max(1) {
        return Ok(rest?);
    }
    let first_part = volumes[0];
    // An empty volume in place of the recorded one must get no further parts.
    let record = first_part.record_for(plan.owner).inspect_err(|_| plan.claim_changes.clear())?;
    plan.change(record)?;
    plan.status.volumes = volumes.iter().map(|volume| volume.object.name_any()).collect();
    volumes.iter().for_each(|volume| volume.note_health(&mut plan.conditions));
    let served = observed.served.as_ref()?;
    check_served(served, sizes.len())?;
    plan.status.size = Some(quantity::exact(served.size_bytes));
    plan.status.used_percent = Some(served.used_percent().into());
    plan.status.parts = Some(served.parts.len() as i32);
    plan.status.tables = Some(served.table_count as i32);
    admit_clients(plan, observed, first_part, served)?;
    rest?;
    if !sources.is_empty() {
        return Err(Obstacle::new(Reason::ClaimPending, "it has its data, and gets its size next").into());
    }
    for volume in volumes {
        volume.volume.server().map_err(|error| volume.unserved(&error))?;
    }
    Ok(check_ready(served, &sizes)?)
}

pub fn delete(plan: &Plan<'_, TableStore>, observed: &Observed) -> Planned<TableStore> {
    let store = plan.owner;
    plan.change(observed.claims.values().filter_map(|claim| claim.release(TABLE_STORE_FINALIZER)))?;
    if store.spec.deletion_policy == DataPolicy::Retain {
        return Ok(());
    }
    let claims = observed.claims.values().map(|claim| &claim.object);
    // A store that was never served has not taken over the claims that it may have found. Those of its restore are its own.
    let claims = claims.filter(|claim| {
        let has_source =
            store.spec.source.is_some() && claim.spec.as_ref().is_some_and(|spec| spec.data_source_ref.is_some());
        objects::known_parts(store) > 0 || has_source && claim.creation_timestamp() >= store.creation_timestamp()
    });
    plan.change(claims.filter(|claim| store.check_label(*claim).is_ok()).map(Change::delete))
}

/// Provides the keys, the settings, the Services and the Secrets.
fn admit_clients(
    plan: &mut Plan<'_, TableStore>,
    observed: &Observed,
    first_part: &ServiceVolume,
    served: &v1::TableStoreStatus,
) -> Planned<TableStore> {
    let store = plan.owner;
    let stored_keys = observed.keys.as_ref()?;
    keys::revoke(plan, stored_keys)?;

    let target = ENDPOINT.target(first_part)?;
    let alias = ENDPOINT.alias(store, &target, &observed.cluster_domain);
    plan.change(Change::apply(target, observed.target.as_ref()))?;
    plan.status.address = observed.target.as_ref().and_then(|target| target.spec.as_ref()?.cluster_ip.clone());

    let secrets = observed.secrets.as_ref()?;
    let tls_secret = store.spec.tls_secret.as_ref();
    let namespace = store.namespace().unwrap_or_default();
    let certificate = Certificate::read(&namespace, tls_secret, tls_secret.and_then(|name| secrets.get(name)))?;
    let host_names = ENDPOINT.host_names(store, &observed.cluster_domain);
    let settings = v1::TableSettings {
        plain_http: store.spec.plain_http,
        names: host_names.into_iter().chain(plan.status.address.clone()).collect(),
        certificate: certificate.chain.clone(),
        certificate_key: String::new(),
    };
    if served.settings.as_ref() != Some(&settings) {
        plan.call([Call::Configure(v1::TableSettings { certificate_key: certificate.key.clone(), ..settings })])?;
    }

    let present_alias = observed.alias.as_ref()?;
    present_alias.iter().try_for_each(|present| store.check_label(present))?;
    plan.change(Change::apply(alias, present_alias.as_ref()))?;
    plan.status.endpoint = Some(objects::url(store));
    keys::publish(plan, stored_keys, secrets, certificate.authority(&served.authority))
}

fn check_served(served: &v1::TableStoreStatus, claim_count: usize) -> Result<(), Obstacle> {
    if served.lacks_volume(claim_count) {
        let cause = format!("it has {} parts, and there are claims for {claim_count}", served.parts.len());
        return Err(TableStore::obstacle(Reason::ClaimLost, cause));
    }
    if served.served && !served.authority.is_empty() {
        return Ok(());
    }
    check_answers(served)?;
    if served.served || served.problems.is_empty() {
        return Err(Obstacle::new(Reason::NoServer, "its servers are opening it"));
    }
    Err(TableStore::obstacle(Reason::PartsDiffer, served.problems.join("; ")))
}

fn check_answers(served: &v1::TableStoreStatus) -> Result<(), Obstacle> {
    match served.parts.iter().find(|part| !part.answered) {
        Some(part) => Err(Obstacle::new(Reason::NoServer, format!("no server answers for its part {}", part.number))),
        None => Ok(()),
    }
}

/// `sizes`: what its claims request.
fn check_ready(served: &v1::TableStoreStatus, sizes: &[u64]) -> Result<(), Obstacle> {
    check_answers(served)?;
    if !served.problems.is_empty() {
        return Err(Obstacle::new(Reason::ServerFailed, served.problems.join("; ")));
    }
    if served.parts.len() < sizes.len() || served.size_bytes < size_of_store(sizes) {
        let size = format_size(served.size_bytes);
        let message = format!("it serves with {size} while its claims begin or grow; their events say why if it stays");
        return Err(Obstacle::new(Reason::ClaimPending, message));
    }
    if let Some(part) = served.parts.iter().find(|part| part.used_percent() == 100) {
        let cause = format!("its part {} is full, so it refuses writes that need space", part.number);
        return Err(TableStore::obstacle(Reason::TableStoreFull, cause));
    }
    Ok(())
}
