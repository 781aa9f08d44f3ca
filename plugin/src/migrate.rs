//! `kubectl holdfast migrate`: selects claims, and moves them to another class one after the other.

mod decision;
mod objects;
mod observation;
mod plan;
mod record;
mod runner;
#[cfg(test)]
mod simulation;
mod steps;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use holdfast_crds::pods::claims_of;
use holdfast_crds::quantity;
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::storage::v1::StorageClass;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use kube::api::{ListParams, PatchParams};
use kube::core::Selector;
use kube::{Api, Client, ResourceExt as _};

use self::observation::Apis;
use self::plan::{Destination, Plan};
use self::record::{MIGRATION, Record};
use self::runner::{Ending, Runner};
use crate::kubernetes::{image_or_operators, parse_timeout};

#[derive(clap::Args)]
pub struct Arguments {
    /// What to move
    #[arg(ignore_case = true)]
    kind: Kind,
    /// Its name
    #[arg(value_name = "[NAMESPACE/]NAME")]
    name: String,
    /// Its namespace (default: that of the context)
    #[arg(long, short)]
    namespace: Option<String>,
    /// The storage class to move to
    #[arg(long, value_name = "CLASS", default_value = "holdfast")]
    to: String,
    /// The size of each new volume, such as 20Gi (default: that of its claim)
    #[arg(long, value_parser = parse_size)]
    size: Option<Quantity>,
    /// Only check, and print what would be done
    #[arg(long, conflicts_with = "abort")]
    dry_run: bool,
    /// Roll back a migration that was interrupted
    #[arg(long)]
    abort: bool,
    /// Roll back when nothing has happened for this long
    #[arg(long, value_name = "TIME", default_value = "10m", value_parser = parse_timeout)]
    timeout: Duration,
    /// The image of Holdfast for the pods that copy (default: that of the operator)
    #[arg(long)]
    image: Option<String>,
}

#[derive(Clone, Copy, clap::ValueEnum)]
enum Kind {
    /// One claim
    #[value(aliases = ["claim", "persistentvolumeclaim"])]
    Pvc,
    /// All claims of a StatefulSet
    #[value(alias = "sts")]
    Statefulset,
}

/// A migration that has begun.
struct Interrupted {
    source: String,
    record: Record,
}

pub async fn run(client: Client, arguments: Arguments) -> Result<()> {
    let (namespace, name) = split_name(&arguments, client.default_namespace())?;
    let apis = Apis::new(&client, namespace);
    let mut interrupted = find_interrupted(&apis).await?;
    let set = match arguments.kind {
        Kind::Pvc => None,
        Kind::Statefulset => {
            let set = Api::<StatefulSet>::namespaced(client.clone(), namespace).get_opt(name).await?;
            Some(set.with_context(|| format!("the namespace {namespace} has no StatefulSet {name}"))?)
        }
    };
    let mut claims = BTreeSet::from([name.to_owned()]);
    if let Some(set) = &set {
        // During its switch, a claim is only in its record.
        claims = apis.claims.list_metadata(&ListParams::default()).await?.iter().map(|it| it.name_any()).collect();
        claims.extend(interrupted.keys().cloned());
        claims.retain(|claim| has_claim(set, claim));
        ensure!(!claims.is_empty(), "the StatefulSet {namespace}/{name} has no claims");
    }
    let siblings = set.as_ref().map(|set| Selector::try_from(set.spec.selector.clone())).transpose()?;
    interrupted.retain(|claim, _| claims.remove(claim));
    if arguments.abort {
        ensure!(!interrupted.is_empty(), "no migration of {namespace}/{name} is in progress");
        return abort(&apis, &interrupted, arguments.timeout).await;
    }
    for (claim, Interrupted { source, record }) in &interrupted {
        let command = record.command();
        ensure!(
            record.class == arguments.to,
            "another migration is in progress; continue with `{command}`, or add --abort"
        );
        if arguments.dry_run {
            println!("{namespace}/{claim}: would continue its migration");
        } else {
            complete(&apis, claim, source, siblings.as_ref(), arguments.timeout).await?;
        }
    }
    begin_all(&apis, &claims, siblings.as_ref(), &arguments).await?;
    if set.as_ref().is_some_and(|set| creates_other_class(set, &arguments.to)) && !arguments.dry_run {
        println!(
            "New replicas still get the former class. Change volumeClaimTemplates in your manifest, and apply it after: \
             kubectl delete statefulset --namespace {namespace} {name} --cascade=orphan"
        );
    }
    Ok(())
}

async fn begin_all(
    apis: &Apis,
    claims: &BTreeSet<String>,
    siblings: Option<&Selector>,
    arguments: &Arguments,
) -> Result<()> {
    if claims.is_empty() {
        return Ok(());
    }
    let destination = find_destination(&apis.client, arguments).await?;
    let namespace = &apis.namespace;
    let plan = async |claim: &str| {
        Plan::new(apis, claim, &destination)
            .await
            .with_context(|| format!("cannot migrate the claim {namespace}/{claim}"))
    };
    // All claims are checked before the first one changes.
    for claim in claims {
        match plan(claim).await? {
            None => println!("{namespace}/{claim}: has the class {} already", destination.class),
            Some(plan) if arguments.dry_run => println!("{namespace}/{claim}: would move {}", plan.description()),
            Some(_) => {}
        }
    }
    if arguments.dry_run {
        return Ok(());
    }
    for claim in claims {
        // The migration of the claim before it may have moved its pod.
        let Some(plan) = plan(claim).await? else { continue };
        if let Some(siblings) = siblings
            && let Some(name) = apis.unready_sibling(siblings, &plan.record).await?
        {
            bail!("the pod {name} is not ready; repair that before another one is stopped");
        }
        steps::begin(apis, &plan.source, &plan.record, &PatchParams::default()).await?;
        println!("{namespace}/{claim}: moves {}", plan.description());
        complete(apis, claim, &plan.source.name_any(), siblings, arguments.timeout).await?;
    }
    Ok(())
}

async fn complete(
    apis: &Apis,
    claim: &str,
    source: &str,
    siblings: Option<&Selector>,
    timeout: Duration,
) -> Result<()> {
    match Runner::new(apis, claim, source, siblings, timeout).run().await? {
        Ending::Migrated => Ok(()),
        Ending::RolledBack(cause) => {
            bail!("the migration of {}/{claim} was rolled back, because {cause}", apis.namespace)
        }
    }
}

async fn abort(apis: &Apis, interrupted: &BTreeMap<String, Interrupted>, timeout: Duration) -> Result<()> {
    for (claim, Interrupted { source, .. }) in interrupted {
        let mut runner = Runner::new(apis, claim, source, None, timeout);
        runner.abort();
        let is_rolled_back = matches!(runner.run().await?, Ending::RolledBack(_));
        ensure!(
            is_rolled_back,
            "the migration of {claim} was completed instead; to undo it, migrate to the former class"
        );
    }
    Ok(())
}

/// By the names of their claims.
async fn find_interrupted(apis: &Apis) -> Result<BTreeMap<String, Interrupted>> {
    let mut interrupted = BTreeMap::new();
    for source in apis.volumes.list(&ListParams::default().labels(&format!("{MIGRATION}={}", apis.namespace))).await? {
        if let Some(record) = Record::of(&source)? {
            interrupted.insert(record.claim_name().to_owned(), Interrupted { source: source.name_any(), record });
        }
    }
    Ok(interrupted)
}

async fn find_destination(client: &Client, arguments: &Arguments) -> Result<Destination> {
    let classes = Api::<StorageClass>::all(client.clone()).list(&ListParams::default()).await?;
    let classes: Vec<String> = classes.iter().map(|class| class.name_any()).collect();
    let class = arguments.to.clone();
    ensure!(classes.contains(&class), "there is no storage class {class}; --to must be one of: {}", classes.join(", "));
    let image = image_or_operators(client, arguments.image.as_deref()).await?;
    Ok(Destination { class, size: arguments.size.clone(), image })
}

fn split_name<'a>(arguments: &'a Arguments, default_namespace: &'a str) -> Result<(&'a str, &'a str)> {
    let given_namespace = arguments.namespace.as_deref();
    let whole = (given_namespace.unwrap_or(default_namespace), arguments.name.as_str());
    let (namespace, name) = arguments.name.split_once('/').unwrap_or(whole);
    ensure!(
        given_namespace.is_none_or(|given| given == namespace),
        "the name and --namespace must have the same namespace"
    );
    for part in [namespace, name] {
        let is_allowed = |letter: char| letter.is_ascii_lowercase() || letter.is_ascii_digit() || "-.".contains(letter);
        let is_valid = part.starts_with(char::is_alphanumeric) && part.chars().all(is_allowed);
        ensure!(is_valid, "the name {part:?} must consist of lower-case letters, digits, hyphens and dots");
    }
    Ok((namespace, name))
}

/// This includes the claims of replicas that were scaled away.
fn has_claim(set: &StatefulSet, claim: &str) -> bool {
    let spec = &set.spec;
    let is_of_template = spec.volume_claim_templates.iter().flatten().any(|template| {
        let ordinal = claim.strip_prefix(&format!("{}-{}-", template.name_any(), set.name_any()));
        ordinal.is_some_and(|ordinal| ordinal.parse::<u32>().is_ok())
    });
    let pod = Pod { spec: spec.template.spec.clone(), ..Pod::default() };
    is_of_template || claims_of(&pod).iter().any(|name| name == claim)
}

fn creates_other_class(set: &StatefulSet, class: &str) -> bool {
    let templates = set.spec.volume_claim_templates.iter().flatten();
    templates
        .filter_map(|template| template.spec.as_ref())
        .any(|spec| spec.storage_class_name.as_deref() != Some(class))
}

fn parse_size(text: &str) -> Result<Quantity> {
    let size = Quantity(text.trim().to_owned());
    ensure!(quantity::bytes(&size)? >= 1 << 20, "the size must be at least 1Mi");
    Ok(size)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::kubernetes::object;

    #[test]
    fn a_stateful_set_has_the_claims_of_its_templates_and_its_pods_but_not_those_of_a_similar_name() {
        let pod = json!({ "volumes": [{ "name": "logs", "persistentVolumeClaim": { "claimName": "logs" } }] });
        let spec = json!({ "volumeClaimTemplates": [{ "metadata": { "name": "data" } }], "template": { "spec": pod } });
        let set = object(json!({ "metadata": { "name": "db" }, "spec": spec }));
        let mut claims = vec!["data-db-0", "data-db-12", "logs", "data-db-1-0", "data-db-copy", "data-db2-0", "data"];
        claims.retain(|claim| has_claim(&set, claim));
        assert_eq!(claims, ["data-db-0", "data-db-12", "logs"]);
    }
}
