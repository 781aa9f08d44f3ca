//! `holdfast explain …`.

use anyhow::{Result, bail};
use holdfast_service_names::Kind;
use holdfast_views::Reason;
use holdfast_wire_api::v1;
use serde_json::json;

use crate::args::{ClusterOptions, Explain, Subject};
use crate::client::{Cluster, block_on, open};
use crate::named::{self, Named};
use crate::output::{print_error, print_json, print_line};
use crate::{health, mirror, service, show, volume};

/// Labels that the operator sets on a volume: the name and the namespace of its PersistentVolumeClaim.
const LABEL_CLAIM: &str = "holdfast.dev/pvc";
const LABEL_CLAIM_NAMESPACE: &str = "holdfast.dev/pvc-namespace";

pub fn run(cluster: ClusterOptions, options: Explain) -> Result<()> {
    if let Subject::Host { prefer_nbd } = options.subject {
        return explain_host(prefer_nbd, options.json);
    }
    let cluster = &open(cluster)?;
    let reasons = block_on(async {
        match options.subject {
            Subject::Host { .. } => unreachable!("it needs no cluster, and was answered above"),
            Subject::Cluster => of_subject(cluster, v1::SubjectKind::Cluster, "").await,
            Subject::Volume { name } => of_subject(cluster, v1::SubjectKind::Volume, &name).await,
            Subject::Pvc { claim } => {
                of_subject(cluster, v1::SubjectKind::Volume, &volume_of_claim(cluster, &claim).await?).await
            }
            Subject::Node { name } => of_subject(cluster, v1::SubjectKind::Node, &name).await,
            Subject::Disk { name } => of_subject(cluster, v1::SubjectKind::Disk, &name).await,
            Subject::Service(service) => of_service(cluster, service.kind, &service.name).await,
            Subject::Mirror { name, store } => Ok(Vec::from_iter(mirror::view(cluster, &store, &name).await?.problem)),
        }
    })?;
    if options.json {
        return print_json(&json!(reasons));
    }
    if reasons.is_empty() {
        print_line!("no problems found");
    }
    print(&reasons);
    Ok(())
}

pub fn print(reasons: &[Reason]) {
    for reason in reasons {
        print_line!("{}: {}", reason.code, reason.message);
        if let Some(action) = reason.remedy() {
            print_line!("  what to do: {action}");
        }
    }
}

async fn of_subject(cluster: &Cluster, kind: v1::SubjectKind, name: &str) -> Result<Vec<Reason>> {
    let mut reasons = match ask_leader(cluster, kind, name).await {
        Ok(reasons) => reasons,
        Err(error) if health::is_refused_by_leader(&error) => return Err(error),
        // Without a leader of the metadata plane, each node can still report its own problems.
        Err(error) => return Ok(health::query_each_node(cluster, error).await?.iter().map(Reason::from).collect()),
    };
    match concerned_volumes(cluster, kind, name).await {
        Ok(volumes) => reasons.extend(service::problems::of(cluster, &volumes).await),
        Err(error) => print_error(&format!("warning: cannot ask the services for their problems: {error:#}")),
    }
    Ok(reasons)
}

async fn of_service(cluster: &Cluster, kind: Kind, name: &str) -> Result<Vec<Reason>> {
    let service = Named::service(cluster, kind, name).await?;
    let mut reasons = Vec::new();
    for volume in &service.volumes {
        for mut reason in ask_leader(cluster, v1::SubjectKind::Volume, &volume.volume_id).await? {
            if service.has_parts && !reason.message.contains(&volume.name) {
                reason.message = format!("volume {}: {}", volume.name, reason.message);
            }
            reasons.push(reason);
        }
    }
    reasons.extend(service::problems::of(cluster, &service.volumes).await);
    Ok(reasons)
}

async fn ask_leader(cluster: &Cluster, kind: v1::SubjectKind, name: &str) -> Result<Vec<Reason>> {
    let request = &v1::ExplainRequest { kind: kind.into(), name: name.to_owned() };
    let response = cluster.call(|mut client| async move { client.explain(request.clone()).await }).await?;
    Ok(response.reasons.iter().map(Reason::from).collect())
}

/// The volumes whose services belong to the explanation of this subject.
async fn concerned_volumes(cluster: &Cluster, kind: v1::SubjectKind, name: &str) -> Result<Vec<v1::Volume>> {
    match kind {
        v1::SubjectKind::Cluster => show::volumes(cluster, false).await,
        v1::SubjectKind::Volume => {
            let volume = volume::get(cluster, name).await?;
            match volume.part().filter(|part| part.kind.has_parts()) {
                Some(part) => named::siblings(cluster, part).await,
                None => Ok(vec![volume]),
            }
        }
        _ => Ok(Vec::new()),
    }
}

async fn volume_of_claim(cluster: &Cluster, claim: &str) -> Result<String> {
    let parts = claim.split_once('/').filter(|(namespace, name)| !namespace.is_empty() && !name.is_empty());
    let Some((namespace, name)) = parts else { bail!("{claim} is not NAMESPACE/NAME") };
    let has = |volume: &v1::Volume, label: &str, value: &str| volume.labels.get(label).is_some_and(|v| v == value);
    let volumes = show::volumes(cluster, false).await?;
    let made = volumes.into_iter().find(|v| has(v, LABEL_CLAIM, name) && has(v, LABEL_CLAIM_NAMESPACE, namespace));
    let Some(volume) = made else {
        bail!(
            "this cluster has no volume for the claim {claim}: see kubectl describe pvc --namespace {namespace} {name}"
        )
    };
    Ok(volume.volume_id)
}

fn explain_host(prefer_nbd: bool, json: bool) -> Result<()> {
    let checked = holdfast_attach_kernel::check_host(prefer_nbd);
    let unprotected = holdfast_attach_kernel::reclaim::check().err().filter(|_| checked.is_ok());
    let warning = unprotected.map(|unprotected| unprotected.to_string());
    if json {
        return print_json(
            &json!({ "devices": checked.as_ref().ok(), "problem": checked.as_ref().err(), "warning": warning }),
        );
    }
    match checked {
        Ok(way) => print_line!("this host serves volumes as {way}"),
        Err(why) => print_line!("this host cannot serve volumes as devices: {why}"),
    }
    if let Some(warning) = warning {
        print_line!("warning: {warning}");
    }
    Ok(())
}
