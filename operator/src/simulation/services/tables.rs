//! Single situations of a TableStore, which random events reach seldom or never.

use holdfast_testkit_kubernetes::storage_cluster::Content;
use holdfast_wire_api::v1;
use k8s_openapi::ByteString;
use serde_json::{Value, json};

use super::Simulation;
use super::object::{BUCKET, MIRRORS, Object, TABLE_CLAIMS, TABLES};
use crate::simulation::controllers::World;
use crate::simulation::{ROUNDS_MAX, with_simulated_clock};

impl Simulation {
    /// Its store has one part, and retains it.
    async fn with_tables(is_mirrored: bool) -> Simulation {
        let mut simulation = Simulation::new(if is_mirrored { 2 } else { 1 }, TABLES);
        simulation.apply_mirrors();
        TABLES.apply(&simulation.sites[0], json!({ "size": "64Mi" }));
        simulation.converge().await.unwrap();
        simulation
    }

    async fn run_until(&mut self, holds: impl Fn(&World) -> bool) {
        for _ in 0..ROUNDS_MAX {
            self.round().await.unwrap();
            if holds(&self.sites[0]) {
                return;
            }
        }
        panic!("{}{}", self.log, self.describe());
    }

    async fn change_tables(&mut self, spec: Value, reason: &str) {
        TABLES.apply(&self.sites[0], spec);
        self.run_until(|site| TABLES.reason(site) == reason).await;
    }

    async fn delete_tables(&mut self) {
        TABLES.delete(&self.sites[0]);
        self.run_until(|site| !TABLES.exists(site)).await;
    }
}

fn part(site: &World, number: u8) -> Option<v1::Volume> {
    site.storage.volumes().into_iter().find(|volume| volume.table_part() == Some(("config.shop", number)))
}

fn change_part(site: &World, number: u8, change: impl FnOnce(&mut Content)) {
    let volume = part(site, number).unwrap();
    let mut content = site.storage.content(&volume.volume_id);
    change(&mut content);
    assert!(site.storage.write(&volume.volume_id, volume.epoch, content));
}

fn first_content(site: &World) -> Content {
    site.storage.content(&part(site, 0).unwrap().volume_id)
}

fn entry(text: &str) -> Value {
    json!(ByteString(text.into()))
}

fn set_credentials(site: &World, name: &str, id: &str, secret: &str) {
    let data = json!({ "AWS_ACCESS_KEY_ID": entry(id), "AWS_SECRET_ACCESS_KEY": entry(secret) });
    site.api.apply("secrets", name, json!({ "data": data }));
}

#[test]
fn a_new_part_outlasts_its_store_before_its_claim_is_bound() {
    with_simulated_clock(async {
        let mut simulation = Simulation::with_tables(false).await;
        TABLES.apply(&simulation.sites[0], json!({ "parts": 2 }));
        simulation.run_until(|site| part(site, 1).is_some()).await;
        assert_eq!(TABLE_CLAIMS[1].get(&simulation.sites[0])["status"], Value::Null);
        simulation.delete_tables().await;
        simulation.converge().await.unwrap();
        assert_eq!(TABLES.get(&simulation.sites[0])["status"]["parts"], 2);
    });
}

#[cfg(debug_assertions)]
#[test]
fn planted_bugs_are_found() {
    holdfast_testkit_planted::must_find(
        crate::bugs::NEW_PART_UNPROTECTED,
        a_new_part_outlasts_its_store_before_its_claim_is_bound,
    );
}

#[test]
fn a_lost_last_part_is_not_replaced_by_an_empty_one() {
    with_simulated_clock(async {
        let mut simulation = Simulation::with_tables(false).await;
        simulation.change_tables(json!({ "parts": 2 }), "Serving").await;
        simulation.delete_tables().await;
        simulation.users[0].may_be_lost = true;
        TABLE_CLAIMS[1].delete(&simulation.sites[0]);
        simulation.change_tables(json!({ "size": "64Mi", "parts": 3 }), "ClaimLost").await;
        assert!(!TABLE_CLAIMS[1].exists(&simulation.sites[0]));
    });
}

#[test]
fn retained_volumes_go_to_a_new_store_only_once_they_are_reserved_for_it() {
    with_simulated_clock(async {
        let mut simulation = Simulation::with_tables(false).await;
        simulation.change_tables(json!({ "parts": 2 }), "Serving").await;
        simulation.delete_tables().await;
        let change_disks = |site: &World, spec: Value| {
            for number in 0..2 {
                site.api.apply("persistentvolumes", &part(site, number).unwrap().name, json!({ "spec": spec }));
            }
        };
        change_disks(&simulation.sites[0], json!({ "persistentVolumeReclaimPolicy": "Retain" }));
        TABLE_CLAIMS.iter().for_each(|claim| claim.delete(&simulation.sites[0]));
        simulation.change_tables(json!({ "size": "64Mi" }), "NameTaken").await;
        change_disks(&simulation.sites[0], json!({ "claimRef": { "uid": null } }));
        simulation.converge().await.unwrap();
    });
}

#[test]
fn claims_of_another_namespace_reach_no_part_of_a_store() {
    with_simulated_clock(async {
        let mut simulation = Simulation::with_tables(false).await;
        let site = &simulation.sites[0];
        let own_claim = TABLE_CLAIMS[0].get(site);
        let mut claim = json!({ "metadata": { "labels": own_claim["metadata"]["labels"] }, "spec": own_claim["spec"] });
        site.api.apply("persistentvolumeclaims", "other/config-tables-0", claim.clone());
        let other_store = Object { name: "other/config", ..TABLES };
        other_store.apply(site, json!({ "size": "64Mi" }));
        claim["spec"]["volumeName"] = Value::Null;
        claim["metadata"]["labels"]["holdfast.dev/table-part"] = json!("1");
        site.api.apply("persistentvolumeclaims", "third/config-tables-1", claim);
        for _ in 0..ROUNDS_MAX {
            simulation.round().await.unwrap();
        }
        let site = &simulation.sites[0];
        assert!(simulation.describe().contains("belongs to no TableStore: create that"));
        assert_eq!(site.storage.volumes().iter().filter_map(v1::Volume::table_part).count(), 1);
        assert_eq!(other_store.reason(site), "ClaimPending");
        assert!(first_content(site).tables.keys.keys().eq(["shop/config/default"]));
    });
}

#[test]
fn keys_end_while_secrets_are_missing_and_follow_those_of_their_namespace() {
    with_simulated_clock(async {
        let mut simulation = Simulation::with_tables(false).await;
        change_part(&simulation.sites[0], 0, |content| {
            for name in ["by-command", "shop/original/default"] {
                content.tables.keys.insert(name.into(), v1::TableKey { name: name.into(), ..Default::default() });
            }
        });
        let keys = json!([{ "name": "web", "access": "Read", "fromSecret": "photos-s3" }]);
        simulation.change_tables(json!({ "keys": keys, "tlsSecret": "../other/own" }), "InvalidSpec").await;
        assert!(first_content(&simulation.sites[0]).tables.keys.keys().eq(["by-command"]));

        let files = json!({ "tls.crt": entry("chain"), "tls.key": entry("key"), "ca.crt": entry("authority") });
        simulation.sites[0].api.apply("secrets", "shop/own", json!({ "data": files }));
        simulation.change_tables(json!({ "tlsSecret": "own" }), "Serving").await;
        let site = &simulation.sites[0];
        let entries_of = |name| site.api.get("secrets", name).unwrap_or_default()["data"].clone();
        let entries = entries_of("shop/config-tables-web");
        assert_eq!(entries["AWS_SECRET_ACCESS_KEY"], entries_of("shop/photos-s3")["AWS_SECRET_ACCESS_KEY"]);
        assert_eq!(entries["AWS_ENDPOINT_URL_DYNAMODB"], entry("https://config-tables.shop.svc:8000"));
        assert_eq!(entries["ca.crt"], entry("authority"));
        assert_eq!(entries_of("shop/config-tables"), Value::Null);
        assert_eq!(first_content(site).tables.settings.certificate_key, "key");
        assert_eq!(first_content(site).tables.keys["shop/config/web"].access(), v1::TableAccess::Read);
    });
}

#[test]
fn an_imported_key_follows_its_secret_while_the_certificate_is_missing() {
    with_simulated_clock(async {
        let mut simulation = Simulation::with_tables(false).await;
        set_credentials(&simulation.sites[0], "shop/imported", "IMPORTED", "the-first-secret");
        simulation.change_tables(json!({ "keys": [{ "name": "web", "fromSecret": "imported" }] }), "Serving").await;
        set_credentials(&simulation.sites[0], "shop/imported", "IMPORTED", "the-second-secret");
        simulation.change_tables(json!({ "tlsSecret": "../other/own" }), "InvalidSpec").await;
        assert_eq!(first_content(&simulation.sites[0]).tables.keys["shop/config/web"].secret, "the-second-secret");
    });
}

#[test]
fn an_imported_key_follows_its_secret_while_another_import_is_refused() {
    with_simulated_clock(async {
        let mut simulation = Simulation::with_tables(false).await;
        set_credentials(&simulation.sites[0], "shop/a", "FIRST", "the-first-secret");
        set_credentials(&simulation.sites[0], "shop/b", "SECOND", "the-first-secret");
        let keys = json!([{ "name": "a", "fromSecret": "a" }, { "name": "b", "fromSecret": "b" }]);
        simulation.change_tables(json!({ "keys": keys }), "Serving").await;
        set_credentials(&simulation.sites[0], "shop/a", "SECOND", "the-first-secret");
        set_credentials(&simulation.sites[0], "shop/b", "SECOND", "the-second-secret");
        simulation.run_until(|site| TABLES.reason(site) == "InvalidSpec").await;
        assert_eq!(first_content(&simulation.sites[0]).tables.keys["shop/config/b"].secret, "the-second-secret");
    });
}

#[test]
fn a_store_grows_by_itself_until_its_fullest_part_has_room() {
    with_simulated_clock(async {
        let mut simulation = Simulation::with_tables(false).await;
        simulation.change_tables(json!({ "parts": 2 }), "Serving").await;
        change_part(&simulation.sites[0], 1, |content| content.tables.used_bytes = 64 << 20);
        simulation.change_tables(json!({}), "TableStoreFull").await;
        simulation.change_tables(json!({ "maxSize": "1Gi" }), "Serving").await;
        simulation.check_that_nothing_is_written().await.unwrap();
        assert_eq!(TABLES.get(&simulation.sites[0])["status"]["size"], "200Mi");
    });
}

#[test]
fn a_standby_gets_the_parts_that_its_primary_adds_also_if_the_selector_names_only_the_first() {
    with_simulated_clock(async {
        let mut simulation = Simulation::with_tables(true).await;
        let selector = json!({ "matchLabels": { "holdfast.dev/table-part": "0" } });
        let select_first_part = |site: &World| MIRRORS[0].apply(site, json!({ "service": null, "selector": selector }));
        simulation.sites.iter().for_each(select_first_part);
        simulation.change_tables(json!({ "parts": 3 }), "Serving").await;
        simulation.sites.swap(0, 1);
        simulation.apply_mirrors();
        simulation.sites.iter().for_each(select_first_part);
        simulation.converge().await.unwrap();
        assert_eq!(TABLES.get(&simulation.sites[0])["status"]["parts"], 3);
    });
}

#[test]
fn removing_a_weaker_default_key_ends_its_credentials() {
    with_simulated_clock(async {
        let mut simulation = Simulation::with_tables(false).await;
        for (object, secret) in [(TABLES, "shop/config-tables"), (BUCKET, "shop/photos-s3")] {
            let mut entries = Vec::new();
            for keys in [json!([{ "name": "default", "access": "Read" }]), Value::Null] {
                object.apply(&simulation.sites[0], json!({ "keys": keys }));
                simulation.converge().await.unwrap();
                entries.push(simulation.sites[0].api.get("secrets", secret).unwrap()["data"].take());
            }
            assert_ne!(entries[0], entries[1]);
        }
    });
}

#[test]
fn a_key_ends_while_a_claim_is_lost() {
    with_simulated_clock(async {
        let mut simulation = Simulation::with_tables(false).await;
        simulation.change_tables(json!({ "parts": 2 }), "Serving").await;
        let Object { resource, name } = TABLE_CLAIMS[1];
        simulation.sites[0].api.apply(resource, name, json!({ "status": { "phase": "Lost" } }));
        simulation.change_tables(json!({ "keys": [{ "name": "new" }] }), "ClaimLost").await;
        assert!(!first_content(&simulation.sites[0]).tables.keys.contains_key("shop/config/default"));
    });
}

#[test]
fn an_aborted_restore_deletes_its_claims() {
    with_simulated_clock(async {
        let mut simulation = Simulation::new(1, TABLES);
        let spec = json!({ "size": "64Mi", "deletionPolicy": "Delete", "source": { "volumeBackups": ["monday"] } });
        simulation.change_tables(spec, "InvalidSpec").await;
        let metadata = json!({ "labels": { "holdfast.dev/table-store": "config" } });
        let spec = json!({ "dataSourceRef": { "kind": "VolumeBackup", "name": "monday" } });
        let Object { resource, name } = TABLE_CLAIMS[0];
        simulation.sites[0].api.apply(resource, name, json!({ "metadata": metadata, "spec": spec }));
        simulation.delete_tables().await;
        assert!(!TABLE_CLAIMS[0].exists(&simulation.sites[0]));
    });
}

#[test]
fn a_scheduled_backup_that_misses_a_new_part_fails_and_is_repeated_with_it() {
    with_simulated_clock(async {
        let mut simulation = Simulation::with_tables(false).await;
        TABLES.apply(&simulation.sites[0], json!({ "parts": 2 }));
        simulation.run_until(|site| part(site, 1).is_some()).await;
        let spec = json!({ "store": "store", "service": "tables/config", "schedule": "@daily", "keep": { "last": 1 } });
        Object { resource: "volumebackupschedules", name: "shop/daily" }.apply(&simulation.sites[0], spec);
        let sizes_of_groups = |site: &World, reason: &str| {
            let backups = site.api.list("volumebackups").into_iter();
            let backups = backups.filter(|backup| backup["status"]["conditions"].to_string().contains(reason));
            Vec::from_iter(backups.map(|backup| backup["spec"]["group"]["claims"].as_array().unwrap().len()))
        };
        simulation.run_until(|site| sizes_of_groups(site, "Complete") == [2, 2]).await;
        assert_eq!(sizes_of_groups(&simulation.sites[0], "InvalidSource"), [1]);
    });
}
