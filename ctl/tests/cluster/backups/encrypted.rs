//! Encrypted volumes, with their clones and their backups.

use std::fs::{self, File};
use std::io::Read as _;

use holdfast_testkit_random::Prng;
use holdfast_testkit_servers::kms::Plugin;

use super::{MIB, SLOT, Store, Volume, id};
use crate::harness::{Cluster, wait_for};
use crate::nbd;
use crate::recover::lose_catalogue;
use crate::refusals::refused;
use crate::rot::{dev, disk};
use crate::workload::read_all;

const BYTES: usize = 8 * MIB;

fn new_key(store: &Store, name: &str) -> String {
    let path = store.home.path().join(name).display().to_string();
    assert!(store.run(None, &["key", "new", "--output", &path]).status.success());
    path
}

fn create(cluster: &Cluster, keys: &[&str]) -> Volume {
    cluster.must(&[&["volume", "create", "v", "--size", "8Mi", "--encrypt"], keys].concat());
    Volume { socket: cluster.attach("v", "local", keys), content: vec![0; BYTES], dice: Prng::new(2) }
}

fn content(cluster: &Cluster, volume: &str, keys: &[&str]) -> Vec<u8> {
    let content = read_all(&cluster.attach(volume, volume, keys), BYTES / 4096);
    cluster.must(&["detach", volume, "--agent", volume]);
    content
}

/// Which of the texts are anywhere on the disk.
fn found(mut disk: File, texts: [&[u8]; 2]) -> [bool; 2] {
    let (mut found, mut piece, zeros) = ([false; 2], vec![0; SLOT], vec![0; SLOT]);
    while disk.read_exact(&mut piece).is_ok() {
        for (found, text) in found.iter_mut().zip(texts).filter(|_| piece != zeros) {
            *found |= piece.windows(text.len()).any(|window| window == text);
        }
    }
    found
}

#[test]
fn no_disk_has_the_plaintext_of_an_encrypted_volume() {
    const TEXTS: [&[u8]; 2] = [b"secret customers", b"public timetable"];
    let (cluster, store) = (Cluster::start(&[]), Store::in_directory());
    let keys = ["--wrapping-key", &new_key(&store, "wrapping")];
    let encrypted = create(&cluster, &keys).socket;
    cluster.must(&["volume", "create", "plain", "--size", "8Mi"]);
    for (socket, text) in [encrypted, cluster.attach("plain", "plain", &[])].iter().zip(TEXTS) {
        let (mut sender, mut receiver) = nbd::connect(socket).expect("the device accepts a connection");
        for (offset, bytes) in [(0, MIB), (2 * MIB + 512, 512), (3 * MIB, 4096)] {
            let data = text.repeat(bytes / text.len());
            sender.send(nbd::WRITE, 0, 0, offset as u64, bytes as u32, &data).expect("the device writes");
            assert_eq!(receiver.reply().expect("the device answers").error, 0);
        }
        assert!(read_all(socket, 1) == text.repeat(4096 / text.len()));
    }
    cluster.must(&["snapshot", "create", "v", "monday"]);
    for node in cluster.nodes() {
        cluster.wait_healthy("v", &node);
        cluster.wait_healthy("plain", &node);
        // A healthy follower may still lack the last few entries.
        let texts = wait_for("the disk has one of the texts", || {
            Some(found(File::open(disk(&cluster, &node)).expect("the disk"), TEXTS))
                .filter(|texts| texts.contains(&true))
        });
        assert_eq!(texts, [false, true], "{node}");
    }
}

#[test]
fn an_encrypted_volume_is_discarded_cloned_backed_up_and_restored_with_another_key() {
    let (cluster, store) = (Cluster::start(&[]), Store::in_directory());
    let (key, other) = (new_key(&store, "wrapping"), new_key(&store, "other"));
    let (keys, others) = (["--wrapping-key", &key], ["--wrapping-key", &other]);
    refused(&cluster.run(&["volume", "create", "v", "--size", "8Mi", "--encrypt"]), "--wrapping-key");
    let mut volume = create(&cluster, &keys);
    volume.write(MIB - 512, 2 * MIB);
    store.json(Some(&cluster), &[&["create", "v"][..], &keys].concat());
    let (mut sender, mut receiver) = nbd::connect(&volume.socket).expect("the device accepts a connection");
    sender.send(nbd::TRIM, 0, 0, 2 * MIB as u64, 2 * SLOT as u32, &[]).expect("the device discards");
    assert_eq!(receiver.reply().expect("the device answers").error, 0);
    volume.content[2 * MIB..][..2 * SLOT].fill(0);
    volume.write(5 * MIB + 512, 512);
    assert!(read_all(&volume.socket, BYTES / 4096) == volume.content);

    refused(&store.run(Some(&cluster), &["create", "v"]), "is encrypted");
    let backup = store.json(Some(&cluster), &[&["create", "v"][..], &keys].concat());
    assert_eq!(backup["incremental"], true);
    assert!(store.image(&id(&backup)) == volume.content);
    refused(&store.run(Some(&cluster), &["restore", &id(&backup), "--volume", "back"]), "--wrapping-key");
    store.json(Some(&cluster), &[&["restore", &id(&backup), "--volume", "back"][..], &others].concat());
    assert!(content(&cluster, "back", &others) == volume.content);

    cluster.must(&["volume", "create", "clone", "--from-volume", "v"]);
    let attach = ["attach", "clone", "--agent", "clone", "--nbd-socket", "unused"];
    refused(&cluster.run(&attach), "is encrypted");
    refused(&cluster.run(&[&attach[..], &others].concat()), "is not among those given");
    assert!(content(&cluster, "clone", &keys) == volume.content);
}

#[test]
fn a_new_wrapping_key_is_enough_even_after_the_loss_of_the_catalogue() {
    let (cluster, store) = (Cluster::start(&[]), Store::in_directory());
    let (socket, names) = (store.home.path().join("kms.sock"), store.home.path().join("names"));
    fs::write(&names, "first").expect("a file");
    let _plugin = Plugin::start(&socket, &names).expect("the plugin starts");
    let kms = ["--kms-socket", socket.to_str().expect("UTF-8")];
    let mut volume = create(&cluster, &kms);
    volume.write(0, MIB);
    fs::write(&names, "first second").expect("a file");
    cluster.must(&[&["volume", "rewrap", "v"][..], &kms].concat());
    volume.write(MIB, MIB);
    cluster.must(&["detach", "v"]);

    let nodes = cluster.nodes();
    nodes.iter().for_each(|node| dev(&cluster, "stop", node));
    nodes.iter().for_each(|node| lose_catalogue(&disk(&cluster, node)));
    cluster.must(&["recover"]);
    nodes.iter().for_each(|node| dev(&cluster, "start", node));
    wait_for("the metadata plane works again", || cluster.run(&["volume", "list"]).status.success().then_some(()));
    fs::write(&names, "third").expect("a file");
    refused(&cluster.run(&[&["attach", "v", "--nbd-socket", "unused"][..], &kms].concat()), "second has expired");
    fs::write(&names, "second").expect("a file");
    assert!(content(&cluster, "v", &kms) == volume.content);
}
