//! Backups of real volumes, to a directory and to an S3 server, and their restores.

mod accidents;
mod claims;
mod encrypted;
mod mirrors;
mod s3;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use holdfast_testkit_random::Prng;
use serde_json::Value;
use tempfile::TempDir;

use holdfast_testkit_servers::proxy::Fault;

use self::s3::Server;
use crate::harness::{Cluster, Process, holdfast, wait_for};
use crate::nbd;
use crate::refusals::refused;
use crate::workload::{End, Workload, read_all};

const MIB: usize = 1 << 20;
const SLOT: usize = 64 << 10;

/// A key and a store, and a directory for restored files.
struct Store {
    home: TempDir,
    environment: Vec<(&'static str, String)>,
}

impl Store {
    fn new(location: impl FnOnce(&Path) -> String, mut environment: Vec<(&'static str, String)>) -> Store {
        let home = tempfile::tempdir().expect("a temporary directory");
        let key = home.path().join("key").display().to_string();
        environment
            .extend([("HOLDFAST_BACKUP_STORE", location(home.path())), ("HOLDFAST_BACKUP_KEY_FILE", key.clone())]);
        let store = Store { home, environment };
        assert!(store.run(None, &["key", "new", "--output", &key]).status.success());
        store
    }

    fn in_directory() -> Store {
        let store = Store::new(|home| home.join("my backups").display().to_string(), Vec::new());
        store.json(None, &["store", "create"]);
        store
    }

    fn command(&self, cluster: Option<&Cluster>, arguments: &[&str]) -> Command {
        self.command_of("backup", cluster, arguments)
    }

    fn command_of(&self, noun: &str, cluster: Option<&Cluster>, arguments: &[&str]) -> Command {
        let mut command = holdfast();
        command.env_clear().envs(self.environment.iter().cloned());
        command.env("HOLDFAST_BACKUP_KEEP_PRIORITY", "1");
        command.envs(cluster.map(|cluster| ("HOLDFAST_CLUSTER", cluster.dir())));
        command.arg(noun).args(arguments).current_dir(self.home.path());
        command
    }

    fn run(&self, cluster: Option<&Cluster>, arguments: &[&str]) -> Output {
        self.command(cluster, arguments).output().expect("holdfast runs")
    }

    fn json(&self, cluster: Option<&Cluster>, arguments: &[&str]) -> Value {
        let output = self.run(cluster, &[arguments, &["--json"]].concat());
        assert!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
        serde_json::from_slice(&output.stdout).expect("JSON")
    }

    /// The identifiers of the backups in this state.
    fn listed(&self, state: &str) -> Vec<String> {
        let listed = self.json(None, &["list"]);
        listed.as_array().expect("a list").iter().filter(|backup| backup["state"] == state).map(id).collect()
    }

    /// Restores a backup without a cluster.
    fn image(&self, backup: &str) -> Vec<u8> {
        self.json(None, &["restore", backup, "--to", "image"]);
        let path = self.home.path().join("image");
        let image = fs::read(&path).expect("the image");
        fs::remove_file(path).expect("the image");
        image
    }

    fn packs(&self) -> Vec<PathBuf> {
        let entries =
            |directory: PathBuf| fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path());
        let packs = entries(self.home.path().join("my backups/l")).flat_map(|line| entries(line.join("p")));
        // A file that is being written has a number sign in its name.
        let mut packs: Vec<PathBuf> = packs.filter(|pack| !pack.to_string_lossy().contains('#')).collect();
        packs.sort();
        packs
    }
}

fn id(backup: &Value) -> String {
    backup["backup"].as_str().expect("an identifier").to_owned()
}

/// An attached volume, with what it must contain.
struct Volume {
    socket: PathBuf,
    content: Vec<u8>,
    dice: Prng,
}

impl Volume {
    fn create(cluster: &Cluster, bytes: usize) -> Volume {
        cluster.must(&["volume", "create", "v", "--size", &bytes.to_string()]);
        Volume { socket: cluster.attach("v", "local", &[]), content: vec![0; bytes], dice: Prng::new(1) }
    }

    fn write(&mut self, offset: usize, bytes: usize) {
        self.dice.fill(&mut self.content[offset..offset + bytes]);
        let (mut sender, mut receiver) = nbd::connect(&self.socket).expect("the device accepts a connection");
        for (offset, data) in (offset..).step_by(MIB).zip(self.content[offset..offset + bytes].chunks(MIB)) {
            sender.send(nbd::WRITE, 0, 0, offset as u64, data.len() as u32, data).expect("the device writes");
            assert_eq!(receiver.reply().expect("the device answers").error, 0);
        }
    }
}

#[test]
fn a_second_cluster_restores_a_volume_from_the_store_and_the_key_alone() {
    let (cluster, store) = (Cluster::start(&[]), Store::in_directory());
    let mut volume = Volume::create(&cluster, 66 * MIB + 4096);
    volume.write(63 * MIB, 3 * MIB + 4096);
    let (first, then) = (store.json(Some(&cluster), &["create", "v"]), volume.content.clone());
    volume.write(512, 512);
    volume.write(65 * MIB, 4096);
    let second = store.json(Some(&cluster), &["create", "v"]);
    assert_eq!((&second["incremental"], &second["readBytes"]), (&true.into(), &(2 * SLOT).into()), "{second:#}");
    assert_eq!(
        cluster.volume_with_leader("v")["snapshots"].as_array().map(Vec::len),
        Some(1),
        "only the last snapshot is kept"
    );
    drop(cluster);

    assert!(store.image(&id(&first)) == then);
    store.json(None, &["delete", &id(&first)]);
    store.json(None, &["sweep", "--grace-hours", "0"]);
    assert_ne!(store.json(None, &["sweep", "--grace-hours", "0"])["freedBytes"], 0);
    refused(&store.run(None, &["restore", &id(&first), "--to", "image"]), "was cancelled or deleted");

    let cluster = Cluster::start(&[]);
    store.json(Some(&cluster), &["restore", &id(&second), "--volume", "back"]);
    assert!(read_all(&cluster.attach("back", "local", &[]), volume.content.len() / 4096) == volume.content);
    refused(&store.run(Some(&cluster), &["restore", &id(&second), "--volume", "back"]), "is not overwritten");
    refused(&store.run(Some(&cluster), &["restore", &id(&second), "--volume", "My Data"]), "My Data");
    let third = store.json(Some(&cluster), &["create", "back"]);
    assert_eq!(third["rootHash"], second["rootHash"]);
    assert!(third["sentBytes"].as_u64().is_some_and(|bytes| bytes < 4096), "it shares all data: {third:#}");
    wait_for("the temporary volume is gone", || {
        (cluster.json(&["volume", "list", "--json"])[1] == Value::Null).then_some(())
    });
}

#[test]
fn a_backup_under_load_outlasts_the_loss_of_each_node() {
    let (cluster, store) = (Cluster::start(&[]), Store::in_directory());
    let workload = Workload::start_on(&cluster, 4096, 1);
    workload.wait_written(16 << 20);
    let create = store.command(Some(&cluster), &["create", "v", "--max-read-bps", "2Mi"]).stdout(Stdio::null()).spawn();
    let mut create = Process(create.expect("holdfast runs"));
    wait_for("the backup has begun", || (store.json(None, &["list"])[0] != Value::Null).then_some(()));
    for node in cluster.nodes() {
        cluster.wait_restart(&node, cluster.kill(&node));
        cluster.wait_healthy("v", &node);
    }
    assert!(create.0.wait().expect("holdfast ends").success());
    assert_eq!(workload.stop().end, End::Stopped);
    let snapshot = cluster.volume_with_leader("v")["snapshots"][0]["name"].as_str().expect("a snapshot").to_owned();
    cluster.must(&["volume", "create", "clone", "--from-snapshot", &format!("v@{snapshot}")]);
    let expected = read_all(&cluster.attach("clone", "clone", &[]), 4096);
    assert!(store.image(&store.listed("complete")[0])[..expected.len()] == expected);
}

#[test]
fn a_killed_backup_is_completed_by_the_next_and_a_killed_restore_leaves_no_volume() {
    let (cluster, store) = (Cluster::start(&[]), Store::in_directory());
    let mut volume = Volume::create(&cluster, 64 * MIB);
    volume.write(0, 64 * MIB);
    let killed =
        Process(store.command(Some(&cluster), &["create", "v", "--max-upload-bps", "1Mi"]).spawn().expect("it runs"));
    wait_for("a pack is stored", || store.packs().pop());
    drop(killed);
    let (interrupted, then) = (store.listed("unfinished").remove(0), volume.content.clone());
    refused(&store.run(None, &["restore", &interrupted, "--to", "image"]), "is not complete");

    volume.write(MIB, MIB);
    let next = id(&store.json(Some(&cluster), &["create", "v"]));
    assert_eq!(store.listed("complete"), [interrupted.as_str(), &next]);
    assert!(store.image(&interrupted) == then && store.image(&next) == volume.content);
    assert_eq!(store.json(None, &["sweep"])["waitingBytes"], 0, "no data was sent twice");

    let restore = ["restore", &next, "--volume", "back"];
    let killed =
        Process(store.command(Some(&cluster), &restore).args(["--max-download-bps", "64Ki"]).spawn().expect("it runs"));
    wait_for("the restore has begun", || cluster.must(&["volume", "list"]).contains(" restore").then_some(()));
    drop(killed);
    refused(&cluster.run(&["volume", "get", "back"]), "back");
    store.json(Some(&cluster), &restore);
    assert!(read_all(&cluster.attach("back", "back", &[]), 64 * MIB / 4096) == volume.content);
    wait_for("the temporary volumes are gone", || {
        (!cluster.must(&["volume", "list"]).contains("restoring-")).then_some(())
    });
}

#[test]
fn a_restore_fails_if_its_temporary_volume_is_taken_away_before_it_is_cloned() {
    let (cluster, store) = (Cluster::start(&[]), Store::in_directory());
    Volume::create(&cluster, 8 * MIB).write(0, 8 * MIB);
    let backup = id(&store.json(Some(&cluster), &["create", "v"]));
    // A named pipe in place of the list of slots holds the restore, and leaves it nothing to write afterwards.
    let pages = store.packs().pop().expect("a pack");
    fs::remove_file(&pages).expect("a pack");
    assert!(Command::new("mkfifo").arg(&pages).status().expect("mkfifo runs").success());
    let mut restore = store.command(Some(&cluster), &["restore", &backup, "--volume", "back", "--skip-damaged"]);
    let mut restore = Process(restore.stderr(Stdio::piped()).spawn().expect("it runs"));
    let volume_with = |field: &str, value: &str| {
        let volumes = cluster.json(&["volume", "list", "--json"]);
        volumes.as_array()?.iter().find(|volume| volume[field] == value)?["name"].as_str().map(str::to_owned)
    };
    let temporary = wait_for("the restore has begun", || volume_with("attachedTo", "restore"));
    wait_for("a leader fences it", || cluster.run(&["volume", "fence", &temporary]).status.success().then_some(()));
    let _pipe = fs::File::options().read(true).write(true).open(&pages).expect("a pipe");

    let message = std::io::read_to_string(restore.0.stderr.take().expect("a pipe")).expect("text");
    assert!(!restore.0.wait().expect("holdfast ends").success());
    assert!(message.contains("the temporary volume may have been changed"), "{message}");
    wait_for("the clone is gone", || volume_with("name", "back").is_none().then_some(()));
}

#[test]
fn a_changed_byte_is_reported_and_spoils_no_later_backup() {
    let (cluster, store) = (Cluster::start(&[]), Store::in_directory());
    let mut volume = Volume::create(&cluster, 4 * MIB);
    volume.write(0, MIB);
    let first = id(&store.json(Some(&cluster), &["create", "v"]));
    let mut pack = fs::read(&store.packs()[0]).expect("a pack");
    pack[100] ^= 1;
    fs::write(&store.packs()[0], pack).expect("a pack");

    let verified = store.run(None, &["verify"]);
    refused(&verified, "the store has lost data");
    assert!(String::from_utf8_lossy(&verified.stdout).contains(&format!("it is used by {first}")));
    assert_eq!(store.listed("damaged"), [first.as_str()]);
    refused(&store.run(None, &["restore", &first, "--to", "image"]), "--skip-damaged");
    let rest = store.json(None, &["restore", &first, "--to", "rest", "--skip-damaged"]);
    assert_eq!(rest["lost"], serde_json::json!([{ "offset": 0, "length": SLOT }]));
    assert!(fs::read(store.home.path().join("rest")).expect("the image")[SLOT..] == volume.content[SLOT..]);
    assert!(store.image(&id(&store.json(Some(&cluster), &["create", "v"]))) == volume.content);
    store.json(None, &["delete", &first]);
    store.json(None, &["verify"]);
}

#[test]
fn wrong_stores_keys_and_identifiers_are_refused_by_name() {
    let (store, other) = (Store::in_directory(), Store::in_directory());
    let key = other.home.path().join("key").display().to_string();
    for (arguments, expected) in [
        (&["list", "--key-file", &key][..], "does not open the backup store"),
        (&["store", "create", "--key-file", &key], "does not open the backup store"),
        (&["list", "--key-file", "/dev/zero"], "it is no key of Holdfast"),
        (&["list", "--key-file", "missing"], "No such file"),
        (&["list", "--store", "."], "there is no backup store at /"),
        (&["list", "--store", "ftp://backups"], "write a directory, s3://"),
        (&["key", "new", "--output", "key"], "File exists"),
        (&["key", "remove", "../format"], "the store has no key"),
        (&["delete", "latest"], "`holdfast backup list` shows"),
        (&["restore", &"0".repeat(24), "--to", "image"], "the store has no backup"),
        (&["create", "v"], "no cluster given"),
    ] {
        refused(&store.run(None, arguments), expected);
    }
}

#[test]
fn backups_outlast_the_faults_of_a_server_needs_s3() {
    let (cluster, server) = (Cluster::start(&[]), Server::start());
    let store = Store::new(|_| "s3://shop/eu west".into(), server.environment());
    refused(&store.run(None, &["store", "create", "--store", "s3://other"]), "NoSuchBucket");
    server.inject(|_, _| Some(Fault::IgnoresCondition));
    refused(&store.run(None, &["store", "create"]), "If-None-Match");
    server.inject(|_, _| None);
    store.json(None, &["store", "create"]);
    let denied = store.command(None, &["list"]).env("AWS_SECRET_ACCESS_KEY", "wrong").output().expect("holdfast runs");
    refused(&denied, "check the credentials");

    let mut volume = Volume::create(&cluster, 32 * MIB);
    volume.write(0, 20 * MIB);
    let faults = [Some(Fault::Unavailable), None, Some(Fault::LosesReply), None, None, Some(Fault::CutsReply), None];
    server.inject(move |number, _| faults[number % faults.len()]);
    let first = id(&store.json(Some(&cluster), &["create", "v"]));
    volume.write(MIB, 8 * MIB);
    let second = id(&store.json(Some(&cluster), &["create", "v"]));
    store.json(None, &["delete", &first]);
    (0..2).for_each(|_| _ = store.json(None, &["sweep", "--grace-hours", "0"]));
    assert!(store.image(&second) == volume.content);

    let before = server.objects();
    server.inject(|_, request| request.contains("%2Fb%2F").then_some(Fault::ListsNothing));
    (0..2).for_each(|_| refused(&store.run(None, &["sweep", "--grace-hours", "0"]), "cannot be trusted"));
    assert_eq!(server.objects(), before);
    server.inject(|_, _| Some(Fault::Hangs));
    refused(&store.run(Some(&cluster), &["create", "v"]), "no answer within");
    server.inject(|_, _| None);
    assert_eq!(store.json(None, &["verify"])["backups"], 1);
}

#[test]
fn a_store_without_atomic_creation_needs_a_single_writer_and_a_full_one_can_be_read_needs_s3() {
    let (cluster, server) = (Cluster::start(&[]), Server::start());
    let store = Store::new(|_| "s3://shop".into(), server.environment());
    let mut volume = Volume::create(&cluster, 4 * MIB);
    volume.write(0, MIB);
    server.inject(|_, _| Some(Fault::IgnoresCondition));
    store.json(None, &["store", "create", "--single-writer"]);
    let first = id(&store.json(Some(&cluster), &["create", "v", "--single-writer"]));
    let before = server.objects();
    refused(&store.run(None, &["delete", &first, "--read-only"]), "read-only");
    assert_eq!(server.objects(), before);
    server.inject(|_, request| request.starts_with("PUT").then_some(Fault::Full));
    refused(&store.run(Some(&cluster), &["create", "v"]), "it is full");
    assert!(store.image(&first) == volume.content && server.objects().iter().all(|object| before.contains(object)));
    server.inject(|_, request| request.starts_with("PUT").then_some(Fault::NotImplemented));
    refused(&store.run(None, &["store", "create", "--store", "s3://shop/other"]), "--single-writer");
    server.inject(|_, request| (request.starts_with("GET") && request.contains("/p/")).then_some(Fault::Archived));
    let verified = store.run(None, &["verify"]);
    assert!(!verified.status.success() && String::from_utf8_lossy(&verified.stdout).contains("is in an archive"));
}

#[test]
fn the_objects_of_a_backup_are_locked_needs_s3() {
    let (cluster, server) = (Cluster::start(&[]), Server::start());
    let store = Store::new(|_| "s3://shop/eu west".into(), server.environment());
    let mut volume = Volume::create(&cluster, 4 * MIB);
    volume.write(0, MIB);
    store.json(None, &["store", "create"]);
    refused(&store.run(Some(&cluster), &["create", "v", "--lock-days", "3"]), "the bucket needs Object Lock");

    server.create_bucket_with_locks("vault");
    let mut store = Store::new(|_| "s3://vault/eu west".into(), server.environment());
    store.json(None, &["store", "create"]);
    store.environment.push(("HOLDFAST_BACKUP_LOCK_MODE", "compliance".into()));
    let backup = id(&store.json(Some(&cluster), &["create", "v", "--lock-days", "30"]));
    // A shorter time does not shorten the locks.
    store.json(None, &["sweep", "--lock-days", "3"]);
    let mut objects = server.objects_of("vault");
    // These are the marks of deleted objects.
    objects.retain(|key| !key.contains("/probe-"));
    let needed = objects.iter().filter(|key| ["/p/", "/b/", "/format"].iter().any(|part| key.contains(part)));
    assert!(needed.clone().count() >= 3, "{objects:?}");
    for key in needed {
        let retention = server.request("GET", &format!("vault/{}?retention=", key.replace(' ', "%20")), &[]);
        assert!(retention.contains("COMPLIANCE"), "{key}: {retention}");
    }
    assert!(store.image(&backup) == volume.content);
}

/// Returns the image and the root hash.
fn read_with_python(store: &Path, key: &Path, backup: &str) -> (Vec<u8>, String) {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let (reader, image) =
        (Path::new(env!("CARGO_MANIFEST_DIR")).join("../backup/format/reader"), directory.path().join("image"));
    let mut python = Command::new("holdfast-reader-python");
    let output =
        python.arg(reader.join("restore.py")).args([store, key]).arg(backup).arg(&image).output().expect("it runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    (fs::read(image).expect("the image"), String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

#[test]
fn the_second_reader_restores_an_incremental_backup_needs_python() {
    let (cluster, store) = (Cluster::start(&[]), Store::in_directory());
    let mut volume = Volume::create(&cluster, 65 * MIB + 4096);
    volume.write(63 * MIB, 2 * MIB + 4096);
    store.json(Some(&cluster), &["create", "v"]);
    volume.write(4096, 512);
    let backup = store.json(Some(&cluster), &["create", "v"]);
    let (image, root) =
        read_with_python(&store.home.path().join("my backups"), &store.home.path().join("key"), &id(&backup));
    assert!(image == volume.content && backup["rootHash"] == root);
}

/// Its volume has 1 MiB, with `first backup` at its start and `Holdfast` at its end.
#[test]
fn a_store_of_version_1_is_restored_by_both_readers_needs_python() {
    let stored = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/backups/1");
    let mut store = Store::new(|_| stored.join("store").display().to_string(), Vec::new());
    store.environment.push(("HOLDFAST_BACKUP_KEY_FILE", stored.join("key").display().to_string()));
    let expected = [&b"first backup"[..], &vec![0; MIB - 20], b"Holdfast"].concat();
    let backup = store.listed("complete").pop().expect("a backup");
    assert!(store.image(&backup) == expected);
    assert!(read_with_python(&stored.join("store"), &stored.join("key"), &backup).0 == expected);
}
