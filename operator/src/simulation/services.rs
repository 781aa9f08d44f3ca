//! Runs the controllers of a Keyspace or a TableStore, of an S3Store and of a BucketClaim, and in every second seed those of
//! their mirrors between two sites.
//!
//! Objects and what was created for them are deleted, and come back without their status. The sites change their roles, the
//! operator dies at any point, and requests fail before or after they took effect.

mod events;
mod object;
mod tables;
mod user;

use std::fmt::Write as _;

use holdfast_crds::names::TOPOLOGY_NODE;
use holdfast_testkit_kubernetes::dice::Dice;
use holdfast_testkit_kubernetes::kubernetes::WORKERS;
use serde_json::json;

use self::object::{BUCKET, KEYSPACE, KEYSPACE_CLAIM, MIRRORS, Object, STORE, TABLES};
use self::user::User;
use super::controllers::World;
use super::{EVENTS, ROUNDS_MAX, with_simulated_clock};

const SEEDS: u64 = 12;
/// The kinds whose controllers are under test.
const RESOURCES: [&str; 5] = ["tablestores", "keyspaces", "s3stores", "bucketclaims", "volumemirrors"];

struct Simulation {
    /// The first one is to be the primary.
    sites: Vec<World>,
    /// The keyspace or the table store.
    database: Object,
    users: [User; 2],
    dice: Dice,
    size_mib: u64,
    last_write: u64,
    log: String,
}

impl Simulation {
    fn new(seed: u64, database: Object) -> Simulation {
        let mut sites = vec![World::start()];
        if seed.is_multiple_of(2) {
            sites.push(sites[0].start_second_site());
        }
        for site in &sites {
            site.api.apply("nodes", WORKERS[0], json!({ "metadata": { "labels": { TOPOLOGY_NODE: WORKERS[0] } } }));
            site.api.apply(
                "backupstores",
                "store",
                json!({ "spec": { "s3": { "bucket": "backups" }, "keySecret": "key" } }),
            );
        }
        Simulation {
            sites,
            database,
            users: [database, BUCKET].map(User::new),
            dice: Dice(seed),
            size_mib: 64,
            last_write: 0,
            log: String::new(),
        }
    }

    fn is_mirrored(&self) -> bool {
        self.sites.len() > 1
    }

    async fn run(&mut self) -> Result<(), String> {
        self.apply_mirrors();
        self.create_all();
        if self.is_mirrored() || self.dice.below(2) == 0 {
            self.converge().await?;
        }
        for _ in 0..EVENTS {
            let event = self.happen().await?;
            writeln!(self.log, "{event}").unwrap();
            for _ in 0..self.dice.below(4) {
                self.round().await?;
            }
        }
        self.converge().await?;
        self.check_that_nothing_is_written().await
    }

    async fn round(&mut self) -> Result<(), String> {
        for site in &self.sites {
            Box::pin(site.run_services()).await;
            let reasons = [self.database, STORE, BUCKET, MIRRORS[0], MIRRORS[1]].map(|object| object.reason(site));
            writeln!(self.log, "  {reasons:?}").unwrap();
            if let Some(violation) = site.violation() {
                return Err(violation);
            }
            for user in &mut self.users {
                self.last_write += 1;
                user.work(&self.sites, self.last_write)?;
            }
        }
        Ok(())
    }

    /// Ends all faults, and runs until all objects exist and are as their specs ask.
    async fn converge(&mut self) -> Result<(), String> {
        self.end_faults();
        let mut state = Ok(());
        for _ in 0..ROUNDS_MAX {
            self.follow_advice();
            self.create_all();
            self.round().await?;
            state = self.check_desired_state();
            if state.is_ok() {
                break;
            }
        }
        state
    }

    fn check_desired_state(&self) -> Result<(), String> {
        let primary = &self.sites[0];
        let mut expected = [self.database, STORE, BUCKET].map(|object| (primary, object, "Serving")).to_vec();
        if let Some(standby) = self.sites.get(1) {
            expected.extend(
                MIRRORS.into_iter().flat_map(|mirror| [(primary, mirror, "Mirroring"), (standby, mirror, "Following")]),
            );
            expected.extend([
                (standby, self.database, "NoServer"),
                (standby, STORE, "NoServer"),
                (standby, BUCKET, "WaitingForStore"),
            ]);
        }
        for (site, object, reason) in expected {
            if object.reason(site) != reason || object.is_deleted(site) || !object.is_observed(site) {
                return Err(format!("{object:?} must become {reason}: {}", object.get(site)));
            }
        }
        if !self.users.iter().all(|user| user.has_credentials(primary)) || primary.api.list("services").len() < 3 {
            return Err("a Secret or a Service is missing or outdated".into());
        }
        Ok(())
    }

    async fn check_that_nothing_is_written(&mut self) -> Result<(), String> {
        let mut written = Vec::new();
        for _ in 0..ROUNDS_MAX {
            let server_changes = self.sites[0].storage.server_changes();
            self.round().await?;
            written = self.sites.iter().flat_map(|site| site.api.take_written_resources()).collect();
            written.extend((self.sites[0].storage.server_changes() > server_changes).then(|| "a server".into()));
            if written.is_empty() {
                return self.check_desired_state();
            }
        }
        Err(format!("each round writes to {written:?}"))
    }

    fn describe(&self) -> String {
        let resources = [&RESOURCES[..], &["persistentvolumeclaims", "persistentvolumes", "volumes"]].concat();
        let objects = self.sites.iter().flat_map(|site| resources.iter().flat_map(|resource| site.api.list(resource)));
        objects.map(|object| object.to_string()).collect::<Vec<_>>().join("\n")
    }
}

fn search() {
    holdfast_testkit_seeds::for_each_seed(1..=SEEDS, simulate);
}

fn simulate(seed: u64) {
    simulate_with(seed, KEYSPACE);
}

fn simulate_with(seed: u64, database: Object) {
    with_simulated_clock(async {
        let mut simulation = Simulation::new(seed, database);
        if let Err(violation) = simulation.run().await {
            panic!("seed {seed}: {violation}\n{}{}", simulation.log, simulation.describe());
        }
    });
}

/// No write is lost unless a person has deleted it, a service that is ready has all of them, each deletion ends, and in the end
/// all services are served and nothing is written any more.
#[test]
fn events_in_any_order_keep_the_data_of_services() {
    search();
}

#[test]
fn events_in_any_order_keep_the_data_of_all_parts_of_a_table_store() {
    holdfast_testkit_seeds::for_each_seed(1..=SEEDS, |seed| simulate_with(seed, TABLES));
}

/// In the first, a site misses a whole term. In the second, a store is deleted right after the claim with its index.
#[test]
fn the_advice_of_two_rare_refusals_leads_out_of_them() {
    [374, 427].into_iter().for_each(simulate);
}

#[test]
fn a_deleted_store_leaves_no_volume_of_a_claim_that_was_deleted_before() {
    simulate(759);
}

#[test]
fn a_standby_with_an_invalid_selection_serves_no_empty_volume() {
    with_simulated_clock(async {
        let mut simulation = Simulation::new(2, KEYSPACE);
        simulation.apply_mirrors();
        MIRRORS[0].apply(&simulation.sites[1], json!({ "service": "keyspaces/config" }));
        simulation.create_all();
        for _ in 0..ROUNDS_MAX {
            simulation.round().await.unwrap();
            assert_ne!(KEYSPACE.reason(&simulation.sites[1]), "Serving");
        }
        simulation.apply_mirrors();
        simulation.converge().await.unwrap();
    });
}

#[test]
fn a_claim_with_the_label_of_a_keyspace_gets_its_volume_only_with_that() {
    with_simulated_clock(async {
        let mut simulation = Simulation::new(1, KEYSPACE);
        let spec = json!({ "storageClassName": "holdfast", "volumeMode": "Block", "resources": { "requests": { "storage": "1Gi" } } });
        let claim = json!({ "metadata": { "labels": { "holdfast.dev/keyspace": "config" } }, "spec": spec });
        simulation.sites[0].api.apply(KEYSPACE_CLAIM.resource, KEYSPACE_CLAIM.name, claim);
        for _ in 0..ROUNDS_MAX {
            simulation.round().await.unwrap();
        }
        assert!(simulation.describe().contains("belongs to no Keyspace: create that"));
        assert_eq!(simulation.sites[0].storage.volumes(), []);
        simulation.converge().await.unwrap();
    });
}

#[cfg(debug_assertions)]
#[test]
fn planted_bugs_are_found() {
    use crate::bugs::{ALWAYS_APPLIED, FACT_ONLY_IN_STATUS, SERVED_CLAIM_UNPROTECTED, STANDBY_AWAITS_STORE};

    for bug in [SERVED_CLAIM_UNPROTECTED, STANDBY_AWAITS_STORE, ALWAYS_APPLIED, FACT_ONLY_IN_STATUS] {
        holdfast_testkit_planted::must_find(bug, search);
    }
}
