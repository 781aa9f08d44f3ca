//! The same life for each kind of service, from its creation through a disaster to its deletion.

use anyhow::Context as _;
use holdfast_service_names::Kind;
use holdfast_testkit_cluster::wait_for;

use super::site::Site;

fn back_up(site: &Site, service: &str) -> String {
    site.json(&format!("backup create {service}"))["backup"].as_str().unwrap().to_owned()
}

fn count(site: &Site, query: &str) -> usize {
    site.json(query).as_array().unwrap().len()
}

fn live(kind: Kind) {
    let east = Site::start(kind);
    let west = east.start_another();
    let services_at_first = count(&east, "KIND list");
    east.create("app", "64Mi");
    east.connect("app").put(0);
    east.run("KIND set app --size 128Mi");
    east.connect("app").put(1);

    east.run("snapshot create app monday");
    east.connect("app").put(2);
    east.run("KIND create copy --from-snapshot app@monday --replicas 1");
    east.run("snapshot delete KIND/app monday");
    assert_eq!(count(&east, "snapshot list"), 0);
    east.connect("copy").assert_items(&[0, 1]);

    let first_backup = back_up(&east, "app");
    east.connect("app").put(3);
    let second_backup = back_up(&east, "KIND/app");
    assert_eq!(count(&east, "backup list app"), 2);
    east.run(&format!("backup delete {first_backup}"));
    assert_eq!(count(&east, "backup list"), count(&east, "snapshot list app"), "each volume must have one of each");
    west.run(&format!("backup restore {second_backup} --service restored"));
    west.refused(&format!("backup restore {second_backup} --service restored"), "is not overwritten");
    west.connect("restored").assert_items(&[0, 1, 2, 3]);

    east.connect("app").put(4);
    east.run("mirror create dr app");
    west.run("mirror create dr --standby");
    assert_eq!(west.run("explain KIND app"), "no problems found");
    west.run("mirror drill dr --suffix drill");
    west.connect("app-drill").assert_items(&[0, 1, 2, 3, 4]);

    east.connect("app").put(5);
    west.run("mirror promote dr --take-over-after 1");
    west.connect("app").assert_items(&[0, 1, 2, 3, 4]);
    west.connect("app").put(6);
    assert_eq!(west.run("explain mirror dr"), "no problems found");
    assert!(east.run("explain mirror dr").ends_with("run: holdfast mirror sync dr"));
    east.refused("mirror sync dr", "Diverged");
    assert!(east.run("explain mirror dr").contains("holdfast mirror resync dr --after 2"));
    east.run("mirror resync dr --after 2");
    west.run("mirror demote dr");
    east.run("mirror promote dr");
    east.connect("app").assert_items(&[0, 1, 2, 3, 4, 6]);

    east.run("mirror delete dr");
    while let Some(snapshot) = east.json("snapshot list app")[0]["name"].as_str() {
        east.run(&format!("snapshot delete app {snapshot}"));
    }
    east.run("KIND delete app --force");
    east.connect("copy").assert_items(&[0, 1]);
    east.run("KIND delete copy --force");
    let is_deleted = || {
        anyhow::ensure!(count(&east, "KIND list") == services_at_first, "{}", east.run("volume list"));
        Ok(())
    };
    wait_for("both services are deleted", is_deleted).unwrap();
}

#[test]
fn of_a_share_needs_root_needs_fuse() {
    live(Kind::Share);
}

#[test]
fn of_a_keyspace() {
    live(Kind::Keyspace);
}

#[test]
fn of_an_s3_store() {
    live(Kind::S3Store);
}

#[test]
fn of_a_table_store() {
    live(Kind::TableStore);
}

#[test]
fn the_first_part_of_a_table_store_is_not_taken_for_the_whole() {
    let site = Site::start(Kind::TableStore);
    site.run("tables create app --size 128Mi --parts 2 --replicas 1");
    site.refused(
        &format!("backup restore {} --service new", back_up(&site, "app-tables-0")),
        "one volume of a table store",
    );
}

#[test]
fn no_part_of_an_s3_store_is_taken_for_the_whole() {
    let site = Site::start(Kind::S3Store);
    site.create("app", "64Mi");
    site.connect("app").put(0);
    let warning = |arguments: &[&str]| String::from_utf8(site.cluster.output(arguments).unwrap().stderr).unwrap();
    assert!(warning(&["snapshot", "create", "app-s3-1", "alone"]).contains("for all parts, name s3/app"));
    site.refused(&format!("backup restore {} --service new", back_up(&site, "app-s3-0")), "one volume of an S3 store");
    site.run("volume create app --size 1Mi --replicas 1");
    assert!(warning(&["backup", "create", "app"]).contains("write s3/app"));

    let backup = back_up(&site, "s3/app");
    let of_data = site.json("backup list app-s3-1")[0]["backup"].as_str().unwrap().to_owned();
    site.refused(&format!("backup delete {of_data}"), &format!("holdfast backup delete {backup}"));

    // The restore stops before the index, whose name is taken.
    let restore = format!("backup restore {of_data} --service new");
    site.run("volume create new-s3-0 --size 1Mi --replicas 1");
    site.refused(&restore, "volume new-s3-0 exists");
    site.run("volume delete new-s3-0");
    assert!(site.run("explain cluster").contains("S3 store new lacks one of its volumes"));
    site.refused(&restore, "holdfast s3 delete new --force");
    site.run("s3 delete new --force");
    wait_for("the name is free", || site.attempt(&restore)).unwrap();
    site.connect("new").assert_items(&[0]);
}

#[test]
fn an_interrupted_backup_of_an_s3_store_is_completed_only_as_a_whole() {
    let site = Site::start(Kind::S3Store);
    site.create("app", "64Mi");
    site.connect("app").put(0);
    // These snapshots are all that a backup leaves if it is killed at its start. The second set has lost one.
    let store_id = site.json("backup store create")["store"].take();
    let [whole, partial] = [1, 2].map(|time| format!("{time:012x}{:012x}", 0));
    let snapshot = |backup: &str| format!("backup-{:.8}-{backup}-of-2", store_id.as_str().unwrap());
    site.run(&format!("snapshot create app {}", snapshot(&whole)));
    site.run(&format!("snapshot create app-s3-0 {}", snapshot(&partial)));
    site.connect("app").put(1);

    let latest = back_up(&site, "app");
    let listed = site.run("backup list app");
    assert!(listed.contains(&whole) && listed.contains(&latest) && !listed.contains(&partial), "{listed}");
    site.run(&format!("backup restore {whole} --service restored"));
    site.connect("restored").assert_items(&[0]);
}

#[test]
fn a_service_that_fits_only_once_is_restored_in_place() {
    let east = Site::start(Kind::Keyspace);
    east.create("app", "1Gi");
    east.connect("app").put(0);
    let west = east.start_another();
    west.run(&format!("backup restore {} --service app", back_up(&east, "app")));
    assert!(west.json("volume get app")["origin"].is_null());
    west.connect("app").assert_items(&[0]);
}

#[test]
fn the_revision_of_a_keyspace_rises_when_a_former_primary_continues_with_its_own_data() {
    let east = Site::start(Kind::Keyspace);
    let west = east.start_another();
    east.create("app", "64Mi");
    east.run("mirror create dr app");
    west.run("mirror create dr --standby");
    east.connect("app").put(0);
    let revision = |site: &Site| site.json("keyspace get app")["status"]["revision"].as_i64().unwrap();
    assert_eq!(revision(&east), 2);
    // In the third term the site was fenced before, and in the fourth it was not.
    for (term, former, next) in [(1, &east, &west), (2, &west, &east), (3, &east, &west)] {
        let before = revision(former);
        if term == 2 {
            next.refused("mirror sync dr", "Diverged");
        }
        next.run(&format!("mirror promote dr --take-over-after {term}"));
        wait_for("the revision jumps", || (revision(next) > before).then_some(()).context("it has not")).unwrap();
        next.connect("app").put(term);
    }
    west.connect("app").assert_items(&[1, 3]);
    assert_eq!(west.json("keyspace check app")["keys"], 2);
}
