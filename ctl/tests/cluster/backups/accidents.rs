//! Backups and restores in the states that accidents leave, and with input that was meant otherwise.

use std::fs::{self, File};
use std::process::{Command, Stdio};

use chrono::{SecondsFormat, Utc};

use super::s3::Server;
use super::{MIB, Store, Volume, id};
use crate::harness::{Cluster, Process, wait_for};
use crate::refusals::refused;
use crate::rot::dev;
use crate::workload::read_all;

#[test]
fn a_key_in_place_of_a_name_is_not_repeated_and_a_full_output_is_no_panic() {
    let store = Store::in_directory();
    let key = fs::read_to_string(store.home.path().join("key")).expect("the key");
    let in_variable = store.command(None, &["list", "--help"]).env("HOLDFAST_BACKUP_KEY_FILE", &key).output();
    let with_password = store.run(None, &["list", "--store", &format!("s3://user:{}@shop", &key[13..53])]);
    for output in [store.run(None, &["key", "remove", key.trim()]), in_variable.expect("holdfast runs"), with_password]
    {
        assert!(!output.status.success() && !format!("{output:?}").contains(&key[13..40]), "{output:?}");
    }
    let full = File::options().write(true).open("/dev/full").expect("a device");
    refused(
        &store.command(None, &["verify"]).stdout(full).output().expect("holdfast runs"),
        "failed to write the output",
    );
}

#[test]
fn a_command_whose_output_is_closed_ends_quietly() {
    let store = Store::in_directory();
    let (reader, writer) = std::io::pipe().expect("a pipe");
    drop(reader);
    let output = store.command(None, &["key", "list"]).stdout(writer).output().expect("holdfast runs");
    assert!(output.stderr.is_empty() && output.status.code() != Some(101), "{output:?}");
}

#[test]
fn settings_with_line_ends_reach_the_server_without_them_needs_s3() {
    let server = Server::start();
    let environment = server.environment().into_iter().map(|(name, value)| (name, format!("{value}\r\n")));
    Store::new(|_| "s3://shop".into(), environment.collect()).json(None, &["store", "create"]);
}

#[test]
fn a_volume_is_restored_while_one_of_three_nodes_is_down() {
    let (cluster, store) = (Cluster::start(&[]), Store::in_directory());
    let mut volume = Volume::create(&cluster, 4 * MIB);
    volume.write(0, MIB);
    let backup = id(&store.json(Some(&cluster), &["create", "v"]));
    dev(&cluster, "stop", "node-2");
    store.json(Some(&cluster), &["restore", &backup, "--volume", "back"]);
    assert!(read_all(&cluster.attach("back", "back", &[]), 4 * MIB / 4096) == volume.content);
}

#[test]
fn a_volume_of_more_than_half_a_disk_is_restored_to_an_empty_cluster() {
    let (cluster, store) = (Cluster::start(&[]), Store::in_directory());
    let disks = cluster.json(&["disk", "list", "--json"]);
    let capacity: u64 = disks[0]["capacityBytes"].to_string().trim_matches('"').parse().expect("a number");
    cluster.must(&["volume", "create", "v", "--size", &format!("{}Mi", (capacity * 6 / 10) >> 20)]);
    let backup = id(&store.json(Some(&cluster), &["create", "v"]));
    drop(cluster);
    let cluster = Cluster::start(&[]);
    store.json(Some(&cluster), &["restore", &backup, "--volume", "v"]);
    // An incomplete volume would be refused.
    store.json(Some(&cluster), &["create", "v"]);
}

#[test]
fn a_backup_without_its_snapshot_is_cancelled_and_overlapping_ones_all_succeed() {
    let (cluster, store) = (Cluster::start(&[]), Store::in_directory());
    let mut volume = Volume::create(&cluster, 4 * MIB);
    let delete_snapshot = |position: usize| {
        let snapshots = cluster.volume_with_leader("v")["snapshots"].clone();
        cluster.must(&["snapshot", "delete", "v", snapshots[position]["name"].as_str().expect("a name")]);
    };
    let interrupt = || {
        let mut slow = store.command(Some(&cluster), &["create", "v", "--max-read-bps", "64Ki"]);
        let _killed = Process(slow.stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("holdfast starts"));
        wait_for("the backup has begun", || store.listed("unfinished").pop());
    };
    volume.write(0, 2 * MIB);
    interrupt();
    delete_snapshot(0);
    store.json(Some(&cluster), &["create", "v"]);
    assert_eq!((store.listed("unfinished").len(), store.listed("complete").len()), (0, 1));

    volume.write(0, 2 * MIB);
    let create = || store.command(Some(&cluster), &["create", "v"]).stdout(Stdio::null()).spawn().map(Process);
    for mut overlapping in [create(), create(), create()].map(|process| process.expect("holdfast starts")) {
        assert!(overlapping.0.wait().expect("holdfast ends").success());
    }
    assert!(store.listed("complete").iter().skip(1).all(|backup| store.image(backup) == volume.content));
}

/// Unmounts its directory.
struct Mounted(std::path::PathBuf);

impl Drop for Mounted {
    fn drop(&mut self) {
        _ = Command::new("umount").arg(&self.0).status();
    }
}

#[test]
fn a_store_without_a_free_block_can_be_emptied_needs_root() {
    let cluster = Cluster::start(&[]);
    let store = Store::new(|home| home.join("small").display().to_string(), Vec::new());
    let directory = Mounted(store.home.path().join("small"));
    fs::create_dir(&directory.0).expect("a directory");
    let mounted = Command::new("mount").args(["-t", "tmpfs", "-o", "size=8M", "none"]).arg(&directory.0).status();
    assert!(mounted.expect("mount runs").success());
    store.json(None, &["store", "create"]);
    Volume::create(&cluster, 4 * MIB).write(0, 2 * MIB);
    let backup = id(&store.json(Some(&cluster), &["create", "v"]));
    let mut swept = serde_json::Value::Null;
    for (number, words) in [&["delete", &backup][..], &["sweep"], &["sweep", "--grace-hours", "0"]].iter().enumerate() {
        fs::write(directory.0.join(format!("other-{number}")), vec![1; 8 * MIB]).expect_err("it is too large");
        swept = store.json(None, words);
    }
    assert!(swept["freedBytes"].as_u64().is_some_and(|bytes| bytes > 2 * MIB as u64), "{swept}");
}

#[test]
fn a_store_with_locks_is_brought_back_after_deletions_and_overwrites_needs_s3() {
    let (cluster, server) = (Cluster::start(&[]), Server::start());
    server.create_bucket_with_locks("vault");
    let store = Store::new(|_| "s3://vault/eu west".into(), server.environment());
    store.json(None, &["store", "create"]);
    let plain = Store::new(|_| "s3://shop/a".into(), server.environment());
    plain.json(None, &["store", "create"]);
    refused(&plain.run(None, &["store", "rewind", "--to", "2026-01-01T00:00:00Z"]), "keeps no former versions");
    let mut volume = Volume::create(&cluster, 4 * MIB);
    volume.write(0, MIB);
    store.json(Some(&cluster), &["create", "v"]);
    let path = |key: &str| format!("vault/{}", key.replace(' ', "%20"));
    let objects =
        |part: &str| server.objects_of("vault").into_iter().filter(|key| key.contains(part)).collect::<Vec<_>>();
    let retention = |key: &String| server.request("GET", &format!("{}?retention=", path(key)), &[]);
    // The second backup has only the packs of the first, which is not locked.
    let backup = id(&store.json(Some(&cluster), &["create", "v", "--lock-days", "3", "--lock-mode", "compliance"]));
    assert!(objects("/p/").iter().map(retention).all(|lock| lock.contains("COMPLIANCE")));
    let other_mode = store.run(None, &["sweep", "--lock-days", "9"]);
    assert!(other_mode.status.success() && String::from_utf8_lossy(&other_mode.stderr).contains("the former mode"));

    // The server has times in seconds.
    let before = Utc::now().timestamp() + 1;
    wait_for("the next second has passed", || (Utc::now().timestamp() > before + 1).then_some(()));
    let packs = objects("/p/");
    server.request("DELETE", &path(&packs[0]), &[]);
    store.json(None, &["sweep", "--lock-days", "10", "--lock-mode", "compliance"]);
    store.json(None, &["delete", &backup]);
    for key in objects("keys/").iter().chain(&packs[1..]) {
        server.request("PUT", &path(key), &["--data", "noise"]);
    }
    assert!(!store.run(None, &["list"]).status.success());
    let before =
        chrono::DateTime::from_timestamp(before, 0).expect("a time").to_rfc3339_opts(SecondsFormat::Secs, true);
    store.json(None, &["store", "rewind", "--to", &before]);
    assert!(store.image(&backup) == volume.content);
    assert_eq!(store.json(None, &["verify"])["backups"], 2);
    assert_eq!(store.json(None, &["store", "rewind", "--to", &before])["changedObjects"], 0);
}
