//! Tests plans for a Volume in a simulated world: scripts with their expected output, and random events.
//!
//! The world has one object, the volumes of its name, and the PersistentVolumes that need them. It executes each step
//! of a plan, and the next plan observes the result.

use std::fmt::Write as _;

use holdfast_testkit_kubernetes::dice::Dice;
use holdfast_testkit_kubernetes::script;
use k8s_openapi::api::core::v1::PersistentVolumeStatus;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;

use super::super::*;
use super::object;
use crate::reconciler::Stage;
use crate::volume::status::{Seen, status};

/// More steps than the longest sequence needs.
const ROUNDS_MAX: usize = 20;
const SEEDS: u64 = 300;

/// The PersistentVolume of the claim shop/data.
fn disk() -> PersistentVolume {
    serde_saphyr::from_str(
        "{metadata: {name: pvc-1}, spec: {csi: {driver: csi.holdfast.dev, volumeHandle: pvc-1}, claimRef: {namespace: shop, name: \
         data}}}",
    )
    .unwrap()
}

#[derive(Default)]
struct World {
    object: Option<Volume>,
    /// The object in a backup of the API server's database.
    saved: Option<Volume>,
    cluster: Cluster,
    /// The storage cluster does not answer.
    silent: bool,
    volume: Option<v1::Volume>,
    disk: Option<PersistentVolume>,
    made: u32,
}

impl World {
    fn new() -> World {
        World { cluster: Cluster::Ready { default_replicas: 3 }, ..World::default() }
    }

    fn observe(&self) -> Observed {
        let silence = || Trouble::Unreachable { reason: Reason::NoLeader, message: "no answer".into() };
        Observed {
            cluster: self.cluster,
            volume: if self.silent { Err(silence()) } else { Ok(self.volume.clone()) },
            needed_by: needed_by(self.disk.as_slice(), "pvc-1"),
            former_hosts: Vec::new(),
        }
    }

    /// Runs one reconcile, and describes what it did. `None`: there is no object.
    fn reconcile(&mut self) -> Option<String> {
        let object = self.object.as_mut()?;
        let description = match Stage::of(&object.metadata, Some(VOLUME_FINALIZER), self.cluster == Cluster::Paused) {
            Stage::NeedsFinalizer => {
                object.metadata.finalizers = Some(vec![VOLUME_FINALIZER.to_owned()]);
                "add the finalizer".to_owned()
            }
            Stage::Active | Stage::Deleting => {
                let object = object.clone();
                self.take_step(&object).to_string()
            }
            Stage::Paused => "paused".to_owned(),
            Stage::Released => "nothing left to do".to_owned(),
        };
        Some(description)
    }

    /// Plans and executes one step.
    fn take_step(&mut self, object: &Volume) -> Step {
        let step = plan(object, &self.observe());
        self.act(object, &step);
        if !matches!(step, Step::Keep { .. } | Step::Release) {
            let volume = self.volume.clone().filter(|volume| !self.silent && step.is_about(volume));
            let seen = Seen { step: Some(step.clone()), volume, ..Seen::default() };
            let status = status(object, &seen, Timestamp::UNIX_EPOCH);
            self.object.iter_mut().for_each(|object| object.status = Some(status.clone()));
        }
        step
    }

    fn act(&mut self, object: &Volume, step: &Step) {
        match step {
            Step::Create => {
                self.made += 1;
                let desired = desired(object, 3).unwrap();
                assert_eq!(desired.known_id, None, "an empty volume replaced a lost one");
                self.volume = Some(v1::Volume {
                    size_bytes: desired.size_bytes,
                    replicas_wanted: desired.replicas,
                    ..super::ready_volume(&format!("v{}", self.made))
                });
            }
            Step::Grow { size_bytes, .. } => self.volume.as_mut().unwrap().size_bytes = *size_bytes,
            Step::SetReplicas { replicas, .. } => self.volume.as_mut().unwrap().replicas_wanted = *replicas,
            Step::Delete { volume } => {
                assert_eq!(self.observe().needed_by, None, "LOST: {volume}");
                self.volume = None;
            }
            Step::Release => self.object = None,
            Step::Keep { volume_id, .. } => self.object = Some(successor(object, volume_id)),
            _ => {}
        }
    }

    fn run(&mut self, line: &str) -> String {
        let mut output = String::new();
        match line.split(' ').collect::<Vec<_>>()[..] {
            ["ask", size, count] => {
                let object = self.object.get_or_insert_with(|| object(""));
                object.spec.size.0 = size.to_owned();
                object.spec.replicas = Some(count.parse().unwrap());
            }
            ["delete-object"] => {
                self.object = self.object.take().filter(|object| object.metadata.finalizers.is_some());
                let now = Some(Time(Timestamp::UNIX_EPOCH));
                self.object.iter_mut().for_each(|object| object.metadata.deletion_timestamp.clone_from(&now));
            }
            ["save-kubernetes"] => self.saved.clone_from(&self.object),
            ["restore-kubernetes"] => self.object.clone_from(&self.saved),
            ["disk", phase] => {
                let disk = self.disk.get_or_insert_with(disk);
                disk.status = Some(PersistentVolumeStatus { phase: Some(phase.to_owned()), ..Default::default() });
            }
            ["delete-disk"] => self.disk = None,
            ["attach", kube_node] => {
                self.volume.iter_mut().for_each(|volume| kube_node.clone_into(&mut volume.attached_to));
            }
            ["detach"] => self.volume.iter_mut().for_each(|volume| volume.attached_to.clear()),
            ["snapshot"] => self.volume.iter_mut().for_each(|volume| volume.snapshots = vec![v1::Snapshot::default()]),
            ["delete-snapshot"] => self.volume.iter_mut().for_each(|volume| volume.snapshots.clear()),
            ["delete-volume"] => self.volume = None,
            ["cluster", "paused"] => self.cluster = Cluster::Paused,
            ["cluster", "absent"] => self.cluster = Cluster::NotReady,
            ["cluster", "silent"] => self.silent = true,
            ["cluster", "ready"] => {
                self.cluster = World::new().cluster;
                self.silent = false;
            }
            ["run-until-idle"] => {
                let mut last = String::new();
                for _ in 0..ROUNDS_MAX {
                    let step = self.reconcile().unwrap_or_else(|| "there is no object".to_owned());
                    if step == last {
                        return output;
                    }
                    writeln!(output, "  {step}").unwrap();
                    last = step;
                }
                output.push_str("  still changing\n");
            }
            _ => panic!("{line:?} is not a valid event"),
        }
        output
    }
}

#[test]
fn scripts() {
    script::check("testdata/volumes", World::new, |world, event| {
        let output = world.run(event);
        assert!(!output.contains("still changing"), "{event}\n{output}");
        output
    });
}

/// Data that a claim needs is never deleted, and every order of events ends in a stable state.
#[test]
fn events_in_any_order_delete_no_data_that_a_claim_needs() {
    events();
}

#[cfg(debug_assertions)]
#[test]
fn planted_bugs_are_found() {
    for bug in [bugs::NEEDED_VOLUME_DELETED, bugs::LOST_VOLUME_MADE_AGAIN] {
        holdfast_testkit_planted::must_find(bug, events);
    }
}

fn events() {
    const EVENTS: [&str; 21] = [
        "ask 1Gi 3",
        "ask 2Gi 2",
        "ask 2Gi 3",
        "delete-object",
        "delete-object",
        "save-kubernetes",
        "restore-kubernetes",
        "disk Bound",
        "disk Bound",
        "disk Released",
        "delete-disk",
        "attach worker-1",
        "detach",
        "snapshot",
        "delete-snapshot",
        "delete-volume",
        "cluster paused",
        "cluster absent",
        "cluster silent",
        "cluster ready",
        "cluster ready",
    ];
    holdfast_testkit_seeds::for_each_seed(1..=SEEDS, |seed| {
        let mut dice = Dice(seed);
        let mut world = World::new();
        let mut log = String::new();
        for _ in 0..40 {
            let event = EVENTS[dice.below(EVENTS.len() as u64) as usize];
            // A person who deletes volumes by hand deletes only those that nothing needs.
            if event == "delete-volume" && world.observe().needed_by.is_some() {
                continue;
            }
            world.run(event);
            let needed = world.observe().needed_by.is_some();
            let volume = world.volume.as_ref().map(|volume| volume.volume_id.clone());
            let step = world.reconcile();
            writeln!(log, "{event}\n  {}", step.unwrap_or_default()).unwrap();
            let after = world.volume.as_ref().map(|volume| volume.volume_id.clone());
            assert!(!needed || volume.is_none() || volume == after, "seed {seed}: a claim lost its data\n{log}");
        }
        world.run("cluster ready");
        let output = world.run("run-until-idle");
        assert!(!output.contains("still changing"), "seed {seed}:\n{log}run-until-idle\n{output}");
    });
}
