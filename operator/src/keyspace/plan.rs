//! Decides what a Keyspace needs next, and what its status is. Pure.

use holdfast_crds::names::KEYSPACE_FINALIZER;
use holdfast_crds::{DataPolicy, Keyspace, KeyspaceTls, quantity};
use holdfast_reasons::{Obstacle, Reason};
use holdfast_service_names::keyspace_volume_bytes;
use holdfast_types::units::format_size;
use holdfast_wire_api::v1;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use kube::ResourceExt as _;

use super::objects::{self, AUTHORITY_KEY, ENDPOINT, ENDPOINT_KEY};
use super::observe::Observed;
use crate::service::change::Change;
use crate::service::owner::{Owner as _, reference_to};
use crate::service::plan::{Plan, Planned, Secrets};

#[derive(PartialEq)]
pub enum Call {
    Configure(v1::KeyspaceSettings),
    /// Writes new credentials of the user to the Secret with this name.
    IssueSecret {
        name: String,
        user: String,
    },
}

pub fn serve(plan: &mut Plan<'_, Keyspace>, observed: &Observed) -> Planned<Keyspace> {
    let keyspace = plan.owner;
    let size = quantity::bytes(&keyspace.spec.size).map_err(Obstacle::of(Reason::InvalidSpec))?;
    let claim = objects::claim(keyspace, keyspace_volume_bytes(size)).plan(plan, observed.claim.as_ref())?;
    let volume = claim.volume.as_ref()?;
    plan.change(volume.record_for(keyspace)?)?;
    plan.status.volume = Some(volume.object.name_any());
    volume.note_health(&mut plan.conditions);
    claim.note_deletion(plan);

    let target = ENDPOINT.target(volume)?;
    let alias = ENDPOINT.alias(keyspace, &target, &observed.cluster_domain);
    plan.change(Change::apply(target, observed.target.as_ref()))?;
    let address = observed.target.as_ref().and_then(|target| target.spec.as_ref()?.cluster_ip.clone());

    let served = observed.served.as_ref()?;
    let present = served.settings.clone().unwrap_or_default();
    let settings = settings(keyspace, &present, &observed.cluster_domain, address.as_deref());
    plan.call((settings != present).then_some(Call::Configure(settings)))?;
    // The objects in the namespace of the users come last, so that none of them delays a revocation.
    let present_alias = observed.alias.as_ref()?;
    present_alias.iter().try_for_each(|present| keyspace.check_label(present))?;
    plan.change(Change::apply(alias, present_alias.as_ref()))?;
    secrets(plan, observed.secrets.as_ref()?, &served.authority)?;
    plan.status.endpoint = Some(objects::endpoint(keyspace));
    plan.status.address = address;
    plan.status.size = Some(quantity::exact(served.quota_bytes));
    plan.status.used_percent = Some(served.used_percent().into());
    Ok(check_ready(served, size)?)
}

pub fn delete(plan: &Plan<'_, Keyspace>, observed: &Observed) -> Planned<Keyspace> {
    let Some(observed_claim) = &observed.claim else { return Ok(()) };
    plan.change(observed_claim.release(KEYSPACE_FINALIZER))?;
    let claim = &observed_claim.object;
    // A keyspace that never had a volume has not taken over a claim that it may have found.
    let is_own = plan.status.volume.is_some() && plan.owner.check_label(claim).is_ok();
    plan.change((is_own && plan.owner.spec.deletion_policy == DataPolicy::Delete).then(|| Change::delete(claim)))
}

fn secrets(plan: &mut Plan<'_, Keyspace>, present: &Secrets, authority: &str) -> Planned<Keyspace> {
    let keyspace = plan.owner;
    let is_current = |secret: &Secret| {
        let has =
            |key, text: &str| secret.data.as_ref().and_then(|data| data.get(key)) == Some(&ByteString(text.into()));
        has(AUTHORITY_KEY, authority)
            && has(ENDPOINT_KEY, &objects::endpoint(keyspace))
            && secret.owner_references().contains(&reference_to(keyspace))
    };
    let desired = objects::secrets(keyspace);
    let due = desired
        .iter()
        .filter(|(name, _)| plan.check_secret(present, name).is_ok() && !present.get(name).is_some_and(is_current));
    plan.call(due.map(|(name, user)| Call::IssueSecret { name: name.clone(), user: (*user).to_owned() }))?;
    let names: Vec<String> = desired.into_iter().map(|(name, _)| name).collect();
    names.iter().try_for_each(|name| plan.check_secret(present, name))?;
    plan.keep_only(present, &names)?;
    plan.status.secrets = names;
    Ok(())
}

/// `address`: that of the Service of the servers.
fn settings(
    keyspace: &Keyspace,
    present: &v1::KeyspaceSettings,
    cluster_domain: &str,
    address: Option<&str>,
) -> v1::KeyspaceSettings {
    let spec = &keyspace.spec;
    let tls = match spec.tls {
        KeyspaceTls::Mutual => v1::KeyspaceTls::Mutual,
        KeyspaceTls::Server => v1::KeyspaceTls::Server,
        KeyspaceTls::None => v1::KeyspaceTls::None,
    };
    let further = address.into_iter().chain(spec.server_names.iter().map(|name| name.trim())).map(str::to_owned);
    v1::KeyspaceSettings {
        tls: tls.into(),
        names: ENDPOINT.host_names(keyspace, cluster_domain).into_iter().chain(further).collect(),
        url: objects::endpoint(keyspace),
        authority_generation: spec.credentials_generation.unwrap_or(0).unsigned_abs(),
        history_seconds: spec.history_seconds.unwrap_or(0).unsigned_abs().into(),
        progress_interval_ms: present.progress_interval_ms,
    }
}

/// `size`: that of its spec.
fn check_ready(served: &v1::KeyspaceStatus, size: u64) -> Result<(), Obstacle> {
    let quota = format_size(served.quota_bytes);
    if served.is_importing {
        let meaning = Reason::Importing.meanings()[0];
        Err(Obstacle::new(Reason::Importing, format!("{}: {}", meaning.text, meaning.action)))
    } else if served.quota_bytes < size {
        Err(Obstacle::new(
            Reason::ClaimPending,
            format!("it serves with {quota} while its claim grows; the events of the claim say why if it stays"),
        ))
    } else if served.used_percent() == 100 {
        Err(Keyspace::obstacle(
            Reason::KeyspaceFull,
            format_args!("its keys, values and history have reached {quota}, so it refuses puts"),
        ))
    } else {
        Ok(())
    }
}
