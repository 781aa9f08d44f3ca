//! Snapshots from the view of a user: taken under load and during a failover, limited in number, and independent of the
//! volume's data.

use std::time::{Instant, SystemTime, UNIX_EPOCH};

use holdfast_reasons::Reason;
use serde_json::Value;

use crate::harness::{Cluster, wait_for};
use crate::refusals::refused;
use crate::workload::{End, Workload, read_all, verify};

/// As in `holdfast_storage_node_volume`.
const SNAPSHOTS_MAX: usize = 64;

fn names(snapshots: &Value) -> Vec<&str> {
    snapshots.as_array().expect("a list").iter().map(|one| one["name"].as_str().expect("a name")).collect()
}

fn now_ms() -> u64 {
    u64::try_from(SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970").as_millis()).expect("a time")
}

#[test]
fn snapshots_are_taken_under_load_and_during_a_failover() {
    let cluster = Cluster::start(&[]);
    let workload = Workload::start_on(&cluster, 1024, 1);
    let before = now_ms();
    // The command does not wait long for the disk. Repeated, it returns the same snapshot.
    let one = wait_for("the snapshot is on a disk", || {
        Some(cluster.json(&["snapshot", "create", "v", "one", "--json"])).filter(|one| one["ready"] == true)
    });
    assert!((before..=now_ms()).contains(&one["createdUnixMs"].as_u64().expect("a time")), "{one:#}");
    assert_eq!(one["sizeBytes"], 256 << 20, "{one:#}");
    assert!(one["allocatedBytes"].as_u64().is_some_and(|bytes| (1..=4 << 20).contains(&bytes)), "{one:#}");
    let id = cluster.volume("v")["id"].as_str().expect("an identifier").to_owned();
    assert!(one["id"].as_str().is_some_and(|snapshot| snapshot.starts_with(&format!("{id}@"))), "{one:#}");

    workload.wait_completed(50);
    cluster.kill(&cluster.leader("v"));
    cluster.must(&["snapshot", "create", "v", "two"]);
    let again = cluster.json(&["snapshot", "create", "v", "one", "--json"]);
    assert_eq!(again["id"], one["id"], "the request is safe to repeat");
    let listed = cluster.snapshots(Some("v"));
    assert_eq!(names(&listed), ["one", "two"]);
    assert_eq!(names(&cluster.snapshots(None)), ["one", "two"]);
    assert_eq!(names(&cluster.volume_with_leader("v")["snapshots"]), ["one", "two"]);

    workload.wait_completed(50);
    cluster.must(&["snapshot", "delete", "v", "one"]);
    refused(&cluster.run(&["snapshot", "delete", "v", "one"]), "has no snapshot one");
    assert_eq!(names(&cluster.snapshots(Some("v"))), ["two"]);
    let mut outcome = workload.stop();
    assert_eq!(outcome.end, End::Stopped);
    verify(&cluster.nbd_socket("local"), &mut outcome.model);

    cluster.must(&["detach", "v"]);
    refused(&cluster.run(&["volume", "delete", "v"]), "HasSnapshots");
    cluster.must(&["snapshot", "delete", "v", "two"]);
    cluster.must(&["volume", "delete", "v"]);
}

#[test]
fn the_difference_between_two_snapshots_is_what_was_written() {
    const SLOT: usize = 64 << 10;
    let cluster = Cluster::start(&[]);
    let blocks = 4096;
    let then = Workload::start_on(&cluster, blocks, 5).stop().model;
    cluster.must(&["snapshot", "create", "v", "one"]);
    let later = Workload::start(&cluster.nbd_socket("local"), then, 6);
    later.wait_written(1 << 20);
    later.stop();
    cluster.must(&["snapshot", "create", "v", "two"]);
    let number = |value: &Value| usize::try_from(value.as_u64().expect("a number")).expect("it fits");
    // A report leaves out a snapshot that is not on the disk yet.
    let complete_usage = || {
        wait_for("both snapshots are on the disk", || {
            Some(cluster.json(&["volume", "usage", "v", "--json"])).filter(|usage| usage["snapshots"][1].is_object())
        })
    };
    // The volume is measured before its snapshots, so the first complete report may show an older checkpoint of it.
    complete_usage();
    let exclusive = || {
        let usage = complete_usage();
        let of = [&usage["volume"], &usage["snapshots"][0], &usage["snapshots"][1]];
        of.map(|of| number(&of["exclusiveBytes"]) / SLOT)
    };
    let alone = exclusive();

    let contents = ["one", "two"].map(|name| {
        cluster.must(&["volume", "create", name, "--from-snapshot", &format!("v@{name}")]);
        read_all(&cluster.attach(name, name, &[]), blocks)
    });
    let slots = contents[0].chunks(SLOT).zip(contents[1].chunks(SLOT));
    let differing: Vec<usize> = slots.enumerate().filter(|(_, (a, b))| a != b).map(|(slot, _)| slot).collect();
    let diff = cluster.json(&["snapshot", "diff", "v", "one", "two", "--json"]);
    let ranges = diff["ranges"].as_array().expect("ranges").iter();
    let reported = ranges.flat_map(|range| {
        let first = number(&range["offset"]);
        (first..first + number(&range["length"])).step_by(SLOT).map(|offset| offset / SLOT)
    });
    // Each write has a unique stamp, so every write changes its slot.
    assert_eq!(reported.collect::<Vec<_>>(), differing);
    assert!((1..blocks * 4096 / SLOT).contains(&differing.len()), "{diff:#}");
    assert_eq!(number(&diff["changedBytes"]), differing.len() * SLOT);
    assert_eq!(cluster.json(&["snapshot", "diff", "v", "two", "two", "--json"])["changedBytes"], 0);
    refused(&cluster.run(&["snapshot", "diff", "v", "two", "one"]), "swap the two");

    // Space that only the older snapshot uses: its data in the slots that differ, until a clone uses the data, too. The
    // newer snapshot uses the same space as the volume.
    let has_data = |slot: &&usize| contents[0][**slot * SLOT..][..SLOT].iter().any(|byte| *byte != 0);
    assert_eq!(alone, [0, differing.iter().filter(has_data).count(), 0]);
    assert_eq!(exclusive(), [0, 0, 0]);
}

#[test]
fn a_restored_volume_has_the_snapshots_data_and_survives_its_deletion() {
    let cluster = Cluster::start(&[]);
    let then = Workload::start_on(&cluster, 1024, 2).stop().model;
    cluster.must(&["snapshot", "create", "v", "then"]);
    let later = Workload::start(&cluster.nbd_socket("local"), then.clone(), 3);
    later.wait_written(4 << 20);

    refused(&cluster.run(&["volume", "create", "w", "--from-snapshot", "v@never"]), "UnknownSnapshot");
    refused(&cluster.run(&["volume", "create", "w", "--from-snapshot", "v@then", "--size", "64Mi"]), "InvalidSpec");
    let began = Instant::now();
    let restored = cluster.json(&["volume", "create", "w", "--from-snapshot", "v@then", "--size", "300Mi", "--json"]);
    eprintln!("restored within {:?}", began.elapsed());
    assert_eq!((&restored["state"], restored["sizeBytes"].as_u64()), (&"ready".into(), Some(300 << 20)));
    assert_eq!(restored["origin"], cluster.volume_with_leader("v")["snapshots"][0]["id"]);
    let mut restored = then.clone();
    let socket = cluster.attach("w", "other", &[]);
    verify(&socket, &mut restored);
    let restored = Workload::start(&socket, restored, 4);
    restored.wait_completed(200);

    // The volume and the clone change independently, and so does a clone of the current content.
    let mut later = later.stop().model;
    verify(&cluster.nbd_socket("local"), &mut later);
    cluster.must(&["snapshot", "create", "v", "for-x"]);
    cluster.must(&["volume", "create", "x", "--from-volume", "v"]);
    assert_eq!(
        names(&cluster.volume_with_leader("v")["snapshots"]),
        ["then", "for-x"],
        "only the temporary snapshot for the clone is deleted"
    );
    cluster.must(&["snapshot", "delete", "v", "for-x"]);
    cluster.must(&["detach", "v"]);
    cluster.must(&["snapshot", "delete", "v", "then"]);
    cluster.must(&["volume", "delete", "v"]);
    verify(&cluster.attach("x", "third", &[]), &mut later);

    restored.wait_completed(200);
    cluster.kill(&cluster.leader("w"));
    restored.wait_completed(200);
    let mut restored = restored.stop().model;
    verify(&socket, &mut restored);
}

#[test]
fn a_warning_precedes_the_limit_of_snapshots() {
    let cluster = Cluster::start(&["--nodes", "1"]);
    cluster.must(&["volume", "create", "v", "--size", "64Mi", "--replicas", "1"]);
    refused(&cluster.run(&["snapshot", "create", "nosuch", "a"]), "UnknownVolume");
    refused(&cluster.run(&["snapshot", "list", "nosuch"]), "UnknownVolume");
    refused(&cluster.run(&["snapshot", "create", "v", ""]), "a name has 1 to 253 bytes");
    let mut reported = Vec::new();
    for number in 0..SNAPSHOTS_MAX {
        let output = cluster.run(&["snapshot", "create", "v", &number.to_string()]);
        assert!(output.status.success(), "snapshot {number}: {output:?}");
        reported.extend((!output.stderr.is_empty()).then_some(number));
    }
    assert_eq!(reported, (SNAPSHOTS_MAX - 8..SNAPSHOTS_MAX).collect::<Vec<_>>(), "the last eight print a warning");
    cluster.wait_explained(["volume", "v"], &["ManySnapshots"]);
    let advice = cluster.advice_for(Reason::TooManySnapshots, "snapshot create v more", "delete some");
    assert_eq!(names(&cluster.snapshots(Some("v"))).len(), SNAPSHOTS_MAX);
    cluster.must(&["snapshot", "delete", "v", "0"]);
    cluster.must(&["snapshot", "create", "v", "more"]);
    cluster.wait_remedied([advice]);
}
