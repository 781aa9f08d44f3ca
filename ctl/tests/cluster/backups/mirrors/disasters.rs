//! A primary that is restored from a copy, a standby that is full, and a store that is damaged or keeps too much.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use holdfast_reasons::Reason;

use super::{BYTES, Site, advice_for};
use crate::backups::{MIB, SLOT, Store, Volume};
use crate::harness::Cluster;
use crate::refusals::refused;
use crate::rot::{dev, disk};

/// The first site is primary, and has the volume attached. The second has its point.
fn mirrored<'a>(store: &'a Store, disk_sizes: [&str; 2], bytes: usize) -> ([Site<'a>; 2], Volume) {
    mirrored_on_nodes("1", store, disk_sizes, bytes)
}

/// Each site has this many nodes, each with a replica.
fn mirrored_on_nodes<'a>(
    nodes: &str,
    store: &'a Store,
    disk_sizes: [&str; 2],
    bytes: usize,
) -> ([Site<'a>; 2], Volume) {
    let [a, b] =
        disk_sizes.map(|size| Site { cluster: Cluster::start_with_disks(size, &["--nodes", nodes], &[]), store });
    a.cluster.must(&["volume", "create", "v", "--size", &bytes.to_string(), "--replicas", nodes]);
    let mut volume = a.open(&vec![0; bytes], &[], 1);
    volume.write(0, bytes);
    a.json("create", &["v"]);
    b.json("create", &["--standby"]);
    ([a, b], volume)
}

/// The last record of the only journal, and its spare copy.
fn last_record(store: &Store) -> [PathBuf; 2] {
    let last_in = |directory: PathBuf, prefix: &str| {
        let entries = fs::read_dir(directory).expect("it exists").flatten();
        entries
            .filter(|it| it.file_name().to_string_lossy().starts_with(prefix))
            .map(|it| it.path())
            .max()
            .expect("it has one")
    };
    ["0", "spare-"].map(|prefix| last_in(last_in(store.home.path().join("my backups/m"), ""), prefix))
}

#[test]
fn a_primary_that_was_restored_from_a_copy_gets_its_later_writes_from_the_store() {
    let store = Store::in_directory();
    let ([a, b], mut volume) = mirrored(&store, ["256MiB"; 2], BYTES);
    let node = &a.cluster.nodes()[0];
    let copy_while_stopped = |from: &PathBuf, to: &PathBuf| {
        a.cluster.must(&["detach", "v"]);
        dev(&a.cluster, "stop", node);
        assert!(Command::new("cp").arg("--sparse=always").args([from, to]).status().expect("cp runs").success());
        dev(&a.cluster, "start", node);
        a.cluster.volume_with_leader("v");
    };
    let last_night = store.home.path().join("last night");
    copy_while_stopped(&disk(&a.cluster, node), &last_night);
    volume = a.open(&volume.content, &[], 2);
    volume.write(0, SLOT);
    let point = a.json("sync", &[])["point"].take();
    copy_while_stopped(&last_night, &disk(&a.cluster, node));

    advice_for(
        Reason::SiteSetBack,
        &a.run("sync", &[]),
        "holdfast mirror resync db --after 1, then: holdfast mirror promote db",
    );
    assert_eq!(b.json("sync", &[])["point"], point);
    a.json("resync", &["--after", "1"]);
    a.json("promote", &[]);
    a.open(&volume.content, &[], 3);
}

#[test]
fn a_standby_whose_disk_fills_up_during_a_point_takes_over_with_the_one_before() {
    let store = Store::in_directory();
    let ([a, b], mut volume) = mirrored(&store, ["1GiB", "256MiB"], 72 * MIB);
    let point = volume.content.clone();
    volume.write(0, point.len());
    a.json("sync", &[]);
    refused(&b.run("sync", &[]), "no space");
    assert!(b.json("promote", &["--take-over-after", "1"])["fallback"].is_string());
    b.open(&point, &[], 2);
}

/// Its short writes leave less space than a snapshot needs.
fn take_over_after_a_scattered_point(sites: &[Site<'_>; 2], volume: &mut Volume) {
    let [a, b] = sites;
    let point = volume.content.clone();
    (0..point.len()).step_by(2 * SLOT).for_each(|offset| volume.write(offset, SLOT));
    a.json("sync", &[]);
    refused(&b.run("sync", &[]), "no space");
    assert!(b.json("promote", &["--take-over-after", "1"])["fallback"].is_string());
    assert!(b.read("v", point.len()) == point, "the volume has other data");
}

#[test]
fn a_standby_takes_over_although_a_point_has_taken_the_last_slots_of_its_disks() {
    for nodes in ["1", "3"] {
        let store = Store::in_directory();
        let (sites, mut volume) = mirrored_on_nodes(nodes, &store, ["1GiB", "256MiB"], 72 * MIB);
        take_over_after_a_scattered_point(&sites, &mut volume);
    }
}

#[test]
fn a_standby_takes_over_without_spare_space_and_leaves_other_volumes_what_they_were_promised() {
    let store = Store::in_directory();
    let (sites, mut volume) = mirrored_on_nodes("3", &store, ["1GiB", "256MiB"], 56 * MIB);
    let standby = &sites[1].cluster;
    standby.must(&["volume", "create", "other", "--size", "16Mi"]);
    take_over_after_a_scattered_point(&sites, &mut volume);
    Volume { socket: standby.attach("other", "local", &[]), ..volume }.write(0, 16 * MIB);
}

#[test]
fn a_damaged_record_is_read_from_its_copy_or_found_by_a_check_and_a_resync_counts_once() {
    let store = Store::in_directory();
    let ([a, b], mut volume) = mirrored(&store, ["256MiB"; 2], BYTES);
    fs::write(&last_record(&store)[0], "damaged").expect("the record exists");
    assert_eq!(a.json("sync", &[])["point"], b.json("sync", &[])["point"]);
    for _ in 0..2 {
        let copies = last_record(&store);
        copies.iter().for_each(|copy| fs::write(copy, "damaged").expect("the record exists"));
        refused(&store.run(None, &["verify"]), "it is the last record of a mirror");
        advice_for(Reason::StoreFailing, &a.run("sync", &[]), "delete the directory of that object");
        fs::remove_dir_all(copies[0].parent().expect("it has one")).expect("the journal exists");
        volume.write(0, SLOT);
        a.json("sync", &[]);
        advice_for(Reason::Diverged, &b.run("sync", &[]), "holdfast mirror resync db --after 1");
        b.json("resync", &["--after", "1"]);
    }
    for keys in ["keys", "spare-keys"] {
        fs::remove_dir_all(store.home.path().join("my backups").join(keys)).expect("the store has keys");
    }
    b.json("promote", &["--take-over-after", "1"]);
    b.open(&volume.content, &[], 2);
}

/// Like a database, each point overwrites the same data and appends a slot, which keeps its whole pack.
#[test]
fn the_store_does_not_keep_the_packs_of_all_points() {
    let store = Store::in_directory();
    let a = Site::start(&store, &["--nodes", "1"]);
    a.cluster.must(&["volume", "create", "v", "--size", "8Mi", "--replicas", "1"]);
    let mut volume = a.open(&vec![0; BYTES], &[], 1);
    a.json("create", &["v"]);
    for number in 0..14 {
        volume.write(0, 2 * MIB);
        volume.write(4 * MIB + number * SLOT, SLOT);
        a.json("sync", &[]);
    }
    let stored_bytes = store.json(None, &["verify"])["storedBytes"].as_u64().expect("a number");
    assert!(stored_bytes < 20 * MIB as u64, "the last points keep {stored_bytes} bytes");
}
