//! Runs the production code of the operator and the CSI controller in a simulated Kubernetes with nodes and a storage
//! cluster. Claims and pods are created and deleted, nodes are lost and replaced, Kubernetes is restored from a
//! backup, and requests fail before or after they took effect.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::sync::Arc;

use holdfast_crds::ClusterRef;
use holdfast_testkit_kubernetes::api_server::ApiServer;
use holdfast_testkit_kubernetes::dice::Dice;
use holdfast_testkit_kubernetes::kubernetes::{Kubernetes, Operator, WORKERS};
use holdfast_testkit_planted::Bug;
use holdfast_wire_api::cluster_client::Client;
use serde_json::Value;

use super::adopt;
use super::reconcile::VolumeReconciler;
use crate::cluster::build::tests::settings;
use crate::cluster::{storage, subscription};
use crate::context::{Context, Running};
use crate::reconciler;

const SEEDS: u64 = 40;
const EVENTS: usize = 40;
/// More rounds than the longest sequence of steps needs to reach the desired state.
const ROUNDS_MAX: usize = 60;

/// The part of the operator that handles Volumes.
struct VolumeOperator {
    api: ApiServer,
    cluster: ClusterRef,
    context: Arc<Context>,
}

impl Operator for VolumeOperator {
    fn start(api: ApiServer, cluster: ClusterRef, client: Client) -> VolumeOperator {
        let context = Arc::new(Context::new(api.client(), settings(), subscription::channel().0));
        let running = Running {
            client,
            fingerprint: 0,
            nodes_by_kube_node: BTreeMap::new(),
            default_replicas: 3,
            paused: false,
            subscription: None,
        };
        context.shared().running.insert(cluster.clone(), running);
        VolumeOperator { api, cluster, context }
    }

    /// Reconciles every Volume, and creates the objects of volumes that have none.
    async fn reconcile_all(&self) {
        for object in self.api.list("volumes") {
            let volume = serde_json::from_value(object).unwrap();
            // The next round repeats a reconcile that failed.
            let _ = reconciler::reconcile(&VolumeReconciler, &self.context, &volume).await;
        }
        let client = self.context.running(&self.cluster).unwrap().client;
        let Ok(catalogue) = storage::catalogue(&client).await else { return };
        let name = |object: &Value| object["metadata"]["name"].as_str().unwrap().to_owned();
        let objects = self.api.list("volumes").iter().map(name).collect();
        let missing_volumes = adopt::missing(&objects, &catalogue.volumes);
        let _ = adopt::adopt(&self.context, &self.cluster, &client, &missing_volumes).await;
    }
}

async fn happen(world: &mut Kubernetes<VolumeOperator>, dice: &mut Dice) -> String {
    let claim = ["a", "b"][dice.below(2) as usize];
    let kube_node = WORKERS[dice.below(3) as usize];
    match dice.below(22) {
        0..=3 => {
            world.create_claim(claim, kube_node);
            format!("claim {claim}, its pod on {kube_node}")
        }
        4..=6 => {
            world.run_pod(claim, Some(kube_node));
            format!("pod of {claim} on {kube_node}")
        }
        7 => {
            world.run_pod(claim, None);
            format!("pod of {claim} deleted")
        }
        8 => {
            world.delete_claim(claim);
            format!("claim {claim} deleted")
        }
        9 => {
            world.lose_node(kube_node);
            format!("{kube_node} lost")
        }
        10 | 11 => {
            world.replace_node(kube_node);
            format!("{kube_node} replaced")
        }
        12 => {
            world.save();
            "Kubernetes saved".to_owned()
        }
        13 => {
            world.restore();
            "Kubernetes restored".to_owned()
        }
        14 => {
            world.delete_object(claim);
            format!("the Volume of {claim} deleted")
        }
        15 => {
            world.storage.set_silent(true);
            "storage unreachable".to_owned()
        }
        16 => {
            world.storage.set_silent(false);
            "storage reachable".to_owned()
        }
        17 => {
            world.set_faults(Some(dice.below(1 << 32)));
            "calls fail".to_owned()
        }
        18 => {
            world.is_operator_down = !world.is_operator_down;
            format!("operator away: {}", world.is_operator_down)
        }
        19 => {
            world.grow(claim);
            format!("claim {claim} grows")
        }
        20 => {
            world.restore_without_statuses();
            "Kubernetes restored without statuses".to_owned()
        }
        _ => {
            world.set_faults(None);
            "calls succeed".to_owned()
        }
    }
}

async fn simulate(seed: u64) {
    let mut world = Kubernetes::start();
    let mut dice = Dice(seed);
    let mut log = String::new();
    for _ in 0..EVENTS {
        writeln!(log, "{}", happen(&mut world, &mut dice).await).unwrap();
        for _ in 0..dice.below(3) {
            writeln!(log, "  controllers run, refused: {:?}", world.run().await).unwrap();
            if let Some(violation) = world.violation() {
                panic!("seed {seed}: {violation}\n{log}{}", world.describe());
            }
        }
    }
    world.set_faults(None);
    world.storage.set_silent(false);
    world.is_operator_down = false;
    for _ in 0..ROUNDS_MAX {
        writeln!(log, "  controllers run, refused: {:?}", world.run().await).unwrap();
        let wrong = world.violation();
        if wrong.is_some() || world.incomplete().is_none() {
            assert_eq!(wrong, None, "seed {seed}:\n{log}{}", world.describe());
            return;
        }
    }
    panic!("seed {seed}: {}\n{log}{}", world.incomplete().unwrap(), world.describe());
}

/// No data that a claim needs is lost, no two nodes write to a volume, no pod loses its volume, and in the end all
/// objects are in their desired state.
#[test]
fn events_in_any_order_keep_every_claims_data_and_attach_it_once() {
    events();
}

fn events() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    holdfast_testkit_seeds::for_each_seed(1..=SEEDS, |seed| runtime.block_on(simulate(seed)));
}

#[cfg(debug_assertions)]
#[test]
fn planted_bugs_are_found() {
    for bug in [Bug::NeededVolumeDeleted, Bug::ForgottenAttachmentStays] {
        holdfast_testkit_planted::must_find(bug, events);
    }
}

#[tokio::test]
async fn an_object_without_its_status_gets_no_empty_volume_and_a_copy_does_not_get_the_original() {
    let mut world: Kubernetes<VolumeOperator> = Kubernetes::start();
    world.create_claim("a", WORKERS[0]);
    for _ in 0..10 {
        world.run().await;
    }
    let mut copy = world.api.list("volumes").remove(0);
    copy.as_object_mut().unwrap().remove("status");
    (copy["metadata"]["name"], copy["metadata"]["uid"]) = ("restored".into(), "other".into());
    world.api.put("volumes", copy);
    world.run().await;
    let status = world.api.get("volumes", "restored").unwrap()["status"].clone();
    assert!(status.to_string().contains("VolumeLost"), "{status}");
}
