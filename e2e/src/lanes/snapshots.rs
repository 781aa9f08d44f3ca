//! Takes snapshots and clones of a volume while it is written. Each must contain the state of the volume at one point
//! in time between the request and its answer. They are used on the same Kubernetes node as the origin, and also after
//! the origin is deleted. Another case changes the number of replicas by the class of a claim while a pod writes.
//!
//! A writer that starts on a clone verifies every block. It fails if the blocks are not of one point in time.

use std::time::Instant;

use anyhow::{Context, Result, ensure};
use holdfast_e2e::progress::now_ms;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use k8s_openapi::api::storage::v1::VolumeAttributesClass;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::api::{
    ApiResource, DeleteParams, DynamicObject, GroupVersionKind, ListParams, Patch, PatchParams, PostParams,
};
use kube::{Api, ResourceExt as _};
use serde_json::{Value, json};

use crate::environment::{Environment, STEP_TIMEOUT};
use crate::lanes::Cases;
use crate::objects::{Mode, claim};
use crate::wait::{Seen, until, watch_until};

const GROUP: &str = "snapshot.storage.k8s.io";
const OF_GROUPS: &str = "groupsnapshot.storage.k8s.io";
/// Name of the classes that the operator creates if the cluster supports VolumeSnapshots and VolumeGroupSnapshots.
const CLASS: &str = "holdfast";

pub async fn run(cases: &Cases<'_>) {
    let environment = cases.environment;
    for (name, mode) in [("ext4", Mode::Ext4), ("xfs", Mode::Xfs), ("block", Mode::Block)] {
        cases.case(&format!("snapshots {name}"), async || replicas(environment, name, mode).await).await;
    }
    cases.case("snapshots of a group", async || group(environment).await).await;
    cases.case("replicas by the class of the claim", async || classes(environment).await).await;
}

async fn replicas(environment: &Environment<'_>, name: &str, mode: Mode) -> Result<()> {
    let [origin, restored, cloned, late] =
        ["origin", "restored", "cloned", "late"].map(|what| format!("{what}-{name}"));
    environment.create_claim(&origin, mode, "512Mi").await?;
    let host = environment.start_writer(&origin, mode, None).await?;

    let before = environment.written(&origin, 1000).await?.acknowledged();
    let started = Instant::now();
    let snapshot = taken(environment, &origin).await?;
    println!("{origin}: snapshot ready after {:.1} s", started.elapsed().as_secs_f64());
    let after = environment.written(&origin, 100).await?.acknowledged();
    let held = held(environment, &restored, mode, &host, &snapshot).await?;
    ensure!(
        (before..=after).contains(&held),
        "the last write in the snapshot is {held}, expected one of {before} to {after}"
    );

    let before = environment.written(&origin, 100).await?.acknowledged();
    let clone = json!({"kind": "PersistentVolumeClaim", "name": origin});
    let last = self::held(environment, &cloned, mode, &host, &clone).await?;
    ensure!(last >= before, "the last write in the clone is {last}, expected at least {before}");

    environment.stop_writer(&origin).await?;
    environment.progress(&origin).await?.check()?;
    let claims: Api<PersistentVolumeClaim> = environment.work();
    claims.delete(&origin, &DeleteParams::default()).await?;
    until("the claim of the origin is deleted", STEP_TIMEOUT, async || {
        Ok(if claims.get_opt(&origin).await?.is_none() { Seen::Done(()) } else { Seen::Not(origin.clone()) })
    })
    .await?;
    let again = self::held(environment, &late, mode, &host, &snapshot).await?;
    ensure!(again == held, "the last write in the snapshot is now {again}, and was {held} before");

    delete(environment, &origin).await?;
    for claim in [&restored, &cloned, &late] {
        environment.stop_writer(claim).await?;
        environment.progress(claim).await?.check()?;
    }
    environment.delete_claims(&[&restored, &cloned, &late]).await
}

/// Takes a VolumeSnapshot with the name of the claim, and waits until it is ready. Returns it as a `dataSource`.
pub async fn taken(environment: &Environment<'_>, claim: &str) -> Result<Value> {
    let spec = json!({"volumeSnapshotClassName": CLASS, "source": {"persistentVolumeClaimName": claim}});
    take(environment, &of_volumes(), claim, &spec).await?;
    Ok(json!({"apiGroup": GROUP, "kind": "VolumeSnapshot", "name": claim}))
}

/// Deletes the VolumeSnapshot.
pub async fn delete(environment: &Environment<'_>, name: &str) -> Result<()> {
    Ok(objects(environment, &of_volumes()).delete(name, &DeleteParams::default()).await.map(drop)?)
}

/// Creates a claim from a source, larger than the source, and starts a writer on it. Returns the last write that the
/// writer found.
pub async fn held(environment: &Environment<'_>, claim: &str, mode: Mode, host: &str, source: &Value) -> Result<u64> {
    let started = Instant::now();
    environment.create_claim_of(claim, mode, "768Mi", Some(source)).await?;
    environment.start_writer(claim, mode, Some(host)).await?;
    println!("{claim}: claim to running pod {:.1} s", started.elapsed().as_secs_f64());
    environment.written(claim, 100).await?.verified().context("nothing was verified")
}

/// Takes a VolumeGroupSnapshot of two claims that are written, and restores each snapshot separately.
async fn group(environment: &Environment<'_>) -> Result<()> {
    const ORIGINS: [&str; 2] = ["grouped-1", "grouped-2"];
    const RESTORED: [&str; 2] = ["restored-1", "restored-2"];
    let claims: Api<PersistentVolumeClaim> = environment.work();
    let mut hosts = Vec::new();
    for origin in ORIGINS {
        environment.create_claim(origin, Mode::Ext4, "512Mi").await?;
        let label = Patch::Merge(json!({"metadata": {"labels": {"grouped": "true"}}}));
        claims.patch(origin, &PatchParams::default(), &label).await?;
        hosts.push(environment.start_writer(origin, Mode::Ext4, None).await?);
    }
    let mut before = Vec::new();
    for origin in ORIGINS {
        before.push(environment.written(origin, 100).await?.acknowledged());
    }
    let taken = take_group(environment, "grouped", &json!({"grouped": "true"})).await?;
    for (i, origin) in ORIGINS.into_iter().enumerate() {
        let after = environment.written(origin, 100).await?.acknowledged();
        let source = |found: &&DynamicObject| found.data["spec"]["source"]["persistentVolumeClaimName"] == origin;
        let snapshot = taken.iter().find(source).with_context(|| format!("no snapshot of {origin}"))?.name_any();
        let snapshot = json!({"apiGroup": GROUP, "kind": "VolumeSnapshot", "name": snapshot});
        let held = held(environment, RESTORED[i], Mode::Ext4, &hosts[i], &snapshot).await?;
        ensure!(
            (before[i]..=after).contains(&held),
            "the last write in the snapshot is {held}, expected one of {} to {after}",
            before[i]
        );
    }
    delete_group(environment, "grouped").await?;
    let claims = [ORIGINS, RESTORED].concat();
    for claim in &claims {
        environment.stop_writer(claim).await?;
        environment.progress(claim).await?.check()?;
    }
    environment.delete_claims(&claims).await
}

async fn classes(environment: &Environment<'_>) -> Result<()> {
    const CLAIM: &str = "classes";
    const COPIES: [usize; 3] = [1, 3, 2];
    let name = |replicas: usize| format!("copies-{replicas}");
    let classes: Api<VolumeAttributesClass> = Api::all(environment.client.clone());
    for replicas in COPIES {
        let metadata = ObjectMeta { name: Some(name(replicas)), ..ObjectMeta::default() };
        let parameters = Some([("holdfast.dev/replicas".to_owned(), replicas.to_string())].into());
        let class = VolumeAttributesClass { metadata, driver_name: "csi.holdfast.dev".to_owned(), parameters };
        classes.create(&PostParams::default(), &class).await?;
    }
    let claims: Api<PersistentVolumeClaim> = environment.work();
    let mut claim = claim(CLAIM, Mode::Ext4, "512Mi", None)?;
    claim.spec.get_or_insert_default().volume_attributes_class_name = Some(name(COPIES[0]));
    environment.create(&claim).await?;
    environment.start_writer(CLAIM, Mode::Ext4, None).await?;
    for replicas in COPIES {
        let (from, started) = (now_ms(), Instant::now());
        let patch = json!({"spec": {"volumeAttributesClassName": name(replicas)}});
        claims.patch(CLAIM, &PatchParams::default(), &Patch::Merge(&patch)).await?;
        let poll = async || {
            let class = claims.get(CLAIM).await?.status.and_then(|it| it.current_volume_attributes_class_name);
            let status = environment.volume_of(CLAIM).await?.status.unwrap_or_default();
            Ok((class.unwrap_or_default(), status.ready_replicas.unwrap_or_default(), status.replicas.len()))
        };
        let desired = (name(replicas), format!("{replicas}/{replicas}"), replicas);
        watch_until("the volume has the number of replicas of its class", STEP_TIMEOUT, poll, |now| *now == desired)
            .await?;
        let took = started.elapsed().as_secs_f64();
        let at = environment.replica_locations(CLAIM).await?;
        ensure!(at.distinct_hosts() == replicas, "the replicas are not on {replicas} different nodes: {at:?}");
        let stall = environment.written(CLAIM, 200).await?.span(from, now_ms()).gap_ms;
        println!("{CLAIM}: {replicas} replicas after {took:.1} s, longest stall {stall} ms");
    }
    environment.stop_writer(CLAIM).await?;
    environment.progress(CLAIM).await?.check()?;
    environment.delete_claims(&[CLAIM]).await?;
    for replicas in COPIES {
        classes.delete(&name(replicas), &DeleteParams::default()).await?;
    }
    Ok(())
}

/// Takes a VolumeGroupSnapshot of the claims with these labels. Returns all VolumeSnapshots of the namespace.
pub async fn take_group(environment: &Environment<'_>, name: &str, labels: &Value) -> Result<Vec<DynamicObject>> {
    let spec = json!({"volumeGroupSnapshotClassName": CLASS, "source": {"selector": {"matchLabels": labels}}});
    take(environment, &of_groups(), name, &spec).await?;
    Ok(objects(environment, &of_volumes()).list(&ListParams::default()).await?.items)
}

pub async fn delete_group(environment: &Environment<'_>, name: &str) -> Result<()> {
    objects(environment, &of_groups()).delete(name, &DeleteParams::default()).await?;
    until("the snapshots of the group are deleted", STEP_TIMEOUT, async || {
        let left = objects(environment, &of_volumes()).list(&ListParams::default()).await?.items;
        Ok(if left.is_empty() { Seen::Done(()) } else { Seen::Not(format!("{} are left", left.len())) })
    })
    .await
}

fn of_volumes() -> ApiResource {
    ApiResource::from_gvk(&GroupVersionKind::gvk(GROUP, "v1", "VolumeSnapshot"))
}

fn of_groups() -> ApiResource {
    ApiResource::from_gvk(&GroupVersionKind::gvk(OF_GROUPS, "v1", "VolumeGroupSnapshot"))
}

fn objects(environment: &Environment<'_>, kind: &ApiResource) -> Api<DynamicObject> {
    Api::namespaced_with(environment.client.clone(), crate::objects::WORK, kind)
}

/// Takes a snapshot and waits until it is ready to use.
async fn take(environment: &Environment<'_>, kind: &ApiResource, name: &str, spec: &Value) -> Result<()> {
    let snapshots = objects(environment, kind);
    let snapshot = DynamicObject::new(name, kind).data(json!({"spec": spec}));
    snapshots.create(&PostParams::default(), &snapshot).await?;
    until("the snapshot is ready to use", STEP_TIMEOUT, async || {
        let snapshot = snapshots.get(name).await?;
        let ready = snapshot.data["status"]["readyToUse"] == true;
        Ok(if ready { Seen::Done(()) } else { Seen::Not(format!("{name}: {}", snapshot.data)) })
    })
    .await
}
